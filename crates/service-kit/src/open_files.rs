//! The limit of open files: raised at start, and never used up by clients, so that storage, peers and probes still get theirs.

use tokio::net::TcpStream;

/// Whom there are still file descriptors for. Ascends with their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only servers look at the limit"))]
pub(crate) enum Headroom {
    Probes,
    Cluster,
    Clients,
}

#[cfg(not(feature = "server"))]
impl Headroom {
    pub(crate) fn beside(_: &TcpStream) -> Self {
        Self::Clients
    }
}

#[cfg(feature = "server")]
impl Headroom {
    /// Judged by the number of a descriptor that was just opened. The kernel hands out the lowest free one, so nothing has to be counted, and
    /// the files of the storage are included.
    pub(crate) fn beside(accepted: &TcpStream) -> Self {
        use std::os::fd::AsRawFd;
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        Self::at(accepted.as_raw_fd().unsigned_abs().into(), limit.unwrap_or(u64::MAX))
    }

    fn at(descriptor: u64, limit: u64) -> Self {
        let reserve = (limit / 8).clamp(64, 2048).min(limit / 2);
        match limit.saturating_sub(descriptor) {
            left if left > reserve => Self::Clients,
            left if left > reserve / 2 => Self::Cluster,
            _ => Self::Probes,
        }
    }
}

/// Raises the soft limit to the hard one. Containers and systemd start with 1024 for the sake of `select`, which nothing here uses.
#[cfg(feature = "server")]
pub(crate) fn raise_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    /// For systems that have no hard limit and yet refuse "unlimited".
    const FALLBACKS: [u64; 2] = [1 << 20, 10_240];
    let Rlimit { current: Some(soft), maximum } = getrlimit(Resource::Nofile) else { return };
    for wanted in maximum.into_iter().chain(FALLBACKS).filter(|wanted| *wanted > soft) {
        if setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok() {
            return;
        }
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;

    #[test]
    fn clients_are_turned_away_first_and_probes_last() {
        for (descriptor, limit, expected) in [
            (895, 1024, Headroom::Clients),
            (896, 1024, Headroom::Cluster),
            (960, 1024, Headroom::Probes),
            (20, 64, Headroom::Clients),
            (1_000_000, 1 << 20, Headroom::Clients),
            (5000, 1024, Headroom::Probes),
        ] {
            assert_eq!(Headroom::at(descriptor, limit), expected, "{descriptor} of {limit}");
        }
    }
}
