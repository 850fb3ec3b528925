//! What became of a group's commits, as its members tell it: one line, and branches beside it while a network is split.

use std::collections::BTreeMap;

use mls_client::{EventKind, StateId, transport::Mode};
use serde::Serialize;

/// Commits that are remembered.
const COMMITS: usize = 60;

/// All that is shown of a group.
#[derive(Debug, Default, Serialize)]
pub(super) struct Tree {
    commits: Vec<Commit>,
    /// At which commit the member of each site stands.
    heads: BTreeMap<&'static str, String>,
    /// How each site's gateway serves the group.
    modes: BTreeMap<&'static str, &'static str>,
    /// Ends of branches that have lost, and that no commit has come after yet.
    #[serde(skip)]
    lost: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Commit {
    id: String,
    parent: Option<String>,
    epoch: u64,
    by: String,
    place: Fate,
    said: Vec<Said>,
    /// Branches that come together in it.
    merges: Vec<String>,
    #[serde(skip)]
    seq: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Fate {
    /// In the log, for good.
    Canonical,
    /// Accepted without a quorum: it is decided later.
    Branch,
    /// Another commit holds. What was said here is read all the same.
    Aside,
}

#[derive(Debug, Serialize)]
struct Said {
    by: String,
    text: String,
    /// The other member has read it.
    read: bool,
}

impl Tree {
    /// Takes in what the member at `site` tells.
    pub(super) fn tell(&mut self, site: &'static str, event: &EventKind) {
        match event {
            EventKind::EpochChanged { seq, epoch, state_id, by, .. } => {
                let id = name(state_id);
                match self.commits.iter_mut().find(|commit| commit.id == id) {
                    Some(known) => (known.place, known.seq) = (Fate::Canonical, Some(*seq)),
                    None => {
                        let before =
                            self.commits.iter().filter(|commit| commit.seq.is_some_and(|s| s < *seq));
                        let parent = before.max_by_key(|commit| commit.seq).map(|commit| commit.id.clone());
                        let merges = std::mem::take(&mut self.lost);
                        self.add(&id, parent, *epoch, by, Fate::Canonical, merges, Some(*seq));
                    }
                }
                self.heads.insert(site, id);
            }
            EventKind::BranchAdvanced { epoch, state_id, by, .. } => {
                let id = name(state_id);
                if self.commits.iter().all(|commit| commit.id != id) {
                    let parent = self.heads.get(site).cloned();
                    self.add(&id, parent, *epoch, by, Fate::Branch, Vec::new(), None);
                }
                self.heads.insert(site, id);
            }
            EventKind::WentBack { from, to } => {
                let from = name(from);
                self.put_aside(&from);
                self.lost.push(from);
                if let Some(to) = to {
                    self.heads.insert(site, name(to));
                }
            }
            EventKind::MessageSent { body, .. } => self.said(site, site.as_bytes(), body, false),
            EventKind::MessageReceived { sender, body, .. } => self.said(site, sender, body, true),
            EventKind::ModeChanged { mode } => {
                let mode = match mode {
                    Mode::Forked => "forked",
                    Mode::Suspect => "suspect",
                    Mode::Reconciling => "reconciling",
                    Mode::Ordered | Mode::Unspecified => "ordered",
                };
                self.modes.insert(site, mode);
            }
            _ => {}
        }
    }

    #[expect(clippy::too_many_arguments, reason = "they are the fields")]
    fn add(
        &mut self,
        id: &str,
        parent: Option<String>,
        epoch: u64,
        by: &[u8],
        place: Fate,
        merges: Vec<String>,
        seq: Option<u64>,
    ) {
        if self.commits.len() == COMMITS {
            self.commits.remove(0);
        }
        let by = String::from_utf8_lossy(by).into_owned();
        self.commits.push(Commit {
            id: id.to_owned(),
            parent,
            epoch,
            by,
            place,
            said: Vec::new(),
            merges,
            seq,
        });
    }

    fn put_aside(&mut self, tip: &str) {
        let mut next = Some(tip.to_owned());
        while let Some(id) = next.take() {
            let lost = self.commits.iter_mut().find(|commit| commit.id == id && commit.place == Fate::Branch);
            if let Some(commit) = lost {
                commit.place = Fate::Aside;
                next = commit.parent.clone();
            }
        }
    }

    /// Who has sent a message and who has read it tell of it in any order.
    fn said(&mut self, site: &'static str, by: &[u8], text: &[u8], read: bool) {
        let (by, text) =
            (String::from_utf8_lossy(by).into_owned(), String::from_utf8_lossy(text).into_owned());
        let mut all = self.commits.iter_mut().flat_map(|commit| &mut commit.said);
        if let Some(known) = all.find(|said| said.by == by && said.text == text) {
            known.read |= read;
            return;
        }
        let head = self.heads.get(site);
        if let Some(commit) = self.commits.iter_mut().find(|commit| Some(&commit.id) == head) {
            commit.said.push(Said { by, text, read });
        }
    }
}

fn name(state: &StateId) -> String {
    state.0[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::{
        super::sites::{NORTH, SOUTH},
        *,
    };

    fn state(number: u8) -> StateId {
        StateId([number; 32])
    }

    fn decided(seq: u64, number: u8) -> EventKind {
        EventKind::EpochChanged {
            seq,
            epoch: seq,
            state_id: state(number),
            authenticator: Vec::new(),
            by: b"north".into(),
        }
    }

    fn provisional(epoch: u64, number: u8) -> EventKind {
        EventKind::BranchAdvanced {
            epoch,
            state_id: state(number),
            authenticator: Vec::new(),
            by: b"south".into(),
        }
    }

    #[test]
    fn a_branch_that_lost_leaves_the_line_and_comes_back_with_the_next_commit() {
        let mut tree = Tree::default();
        for site in [NORTH, SOUTH] {
            tree.tell(site, &decided(1, 1));
        }
        tree.tell(NORTH, &decided(2, 2));
        tree.tell(SOUTH, &provisional(2, 11));
        tree.tell(SOUTH, &provisional(3, 12));
        tree.tell(SOUTH, &EventKind::WentBack { from: state(12), to: Some(state(2)) });
        tree.tell(SOUTH, &decided(3, 3));
        tree.tell(NORTH, &decided(3, 3));
        let shown: Vec<_> = tree
            .commits
            .iter()
            .map(|c| (c.id[..2].to_owned(), c.parent.as_ref().map(|p| p[..2].to_owned()), c.place))
            .collect();
        let line = |id: &str, parent: &str, place| (id.to_owned(), Some(parent.to_owned()), place);
        assert_eq!(
            shown[1..],
            [
                line("02", "01", Fate::Canonical),
                line("0b", "01", Fate::Aside),
                line("0c", "0b", Fate::Aside),
                line("03", "02", Fate::Canonical),
            ]
        );
        assert_eq!(tree.commits[4].merges, [name(&state(12))]);
        assert_eq!(tree.heads[SOUTH], tree.heads[NORTH]);
    }

    #[test]
    fn a_branch_that_won_is_the_line() {
        let mut tree = Tree::default();
        tree.tell(SOUTH, &decided(1, 1));
        tree.tell(SOUTH, &provisional(2, 11));
        tree.tell(NORTH, &decided(2, 11));
        assert_eq!((tree.commits.len(), tree.commits[1].place), (2, Fate::Canonical));
    }

    #[test]
    fn a_message_is_shown_once_and_as_read_whoever_tells_of_it_first() {
        let mut tree = Tree::default();
        tree.tell(NORTH, &decided(1, 1));
        let place = mls_client::Place::Canonical { seq: 2 };
        let received = EventKind::MessageReceived {
            seq: 2,
            place,
            epoch: 1,
            sender: b"south".into(),
            body: b"hello".into(),
        };
        tree.tell(NORTH, &received);
        tree.tell(SOUTH, &EventKind::MessageSent { seq: 2, place, epoch: 1, body: b"hello".into() });
        let said = &tree.commits[0].said;
        assert_eq!((said.len(), said[0].read), (1, true));
    }
}
