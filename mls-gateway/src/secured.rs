//! How a gateway is secured: towards nodes, other gateways and clients.

use std::{path::PathBuf, sync::Arc};

use serde::{Deserialize, Serialize};
use service_kit::{
    clock::SystemClock,
    net::SharedNetwork,
    outbound::{HttpClient, Proxy},
    settings::SettingsError,
    tls::{ClientProof, Credentials, Files, Gatekeeper, RoleKind, Security, TlsArgs, TlsNetwork},
};

use crate::identity::{
    Authenticator, CLIENT_CLAIM, CertificateOrToken, OidcProvider, TokenKeys, TrustMetadata, is_secure_url,
};

/// The audience of clients' tokens unless configured otherwise.
pub const TOKEN_AUDIENCE: &str = "concordat";

/// Which clients are asked for a certificate in the TLS handshake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ClientCertificates {
    /// Ask all clients if tokens are not configured. Otherwise ask only gRPC libraries, never browsers.
    #[default]
    Auto,
    /// Ask all clients, including browsers. This breaks requests from service workers.
    Always,
    /// Ask no client. Clients must authenticate with tokens.
    Never,
}

/// How clients are met.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientArgs {
    /// The certificate shown to clients (PEM), if not the gateway's own.
    pub client_tls_cert: Option<PathBuf>,
    /// That certificate's key (PEM).
    pub client_tls_key: Option<PathBuf>,
    /// Who is asked for a certificate.
    pub client_certificates: ClientCertificates,
    /// Public keys that sign clients' tokens.
    pub token_keys: Option<PathBuf>,
    /// What `iss` must be in tokens of those keys.
    pub token_issuer: Option<String>,
    /// Public keys of a site's own issuer.
    pub site_token_keys: Option<PathBuf>,
    /// Patterns of the names that those keys are trusted for.
    pub site_token_names: Vec<String>,
    /// The audience that clients' tokens must be for.
    pub token_audience: String,
    /// The claim that names the client.
    pub token_client_claim: String,
    /// The claim with the time of the sign-in, in place of `auth_time` and `iat`.
    pub token_sign_in_claim: Option<String>,
    /// ID tokens are taken, too.
    pub token_allow_id_tokens: bool,
    /// The OpenID Connect provider whose tokens are taken.
    pub oidc_issuer: Option<String>,
    /// CAs (PEM) of that provider, if not those that the system trusts.
    pub oidc_ca: Option<PathBuf>,
    /// The gateway's data directory, where the provider's keys are kept.
    pub data_dir: Option<PathBuf>,
    /// The provider may be behind a thin line.
    pub is_site: bool,
}

impl Default for ClientArgs {
    /// Clients need certificates.
    fn default() -> Self {
        Self {
            client_tls_cert: None,
            client_tls_key: None,
            client_certificates: ClientCertificates::default(),
            token_keys: None,
            token_issuer: None,
            site_token_keys: None,
            site_token_names: Vec::new(),
            token_audience: TOKEN_AUDIENCE.into(),
            token_client_claim: CLIENT_CLAIM.into(),
            token_sign_in_claim: None,
            token_allow_id_tokens: false,
            oidc_issuer: None,
            oidc_ca: None,
            data_dir: None,
            is_site: false,
        }
    }
}

impl ClientArgs {
    /// Checks that the settings fit together.
    ///
    /// # Errors
    /// They do not; a key is named.
    pub fn checked(self) -> Result<Self, SettingsError> {
        let wrong = |key, expected, got: &str| Err(SettingsError::value(key, expected, got));
        if self.client_tls_cert.is_some() != self.client_tls_key.is_some() {
            return wrong("client_tls_key", "given together with client_tls_cert", "one of them");
        }
        if let Some(issuer) =
            self.oidc_issuer.as_deref().filter(|url| !is_secure_url(url) || url.contains(['?', '#', '@']))
        {
            return wrong("oidc_issuer", "an https URL without a query (http only on loopback)", issuer);
        }
        if self.token_issuer.is_some() && self.token_keys.is_none() {
            return wrong("token_keys", "a file, because token_issuer is set", "nothing");
        }
        match (&self.site_token_keys, self.site_token_names.is_empty()) {
            (Some(_), true) => {
                return wrong(
                    "site_token_name",
                    "a name or a pattern, because site_token_keys is set",
                    "nothing",
                );
            }
            (None, false) => {
                return wrong("site_token_keys", "a file, because site_token_name is set", "nothing");
            }
            _ => {}
        }
        if let Some(name) = self.site_token_names.iter().find(|name| name.matches('*').count() > 1) {
            return wrong("site_token_name", "a name with at most one `*`, such as *@aurora.example", name);
        }
        if self.token_client_claim.is_empty() {
            return wrong("token_client_claim", "the name of a claim", "nothing");
        }
        if self.client_certificates == ClientCertificates::Never && !self.takes_tokens() {
            return wrong(
                "client_certificates",
                "auto or always without token_keys and oidc_issuer",
                "never",
            );
        }
        Ok(self)
    }

