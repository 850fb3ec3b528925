//! The groups that were used last stay open in memory: loading one takes as long as the group is large.

use std::collections::VecDeque;

use group_log::GroupId;
use openmls::prelude::MlsGroup;

use crate::{
    groups::{demls::OpenStates, mls::OpenState},
    intents::StoredIntent,
    limits::{OPEN_GROUPS, OPEN_MEMBERS},
};

/// One group, exactly as it is stored.
pub(crate) struct Open {
    pub(crate) state: OpenKind,
    /// Completed invitations stay among them until another member uses their epoch, so there can be hundreds while a group is idle.
    pub(crate) intents: Vec<StoredIntent>,
}

pub(crate) enum OpenKind {
    Single(Box<OpenState>),
    Branching(Box<OpenStates>),
}

impl Open {
    fn mls(&self) -> &MlsGroup {
        match &self.state {
            OpenKind::Single(open) => &open.mls,
            OpenKind::Branching(open) => open.last.mls(),
        }
    }
}

/// With the number of their members, the one that was used last in front.
#[derive(Default)]
pub(crate) struct OpenGroups(VecDeque<(GroupId, usize, Open)>);

impl OpenGroups {
    /// An operation takes its group out, so that nothing is left of one that fails.
    pub(crate) fn take(&mut self, group: &GroupId) -> Option<Open> {
        let index = self.0.iter().position(|(id, ..)| id == group)?;
        self.0.remove(index).map(|(.., open)| open)
    }

    /// Closes others if they are too many with this one.
    pub(crate) fn put(&mut self, group: GroupId, open: Open) {
        self.0.push_front((group, open.mls().treesync().full_leaves().count(), open));
        let mut members = 0;
        let fitting = self.0.iter().take(OPEN_GROUPS).take_while(|(_, of, _)| {
            members += of;
            members <= OPEN_MEMBERS
        });
        let kept = fitting.count().max(1);
        self.0.truncate(kept);
    }

    pub(crate) fn contains(&self, group: &GroupId) -> bool {
        self.0.iter().any(|(id, ..)| id == group)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
