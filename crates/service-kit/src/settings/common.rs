//! What every service can be told, whichever it is.

use std::{
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use clap::Args;
use figment::{Figment, providers::Serialized};
use serde::{Serialize, de::DeserializeOwned};

use super::{SettingsError, check_address, layered, printed};
use crate::text;

/// Declares the settings of a service: its own, then those that every service has. All are optional, so that clap can fill them from
/// flags and the environment, and serde from a file. The crate needs clap and serde.
#[macro_export]
macro_rules! settings {
    ($(#[$meta:meta])* pub struct $name:ident { $($own:tt)* }) => {
        $crate::settings! { @all $(#[$meta])* $name
            $($own)*
            /// Connect to INSTEAD whenever another process's address is ADDRESS, for example to use a
            /// forwarded port. Repeatable; comma-separated in the environment.
            #[arg(long, env = "CONCORDAT_RESOLVE", value_delimiter = ',', value_name = "ADDRESS=INSTEAD")]
            pub resolve: Option<Vec<$crate::resolve::Route>>,
            /// Certificate of this process, with any intermediates (PEM). Its SAN URI,
            /// spiffe://DOMAIN/concordat/ROLE/NAME, identifies the process.
            #[arg(long, env = "CONCORDAT_TLS_CERT", value_name = "FILE")]
            pub tls_cert: Option<std::path::PathBuf>,
            /// Private key for --tls-cert (PEM).
            #[arg(long, env = "CONCORDAT_TLS_KEY", value_name = "FILE")]
            pub tls_key: Option<std::path::PathBuf>,
            /// Trusted CA certificates (PEM).
            #[arg(long, env = "CONCORDAT_TLS_CA", value_name = "FILE")]
            pub tls_ca: Option<std::path::PathBuf>,
            /// Certificate revocation lists (PEM or DER). Lists in the --tls-ca file also apply.
            #[arg(long, env = "CONCORDAT_TLS_CRL", value_name = "FILE")]
            pub tls_crl: Option<std::path::PathBuf>,
            /// Interval between checks for changed certificate and key files, in seconds [default: 30].
            #[arg(long, env = "CONCORDAT_TLS_RELOAD_SECONDS", value_name = "SECONDS")]
            pub tls_reload_seconds: Option<u64>,
            /// Maximum age of a connection, in seconds. Older connections are replaced, so that certificates
            /// are verified again [default: 3600].
            #[arg(long, env = "CONCORDAT_TLS_CONNECTION_SECONDS", value_name = "SECONDS")]
            pub tls_connection_seconds: Option<u64>,
            /// Disable TLS and trust the identity that each caller claims. For development; works on loopback
            /// addresses only.
            #[arg(long, env = "CONCORDAT_INSECURE_DEV", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
            pub insecure_dev: Option<bool>,
            /// Write logs as JSON, one object per line. CONCORDAT_LOG sets the log filter.
            #[arg(long, env = "CONCORDAT_LOG_JSON", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
            pub log_json: Option<bool>,
        }
    };
    (@all $(#[$meta:meta])* $name:ident $($(#[$about:meta])* pub $key:ident: Option<$kind:ty>,)*) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct $name {
            $($(#[$about])* #[serde(skip_serializing_if = "Option::is_none")] pub $key: Option<$kind>,)*
        }

        impl $name {
            /// What holds for the settings that every service has where nothing is set, and nothing for the others.
            fn common_defaults() -> Self {
                Self {
                    tls_reload_seconds: Some($crate::limits::TLS_RELOAD_INTERVAL_SECONDS),
                    tls_connection_seconds: Some($crate::limits::CONNECTION_AGE_SECONDS),
                    insecure_dev: Some(false),
                    log_json: Some(false),
                    ..Self::default()
                }
            }

            /// Certificates.
            ///
            /// # Errors
            /// A value that makes no sense; its key is named.
            pub fn tls(&self) -> Result<$crate::tls::TlsArgs, $crate::settings::SettingsError> {
                let every = self.tls_reload_seconds.unwrap_or($crate::limits::TLS_RELOAD_INTERVAL_SECONDS);
                let age = self.tls_connection_seconds.unwrap_or($crate::limits::CONNECTION_AGE_SECONDS);
                Ok($crate::tls::TlsArgs {
                    tls_cert: self.tls_cert.clone(),
                    tls_key: self.tls_key.clone(),
                    tls_ca: self.tls_ca.clone(),
                    tls_crl: self.tls_crl.clone(),
                    tls_reload_seconds: $crate::settings::positive("tls_reload_seconds", every)?,
                    tls_connection_seconds: Some($crate::settings::positive("tls_connection_seconds", age)?),
                    insecure_dev: self.insecure_dev.unwrap_or_default(),
                })
            }
        }
    };
}

/// The command line of a service. Every setting can also be set through the environment variable named in its
/// help, or in a configuration file. Flags override the environment, which overrides the file.
#[derive(Debug, Args)]
pub struct Given<S: Args> {
    /// TOML configuration file. Its keys are the flag names with `_` in place of `-`.
    #[arg(long, env = "CONCORDAT_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the effective settings in the format of the configuration file, and exit.
    #[arg(long)]
    pub print_config: bool,
    /// Settings from flags and the environment.
    #[command(flatten)]
    pub settings: S,
}

impl<S: Args + Serialize + DeserializeOwned> Given<S> {
    /// Whether log lines are to be JSON. Found out before anything can fail, so that what is wrong with the settings is said in that form.
    pub fn logs_json(&self) -> bool {
        let given = Figment::from(Serialized::defaults(&self.settings)).extract_inner("log_json");
        given.unwrap_or_else(|_| {
            let file = self.config.as_deref().and_then(|path| text::read(path).ok()).unwrap_or_default();
            let says_so = |line: &str| {
                let (key, value) = line.split_once('=')?;
                (key.trim() == "log_json").then(|| value.trim().starts_with("true"))
            };
            text::decode(&file).lines().find_map(says_so).unwrap_or_default()
        })
    }

    /// The settings that are in force. Nothing if they were only to be printed: then that is done, and `check` has judged them.
    ///
    /// # Errors
    /// A file that can not be read, an unknown key, or a value that makes no sense.
    pub fn in_force<C>(
        self,
        defaults: &S,
        check: impl FnOnce(S) -> Result<C, SettingsError>,
    ) -> Result<Option<S>, SettingsError> {
        let settings = layered(defaults, self.config.as_deref().map(Path::new), &self.settings)?;
        if !self.print_config {
            return Ok(Some(settings));
        }
        print!("{}", printed(&settings)?);
        check(settings)?;
        Ok(None)
    }
}

/// What must be set is.
///
/// # Errors
/// It is not; `key` and what was expected are named.
pub fn need<T>(key: &'static str, expected: &str, value: Option<T>) -> Result<T, SettingsError> {
    value.ok_or_else(|| SettingsError::value(key, expected, "nothing"))
}

/// host:port that must be set.
///
/// # Errors
/// There is none, or it is something else; `key` is named.
pub fn address(key: &'static str, value: Option<String>) -> Result<String, SettingsError> {
    let value = need(key, "host:port", value)?;
    check_address(key, &value)?;
    Ok(value)
}

/// Addresses (host:port) of a list. Spaces around them and empty places, as after a last comma, do not count.
///
/// # Errors
/// One is something else; `key` is named.
pub fn addresses(key: &'static str, values: Option<Vec<String>>) -> Result<Vec<String>, SettingsError> {
    let values = values.unwrap_or_default();
    let values = values.iter().map(|value| value.trim()).filter(|value| !value.is_empty());
    values.map(|value| check_address(key, value).map(|()| bracketed(value))).collect()
}

/// An IPv6 address without brackets gets them: URIs want them.
fn bracketed(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((host, port)) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
        _ => address.to_owned(),
    }
}

/// A number that must not be 0.
///
/// # Errors
/// It is 0; `key` is named.
pub fn positive(key: &'static str, value: u64) -> Result<u64, SettingsError> {
    match value {
        0 => Err(SettingsError::value(key, "at least 1", 0)),
        value => Ok(value),
    }
}