    fn takes_tokens(&self) -> bool {
        self.token_keys.is_some() || self.site_token_keys.is_some() || self.oidc_issuer.is_some()
    }

    fn proof(&self) -> ClientProof {
        match self.client_certificates {
            ClientCertificates::Auto if self.takes_tokens() => ClientProof::TokenOrGrpcCertificate,
            ClientCertificates::Auto | ClientCertificates::Always => ClientProof::CertificateOrToken,
            ClientCertificates::Never => ClientProof::Token,
        }
    }

    fn tokens(&self, network: &SharedNetwork, tls: &TlsArgs) -> anyhow::Result<Option<TokenKeys>> {
        let every = tls.reload_interval();
        let mut tokens = TokenKeys::new(&self.token_audience, &self.token_client_claim)
            .with_sign_in_claim(self.token_sign_in_claim.clone().filter(|claim| !claim.is_empty()))
            .with_id_tokens(self.token_allow_id_tokens);
        if let Some(path) = &self.token_keys {
            tokens = tokens.with_file(path, self.token_issuer.clone(), every)?;
        }
        if let Some(path) = &self.site_token_keys {
            tokens = tokens.with_site_file(path, self.site_token_names.clone(), every)?;
        }
        if let Some(issuer) = self.oidc_issuer.clone() {
            // Plain http is allowed only because it stays on this machine.
            let proxy = if issuer.starts_with("https:") { Proxy::from_env()? } else { None };
            let network = proxy.map_or_else(|| network.clone(), |proxy| proxy.over(network.clone()));
            let client = HttpClient::new(network, self.oidc_ca.as_deref(), 0)?;
            let cache = self.data_dir.as_ref().map(|dir| dir.join("oidc").join("keys.json"));
            tokens =
                tokens.with_provider(OidcProvider { issuer, client, cache, every, is_far: self.is_site });
        }
        Ok(self.takes_tokens().then_some(tokens))
    }
}

/// A gateway's networks, and who is let in.
pub struct Secured {
    /// Towards ordering nodes.
    pub nodes: SharedNetwork,
    /// Towards other gateways, both ways.
    pub gateways: SharedNetwork,
    /// Where clients are listened to: with a certificate of the CA, or with none and a token.
    pub clients: SharedNetwork,
    /// Which client calls.
    pub authenticator: Arc<dyn Authenticator>,
    /// Which gateway calls.
    pub gatekeeper: Gatekeeper,
    /// When the first of the certificates in use expires.
    pub certificate_expiry: Option<crate::demls::CertificateExpiry>,
}

impl Secured {
    /// Reads certificates and keys. Needs a tokio runtime.
    pub fn new(network: SharedNetwork, tls: &TlsArgs, clients: &ClientArgs) -> anyhow::Result<Self> {
        let security = tls.security("gateway/NAME", |role| role.kind() == RoleKind::Gateway)?;
        let gatekeeper = security.gatekeeper();
        let (credentials, identity) = match security {
            Security::InsecureDev => {
                return Ok(Self {
                    nodes: network.clone(),
                    gateways: network.clone(),
                    clients: network,
                    authenticator: Arc::new(TrustMetadata),
                    gatekeeper,
                    certificate_expiry: None,
                });
            }
            Security::Tls(credentials, identity) => (credentials, identity),
        };
        let shown = match (&clients.client_tls_cert, &clients.client_tls_key, &tls.tls_ca) {
            (Some(certificate), Some(key), Some(ca)) => {
                let files = Files { certificate: certificate.clone(), key: key.clone(), ca: ca.clone() };
                tls.load("public", files)?
            }
            _ => credentials.clone(),
        };
        let tokens = clients.tokens(&network, tls)?;
        let over = |credentials: &Credentials, servers, proof| {
            TlsNetwork::over(network.clone(), credentials.clone(), servers, proof)
        };
        Ok(Self {
            nodes: over(&credentials, RoleKind::Node, ClientProof::Certificate),
            gateways: over(&credentials, RoleKind::Gateway, ClientProof::Certificate),
            clients: over(&shown, RoleKind::Gateway, clients.proof()),
            authenticator: Arc::new(CertificateOrToken::new(identity.domain, tokens, SystemClock::shared())),
            gatekeeper,
            certificate_expiry: Some(Arc::new(move || credentials.expires_at().min(shown.expires_at()))),
        })
    }

    /// Whether everything is plaintext, and so has to stay on loopback.
    pub fn is_insecure(&self) -> bool {
        self.gatekeeper.is_open()
    }
}
