//! Whether the members of a group agree: the check that the demos and the simulation share.

use std::{collections::BTreeSet, fmt};

use mls_client::{Client, GroupId, GroupView, Status};

/// How the active members see a group at one moment, by client id.
#[derive(Debug, Clone)]
pub struct Views(pub Vec<(Vec<u8>, GroupView)>);

impl Views {
    /// The views of those among `clients` that are active members of `group`.
    pub fn of<'a>(clients: impl IntoIterator<Item = &'a Client>, group: &GroupId) -> Self {
        let active = clients.into_iter().filter_map(|client| {
            let view = client.group(group).ok()?;
            (view.status == Status::Active).then(|| (client.id().as_bytes().to_vec(), view))
        });
        Self(active.collect())
    }

    pub fn first(&self) -> Option<&GroupView> {
        self.0.first().map(|(_, view)| view)
    }

    /// The members that the first view lists.
    pub fn members(&self) -> BTreeSet<Vec<u8>> {
        self.first().iter().flat_map(|view| view.members.clone()).collect()
    }

    /// Empty if all are in one state, have nothing pending, and are exactly the members that this state lists.
    pub fn disagreements(&self) -> Vec<String> {
        let Some((first_name, first)) = self.0.first() else { return vec!["nobody is in it".into()] };
        let mut found = Vec::new();
        for (name, view) in &self.0 {
            let (name, first_name) = (String::from_utf8_lossy(name), String::from_utf8_lossy(first_name));
            if (&view.epoch_authenticator, view.state_id, view.epoch, &view.members)
                != (&first.epoch_authenticator, first.state_id, first.epoch, &first.members)
            {
                let (epoch, other) = (view.epoch, first.epoch);
                found.push(format!(
                    "{name} (epoch {epoch}) is in another state than {first_name} (epoch {other})"
                ));
            }
            if view.outbox > 0 || view.commit_pending || view.provisional || view.repairing {
                found.push(format!("{name} has something unfinished"));
            }
        }
        let (active, members) = (self.0.iter().map(|(name, _)| name.clone()), self.members());
        if active.collect::<BTreeSet<_>>() != members {
            found.push(format!(
                "{} clients take part, but the group has {} members",
                self.0.len(),
                members.len()
            ));
        }
        found
    }

    /// Whether all agree and have read the log equally far.
    pub fn have_converged(&self) -> bool {
        self.disagreements().is_empty() && self.0.windows(2).all(|pair| pair[0].1.seq == pair[1].1.seq)
    }

    /// Whether every member has deleted all states but the current one, as forward secrecy requires.
    pub fn retain_nothing(&self) -> bool {
        self.0.iter().all(|(_, view)| view.retained_states == 1)
    }

    /// The beginning of the epoch authenticator, for a report.
    pub fn authenticator(&self) -> String {
        let bytes = self.first().map_or(&[][..], |view| &view.epoch_authenticator);
        hex::encode(&bytes[..bytes.len().min(8)])
    }
}

impl fmt::Display for Views {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, view) in &self.0 {
            write!(
                f,
                "\n  {}: seq {}, epoch {}, state {:?}, {} members, outbox {}, pending {}, provisional {}, repairing {}, {} states",
                String::from_utf8_lossy(name),
                view.seq,
                view.epoch,
                view.state_id,
                view.members.len(),
                view.outbox,
                view.commit_pending,
                view.provisional,
                view.repairing,
                view.retained_states
            )?;
        }
        Ok(())
    }
}
