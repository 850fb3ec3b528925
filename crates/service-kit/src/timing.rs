//! How long things may take, chosen by how far apart the nodes are.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

/// A set of timings that fit together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Round trips of at most 2 ms.
    #[default]
    Lan,
    /// Round trips of at most 30 ms.
    Region,
    /// Round trips of at most 200 ms.
    Wan,
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "lan" => Ok(Self::Lan),
            "region" => Ok(Self::Region),
            "wan" => Ok(Self::Wan),
            other => Err(format!("expected lan, region or wan, got {other:?}")),
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lan => "lan",
            Self::Region => "region",
            Self::Wan => "wan",
        })
    }
}

/// The timings of a node. Every node of a cluster should use the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// A leader sends a heartbeat this often. At least 4/3 of the slowest round trip with its fsync.
    pub heartbeat: Duration,
    /// A follower that hears nothing starts an election after a random time from here, the leader's lease included, ...
    pub election_min: Duration,
    /// ... to here.
    pub election_max: Duration,
    /// Without proof of a quorum for this long, a node says that it has none.
    pub suspect_quorum_after: Duration,
    /// A leader without a quorum is silent and sends again in turns of this length, so that others can elect.
    pub quorum_loss_probe: Duration,
    /// Between two pings of a peer.
    pub ping: Duration,
    /// A replication stream that owes an answer, and carries nothing for this long, is torn down and opened again.
    pub append_progress: Duration,
    /// A vote, a hello or another short request to a peer.
    pub peer_request: Duration,
    /// A submission that is not decided by then is answered with `unknown`.
    pub submission: Duration,
    /// A linearizable read that is not confirmed by then is refused.
    pub read: Duration,
}

impl Timing {
    /// A peer that answered within this time counts as alive when a change of the cluster depends on it. Longer than a suspicion
    /// takes, so that a busy moment does not refuse an operator.
    pub fn alive_within(&self) -> Duration {
        self.suspect_quorum_after * 8
    }

    /// How long a leader may count on its followers since they last heard of it: they vote for nobody else meanwhile. Half of the longest
    /// election timeout, and longer than a heartbeat that is answered after the slowest round trip.
    pub fn lease(&self) -> Duration {
        self.election_max / 2
    }

    /// The timings of a profile.
    pub fn of(profile: Profile) -> Self {
        // heartbeat, election min and max, suspect, probe, ping, append progress, peer request, submission, read; in ms.
        let ms = match profile {
            Profile::Lan => [100, 600, 800, 250, 1_200, 50, 2_000, 300, 3_000, 2_000],
            Profile::Region => [100, 650, 1_000, 400, 2_000, 75, 3_000, 500, 4_000, 3_000],
            Profile::Wan => [300, 1_100, 1_500, 1_200, 3_000, 100, 6_000, 1_000, 6_000, 5_000],
        }
        .map(Duration::from_millis);
        let [heartbeat, election_min, election_max, suspect_quorum_after, quorum_loss_probe, ping, rest @ ..] =
            ms;
        let [append_progress, peer_request, submission, read] = rest;
        Self {
            heartbeat,
            election_min,
            election_max,
            suspect_quorum_after,
            quorum_loss_probe,
            ping,
            append_progress,
            peer_request,
            submission,
            read,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_profile_is_consistent() {
        for profile in [Profile::Lan, Profile::Region, Profile::Wan] {
            let timing = Timing::of(profile);
            assert!(timing.suspect_quorum_after > timing.heartbeat * 2);
            let round_trip = Duration::from_millis(match profile {
                Profile::Lan => 2,
                Profile::Region => 30,
                Profile::Wan => 200,
            });
            assert!(timing.heartbeat >= round_trip * 4 / 3, "heartbeats must be answered before the next");
            assert!(timing.heartbeat + round_trip < timing.lease(), "an idle leader must keep its lease");
            assert!(timing.election_min > timing.lease() + timing.heartbeat);
            assert!(timing.ping * 3 <= timing.suspect_quorum_after);
            assert_eq!(profile.to_string().parse(), Ok(profile));
        }
        assert!("moon".parse::<Profile>().is_err());
    }
}
