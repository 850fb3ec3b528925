//! Which push services a gateway posts to. None, unless its operator names some; and whatever a name resolves to, nothing inside the
//! operator's own network, unless that is meant.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    str::FromStr,
};

use http::{Uri, uri::Authority};

/// The port of https.
const HTTPS: u16 = 443;

/// `HOST` or `HOST:PORT`; `*.DOMAIN` is every host below a domain, and `*` every host with a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushHost {
    host: String,
    port: u16,
}

/// It names no host.
#[derive(Debug, PartialEq, Eq)]
pub struct NoHost;

impl fmt::Display for NoHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HOST, HOST:PORT, *.DOMAIN or *")
    }
}

impl FromStr for PushHost {
    type Err = NoHost;

    fn from_str(text: &str) -> Result<Self, NoHost> {
        let authority: Authority = text.parse().map_err(|_| NoHost)?;
        let host = normal(authority.host());
        let name = host.strip_prefix("*.").unwrap_or(if host == "*" { "any" } else { &host });
        let has_port = text.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        let is_cut_off = host == "*" && authority.host() != "*";
        if name.is_empty() || name.contains('*') || is_cut_off || text.contains('@') {
            return Err(NoHost);
        }
        match authority.port_u16() {
            Some(port) => Ok(Self { host, port }),
            None if has_port => Err(NoHost),
            None => Ok(Self { host, port: HTTPS }),
        }
    }
}

impl PushHost {
    /// It stands for more than one host.
    pub(crate) fn is_pattern(&self) -> bool {
        self.host.starts_with('*')
    }

    fn covers(&self, host: &str, port: u16) -> bool {
        let is_named = || host.parse::<Ipv4Addr>().is_err() && !host.starts_with('[');
        let covers = match self.host.strip_prefix('*') {
            // Who wants an address writes it down.
            Some("") => is_named(),
            Some(domain) => host.len() > domain.len() && host.ends_with(domain),
            None => host == self.host,
        };
        covers && port == self.port
    }
}

fn normal(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// The push services that are allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PushHosts {
    /// Those on the internet: their names are not followed to private addresses.
    pub public: Vec<PushHost>,
    /// Those that may be anywhere.
    pub private: Vec<PushHost>,
}

/// Where something is posted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    /// A name or an address, as it is looked up.
    pub(super) host: String,
    pub(super) port: u16,
    /// Its address may be a private one.
    pub(super) may_be_private: bool,
}

impl PushHosts {
    /// Whether a device may be woken at this URL.
    pub fn allow(&self, endpoint: &str) -> bool {
        endpoint.parse::<Uri>().is_ok_and(|uri| self.target(&uri).is_some())
    }

    /// Where the URL leads, if that is allowed.
    pub(super) fn target(&self, uri: &Uri) -> Option<Target> {
        let authority = uri.authority()?;
        if uri.scheme_str() != Some("https") || authority.as_str().contains('@') {
            return None;
        }
        let (host, port) = (normal(authority.host()), authority.port_u16().unwrap_or(HTTPS));
        let is_in = |hosts: &[PushHost]| hosts.iter().any(|allowed| allowed.covers(&host, port));
        let may_be_private = is_in(&self.private);
        (may_be_private || is_in(&self.public)).then(|| {
            let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            Target { host, port, may_be_private }
        })
    }
}

/// An address that anybody on the internet can have: not of this machine, its network, or something that only looks like an address.
pub(super) fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => is_public_v4(v4),
        IpAddr::V6(v6) => match v6.segments() {
            // What is behind a translator (RFC 6052) or a tunnel (RFC 3056) counts.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
                is_public_v4(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low)))
            }
            // Global unicast (RFC 4291), without what is set apart in it: protocols (RFC 2928), documentation (RFC 3849).
            [0x2001, second, ..] => second >= 0x200 && second != 0xdb8,
            [first, ..] => first & 0xe000 == 0x2000,
        },
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, _] = address.octets();
    let is_special = address.is_private()
        || address.is_loopback()
        || address.is_link_local()
        || address.is_documentation()
        // This network, multicast and what is reserved.
        || a == 0
        || a >= 224
        // Between a provider and its customers (RFC 6598), protocols (RFC 6890), benchmarks (RFC 2544).
        || (a == 100 && b & 0xc0 == 64)
        || (a == 192 && b == 0 && c == 0)
        || (a == 198 && b & 0xfe == 18);
    !is_special
}

