//! An outgoing HTTP proxy, as `HTTPS_PROXY` and `NO_PROXY` name it. Connections are tunnelled with CONNECT (RFC 9110 section 9.3.6).

use std::{env, io, net::IpAddr, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future::BoxFuture;
use http::Uri;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::net::{Incoming, Io, Network, SharedNetwork};

/// The head of a proxy's answer.
const ANSWER_BYTES_MAX: usize = 16 * 1024;

/// The proxy's URL is not usable. It is not repeated: it may hold a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("HTTPS_PROXY is not usable: expected http://[USER:PASSWORD@]HOST[:PORT]")]
pub struct ProxyError;

/// Where connections go that leave the network.
#[derive(Clone)]
pub struct Proxy {
    address: String,
    /// `USER:PASSWORD` in base64.
    credentials: Option<String>,
    exceptions: Vec<String>,
}

impl Proxy {
    /// The proxy of this process's environment, if it names one.
    ///
    /// # Errors
    /// It is not an HTTP proxy.
    pub fn from_env() -> Result<Option<Self>, ProxyError> {
        let read =
            |names: [&str; 2]| names.iter().find_map(|name| env::var(name).ok().filter(|v| !v.is_empty()));
        let exceptions = read(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        read(["HTTPS_PROXY", "https_proxy"]).map(|url| Self::new(&url, &exceptions)).transpose()
    }

    /// The proxy at `url`, for all hosts but the `exceptions`: domains, addresses and CIDR ranges, separated by commas, or `*`.
    ///
    /// # Errors
    /// It is not an HTTP proxy.
    pub fn new(url: &str, exceptions: &str) -> Result<Self, ProxyError> {
        let uri: Uri = url.trim().parse().map_err(|_| ProxyError)?;
        let authority = uri.authority().filter(|_| matches!(uri.scheme_str(), None | Some("http")));
        let authority = authority.ok_or(ProxyError)?;
        let credentials = authority.as_str().rsplit_once('@').map(|(user, _)| {
            let user = if user.contains(':') { user.to_owned() } else { format!("{user}:") };
            STANDARD.encode(percent_decode_str(&user).collect::<Vec<u8>>())
        });
        let exceptions = exceptions.split([',', ' ']).filter(|exception| !exception.is_empty());
        Ok(Self {
            address: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80)),
            credentials,
            exceptions: exceptions.map(str::to_ascii_lowercase).collect(),
        })
    }

    /// Whether `address` (host:port) is reached through the proxy.
    pub fn is_used_for(&self, address: &str) -> bool {
        let address = address.to_ascii_lowercase();
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host).trim_matches(['[', ']', '.']);
        !self.exceptions.iter().any(|exception| *exception == address || covers(exception, host))
    }

    /// `network`, with the proxy in front of the addresses that it is used for.
    pub fn over(self, network: SharedNetwork) -> SharedNetwork {
        Arc::new(Proxied { proxy: Arc::new(self), network })
    }

    /// Opens a connection to `address` through the proxy.
    ///
    /// # Errors
    /// The proxy is not reached, or refuses.
    pub async fn tunnel(&self, network: &SharedNetwork, address: &str) -> io::Result<Io> {
        let failed =
            |why: &dyn std::fmt::Display| io::Error::other(format!("the proxy {}: {why}", self.address));
        let mut io = network.dial(self.address.clone()).await.map_err(|error| failed(&error))?;
        let credentials =
            self.credentials.iter().map(|basic| format!("Proxy-Authorization: Basic {basic}\r\n"));
        let request = format!(
            "CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{}\r\n",
            credentials.collect::<String>()
        );
        io.write_all(request.as_bytes()).await?;
        // Byte by byte: what follows the head belongs to the tunnel.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == ANSWER_BYTES_MAX {
                return Err(failed(&"its response does not end"));
            }
            head.push(io.read_u8().await.map_err(|error| failed(&error))?);
        }
        match String::from_utf8_lossy(&head).split_whitespace().nth(1).and_then(|code| code.parse().ok()) {
            Some(200..300_u16) => Ok(io),
            Some(407) => Err(failed(&"it requires USER:PASSWORD in HTTPS_PROXY (407)")),
            Some(status) => Err(failed(&format_args!("it returned {status} for {address}"))),
            None => Err(failed(&"it does not speak HTTP")),
        }
    }
}

fn covers(exception: &str, host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        let (first, length) = exception.split_once('/').unwrap_or((exception, "128"));
        let (same_bits, width) = match (first.trim_matches(['[', ']']).parse(), address) {
            (Ok(IpAddr::V4(first)), IpAddr::V4(v4)) => ((first.to_bits() ^ v4.to_bits()).leading_zeros(), 32),
            (Ok(IpAddr::V6(first)), IpAddr::V6(v6)) => {
                ((first.to_bits() ^ v6.to_bits()).leading_zeros(), 128)
            }
            _ => return exception == "*",
        };
        return length.parse::<u32>().is_ok_and(|length| same_bits >= length.min(width));
    }
    let domain = exception.trim_start_matches('*').trim_matches('.');
    exception == "*" || host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

struct Proxied {
    proxy: Arc<Proxy>,
    network: SharedNetwork,
}

impl Network for Proxied {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        if !self.proxy.is_used_for(&address) {
            return self.network.dial(address);
        }
        let (proxy, network) = (Arc::clone(&self.proxy), Arc::clone(&self.network));
        Box::pin(async move { proxy.tunnel(&network, &address).await })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        self.network.listen(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_are_read_as_other_programs_read_them() {
        let exceptions = "localhost, .svc,*.Corp.example,10.0.0.0/8,::1,push.example:8443";
        let proxy = Proxy::new("proxy.example:3128", exceptions).unwrap();
        for direct in [
            "localhost:1",
            "a.b.svc:443",
            "corp.example:443",
            "x.corp.example.:443",
            "10.9.8.7:443",
            "[::1]:443",
            "push.example:8443",
        ] {
            assert!(!proxy.is_used_for(direct), "{direct}");
        }
        for proxied in ["notsvc:443", "11.0.0.1:443", "[::2]:443", "push.example:443"] {
            assert!(proxy.is_used_for(proxied), "{proxied}");
        }
        let none = Proxy::new("http://proxy.example", "*").unwrap();
        assert!(!none.is_used_for("a.example:443") && !none.is_used_for("192.0.2.1:443"));
    }

    #[test]
    fn a_url_names_address_and_credentials() {
        let proxy = Proxy::new("http://ann:p%40ss@proxy.example/", "").unwrap();
        assert_eq!(
            (&*proxy.address, proxy.credentials),
            ("proxy.example:80", Some(STANDARD.encode("ann:p@ss")))
        );
        for wrong in ["socks5://proxy.example:1080", "https://proxy.example", "http://", "a b"] {
            assert_eq!(Proxy::new(wrong, "").err(), Some(ProxyError), "{wrong}");
        }
    }
}
