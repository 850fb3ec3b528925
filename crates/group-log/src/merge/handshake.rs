//! What a commit or a proposal means for the roster. Gateways and clients derive it with the same functions.

use std::collections::BTreeSet;

use super::{
    Act, Author, Device, Roster, Seen, SignedStatement, Statement, Succession, Tree, repetition::marker,
};
use crate::{
    flags::{self, Flags},
    ids::{ClientId, EntryId, StateId},
};

/// A commit or a proposal, as far as the roster is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// Its id.
    pub entry: EntryId,
    /// The state in which it was made.
    pub parent: StateId,
    /// False for a proposal.
    pub is_commit: bool,
    /// Why it was made.
    pub purpose: Purpose,
    /// The devices that get a leaf.
    pub added: BTreeSet<Device>,
    /// Set if its state loses admins or their devices by it.
    pub succession: Option<Succession>,
}

/// Why a handshake was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Its author wants a change.
    Decision {
        /// The device whose leaf signed it.
        author: Device,
        /// Whether the handshake gives the group its first roles.
        sets_first_roles: bool,
        /// What the author wants, and had read.
        statement: Statement,
    },
    /// It decides nothing: it rotates keys, or carries out what its author found in the log up to `position`.
    Repair {
        /// 0 if the log does not justify all of it.
        position: u64,
    },
    /// It is an external commit.
    Join,
}

impl Handshake {
    /// A commit that changes nothing, or about which nothing is known. It only connects its descendants to its ancestors.
    pub fn link(entry: EntryId, parent: StateId) -> Self {
        let purpose = Purpose::Repair { position: 0 };
        Handshake { entry, parent, is_commit: true, purpose, added: BTreeSet::new(), succession: None }
    }

    /// A commit of which only the statement is known.
    pub fn stated(entry: EntryId, parent: StateId, author: Device, statement: Statement) -> Self {
        let added = statement.acts.iter().filter_map(|act| match act {
            Act::Admit(device) => Some(device.clone()),
            _ => None,
        });
        let (added, purpose) =
            (added.collect(), Purpose::Decision { author, sets_first_roles: false, statement });
        Handshake { entry, parent, is_commit: true, purpose, added, succession: None }
    }

    /// A commit that leads from `before` to `after`. `anchor` is the sequence number of its newest canonical ancestor.
    ///
    /// Without a statement or a flag, as older clients and other libraries make it, it decides what it does to the tree.
    pub fn commit(
        (entry, parent, anchor): (EntryId, StateId, u64),
        (author, message): (&ClientId, &[u8]),
        before: &Tree,
        after: &Tree,
    ) -> Self {
        let old: BTreeSet<_> = before.devices.iter().collect();
        let added = after.devices.iter().filter(|device| !old.contains(device)).cloned().collect();
        let purpose =
            match (flags::repair_position(message), Flags::of(message), before.device_of(author).cloned()) {
                _ if flags::is_external_commit(message) => Purpose::Join,
                (Some(position), ..) => Purpose::Repair { position },
                (_, flags, _) if flags.has(Flags::REPEATS_REMOVALS) => Purpose::Repair { position: 0 },
                (_, flags, Some(author)) if !flags.has(Flags::REMOVES_GONE) => {
                    let inferred = || Statement {
                        acts: before.decided_by(&author, after),
                        seen: Seen { position: anchor, queued: [marker(entry)].into() },
                    };
                    let statement =
                        SignedStatement::of(message).map_or_else(inferred, |signed| signed.statement);
                    let sets_first_roles = before.roles.is_none() && after.roles.is_some();
                    Purpose::Decision { author, sets_first_roles, statement }
                }
                _ => Purpose::Repair { position: anchor },
            };
        let commit = Handshake { purpose, added, ..Handshake::link(entry, parent) };
        let succession =
            Succession::of(author, (before, after), |of| commit.acts().any(|act| act.removes(of)));
        Handshake { succession, ..commit }
    }