/// Whether an address that a host has may be connected to.
pub(super) fn may_connect(target: &Target, address: IpAddr) -> bool {
    target.may_be_private || is_public(address)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr as V6;

    use super::*;

    fn hosts(public: &[&str], private: &[&str]) -> PushHosts {
        let read = |hosts: &[&str]| hosts.iter().map(|host| host.parse().expect("a host")).collect();
        PushHosts { public: read(public), private: read(private) }
    }

    #[test]
    fn only_the_services_that_are_named_are_posted_to() {
        let named = hosts(&["push.example", "*.notify.example", "up.example:8443", "[2001:db8::1]"], &[]);
        for (endpoint, is_allowed) in [
            ("https://push.example/a/b?c", true),
            ("https://PUSH.example.:443/", true),
            ("https://a.notify.example/x", true),
            ("https://a.b.notify.example/x", true),
            ("https://up.example:8443/x", true),
            ("https://[2001:db8::1]/x", true),
            ("http://push.example/", false),
            ("https://push.example:8443/", false),
            ("https://up.example/", false),
            ("https://notify.example/", false),
            ("https://evilnotify.example/", false),
            ("https://push.example.evil.example/", false),
            ("https://push.example@evil.example/", false),
            ("https://evil.example#push.example", false),
            ("push.example", false),
            ("", false),
        ] {
            assert_eq!(named.allow(endpoint), is_allowed, "{endpoint}");
        }
        assert!(!PushHosts::default().allow("https://push.example/"), "nothing is named");
        let any = hosts(&["*"], &[]);
        assert!(any.allow("https://anything.example/"));
        assert!(!any.allow("https://192.0.2.1/") && !any.allow("https://[2001:db8::1]/"));
    }

    #[test]
    fn what_names_no_host_is_refused() {
        for bad in
            ["", "*.", "a*.example", "*.*.example", "https://push.example", "u@push.example", "h:x", "h:"]
        {
            assert_eq!(bad.parse::<PushHost>(), Err(NoHost), "{bad}");
        }
    }

    #[test]
    fn addresses_inside_a_network_are_told_from_those_of_the_internet() {
        for inside in [
            "127.0.0.1",
            "10.1.2.3",
            "172.16.0.1",
            "192.168.1.1",
            "169.254.1.1",
            "100.64.0.1",
            "0.0.0.0",
            "255.255.255.255",
            "224.0.0.1",
            "192.0.0.8",
            "198.18.0.1",
            "::",
            "::1",
            "fe80::1",
            "fc00::1",
            "fd12::1",
            "ff02::1",
            "::ffff:127.0.0.1",
            "::ffff:10.0.0.1",
            "::127.0.0.1",
            "64:ff9b::7f00:1",
            "64:ff9b::a00:1",
            "2002:a00:1::",
            "64:ff9b:1::1",
            "2001:db8::1",
            "2001::1",
            "fec0::1",
        ] {
            assert!(!is_public(inside.parse().expect("an address")), "{inside}");
        }
        for outside in [
            "1.2.3.4",
            "172.32.0.1",
            "100.128.0.1",
            "2606:1::1",
            "2a00::1",
            "2001:4860::1",
            "::ffff:1.2.3.4",
            "64:ff9b::102:304",
        ] {
            assert!(is_public(outside.parse().expect("an address")), "{outside}");
        }
        let named = hosts(&["push.example"], &["push.internal"]);
        let target = |url: &'static str| named.target(&Uri::from_static(url)).expect("allowed");
        assert!(!may_connect(&target("https://push.example/"), V6::LOCALHOST.into()));
        assert!(may_connect(&target("https://push.internal/"), V6::LOCALHOST.into()));
    }
}
