//! What a signed token was issued for. A provider signs several kinds with one key, and some have the audience of an access token
//! (RFC 8725 section 3.11, RFC 9068 section 4).

use serde_json::{Map, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// An access token, or one that nothing tells from it.
    Access,
    /// An ID token of OpenID Connect. It is meant for the app, which may have put it into URLs and logs.
    Identity,
    /// It is valid only with the proof of a key (RFC 8705, RFC 9449).
    Bound,
    /// A logout, refresh or security event token.
    Other,
}

impl Purpose {
    /// `typ` is that of the token's header.
    pub(super) fn of(typ: Option<&str>, claims: &Map<String, Value>) -> Self {
        let has = |name: &str| claims.get(name).is_some_and(|value| !value.is_null());
        let typ = typ.unwrap_or_default().to_ascii_lowercase();
        // Keycloak and Cognito say it in a claim.
        let claimed = ["typ", "token_use"].into_iter().find_map(|name| claims.get(name)?.as_str());
        match (typ.trim_start_matches("application/"), &*claimed.unwrap_or_default().to_ascii_lowercase()) {
            _ if has("cnf") => Self::Bound,
            ("logout+jwt" | "secevent+jwt" | "dpop+jwt", _) | (_, "logout" | "refresh" | "offline") => {
                Self::Other
            }
            _ if claims.get("events").is_some_and(Value::is_object) => Self::Other,
            ("id_token+jwt", _) | (_, "id") => Self::Identity,
            ("at+jwt", _) | (_, "bearer" | "access") => Self::Access,
            _ if has("at_hash") || has("c_hash") => Self::Identity,
            // Some providers copy the nonce into access tokens, which have scopes.
            _ if has("nonce") && !has("scope") && !has("scp") => Self::Identity,
            _ => Self::Access,
        }
    }
}