    /// A proposal by which `author` leaves `tree`.
    pub fn leave((entry, parent, anchor): (EntryId, StateId, u64), author: Device, tree: &Tree) -> Self {
        let seen = Seen { position: anchor, queued: BTreeSet::new() };
        let statement = Statement { acts: [tree.departure_of(&author)].into(), seen };
        let succession = Succession::of(author.client(), (tree, tree), |of| of.person() == author.person());
        Handshake { succession, ..Handshake::stated_leave(entry, parent, author, statement) }
    }

    /// Adds what the author of the verified proposal `message` states: that its owner leaves with all devices, and what it has seen.
    #[must_use]
    pub fn with_statement_of(mut self, message: &[u8]) -> Self {
        if let (Purpose::Decision { author, statement, .. }, Some(signed)) =
            (&mut self.purpose, SignedStatement::of(message))
        {
            let leave = Act::Remove(author.person().clone());
            if signed.statement.acts.contains(&leave) {
                statement.acts = [leave].into();
            }
            statement.seen.queued.extend(signed.statement.seen.queued);
        }
        self
    }

    /// A proposal of which only the statement is known. It can only take out its author.
    pub fn stated_leave(entry: EntryId, parent: StateId, author: Device, mut statement: Statement) -> Self {
        statement.acts.retain(|act| act.removes(&author) && !matches!(act, Act::Ban(_)));
        Handshake { is_commit: false, ..Handshake::stated(entry, parent, author, statement) }
    }

    /// Returns the position of a [repair](Purpose::Repair). One that lists messages or decisions has a statement without acts.
    pub fn repair_position(&self) -> Option<u64> {
        match &self.purpose {
            Purpose::Repair { position } => Some(*position),
            Purpose::Decision { statement, .. } if statement.acts.is_empty() => Some(statement.seen.position),
            _ => None,
        }
    }

    /// Whether its acts are inferred from the tree, so that a removal may only carry out a proposal. It then names its own marker, which
    /// no signed statement can contain.
    pub(super) fn is_inferred(&self) -> bool {
        matches!(&self.purpose, Purpose::Decision { statement, .. } if statement.seen.queued.contains(&marker(self.entry)))
    }

    /// Returns what it decides.
    pub fn acts(&self) -> impl Iterator<Item = &Act> {
        let statement = match &self.purpose {
            Purpose::Decision { statement, .. } => Some(statement),
            _ => None,
        };
        statement.into_iter().flat_map(|statement| &statement.acts)
    }
}

impl Tree {
    /// Returns the device of a client's leftmost leaf.
    pub fn device_of(&self, client: &ClientId) -> Option<&Device> {
        self.devices.iter().find(|device| device.client() == client)
    }

    /// Returns what a device decides by leaving. A person leaves with their last device.
    pub fn departure_of(&self, device: &Device) -> Act {
        let is_sibling =
            |other: &Device| other.person() == device.person() && other.client() != device.client();
        match self.devices.iter().any(is_sibling) {
            true => Act::Exclude(device.clone()),
            false => Act::Remove(device.person().clone()),
        }
    }

    /// [`Tree::acts_to`], and the exclusion of each device that goes while its owner stays. What this state does not permit to the
    /// committer is not its decision: another member has proposed it, or a gateway has asked for it.
    fn decided_by(&self, committer: &Device, after: &Tree) -> BTreeSet<Act> {
        let clients: BTreeSet<_> = after.devices.iter().map(Device::client).collect();
        let people: BTreeSet<_> = after.devices.iter().map(Device::person).collect();
        let goes_alone =
            |device: &&Device| !clients.contains(device.client()) && people.contains(device.person());
        let mut acts = self.acts_to(after);
        acts.extend(self.devices.iter().filter(goes_alone).cloned().map(Act::Exclude));
        let (roster, author) =
            (Roster::new(0, self.people(), self.roles.as_ref()), Author::Founder(committer.clone()));
        acts.retain(|act| roster.check_authority(&author, act).is_ok());
        acts
    }
}
