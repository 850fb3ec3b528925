//! Who may do what in a group. Pure: the membership and the act are given, and the answer follows.
//!
//! Where the gateway sees a group's ratchet tree (in public handshakes or in published GroupInfos), the members are the identities in
//! its leaves. Where it does not, they are its creator, whom accepted commits welcomed, and who joined by an external commit;
//! nobody leaves such a group in the gateway's eyes. `docs/security.md` says what that is worth.

use crate::mls::Sender;

/// The relation to a group of a client that is no member now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It was one until the entry with this number, which removed it.
    Removed { until: u64 },
    /// Nothing shows that it ever was one.
    Stranger,
}

/// What somebody wants to do in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    /// Submit a commit; `is_past` if its epoch is over.
    Commit {
        sender: Sender,
        /// Its epoch is over, so that it can not be accepted any more.
        is_past: bool,
    },
    Propose {
        sender: Sender,
    },
    Send,
    /// Close the group or change its policy.
    Govern,
    Read,
    /// See the head or the GroupInfo.
    See,
}

/// How far somebody may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leave {
    /// All the way.
    Full,
    /// If the handshake validates against the group's tree: then whoever made it knew what only members are shown.
    IfValid,
    /// Nothing can come of it any more, and what became of it is told if the client may read that.
    IfShown,
    /// No answer may show an entry after this one.
    UpTo(u64),
    None,
}

/// Whether a client of this standing may do this.
pub(crate) fn leave(act: Act, standing: Standing) -> Leave {
    match (standing, act) {
        // Whoever has a GroupInfo, which only members can see here, may come in by it (RFC 9420 section 12.4.3.2). Its leaf must be
        // the client's, and members see who came.
        (_, Act::Commit { sender: Sender::NewMemberCommit, is_past: false }) => Leave::IfValid,
        // An external sender is named in the group's context, and who asks to be added speaks for himself (RFC 9420 section 12.1.8).
        (_, Act::Propose { sender: Sender::Outsider }) => Leave::IfValid,
        (Standing::Removed { until }, Act::Read) => Leave::UpTo(until),
        // After a lost reply: what became of the commit, which may have lost to the one that removed its author.
        (_, Act::Commit { is_past: true, .. }) => Leave::IfShown,
        (Standing::Removed { .. } | Standing::Stranger, _) => Leave::None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDERS: [Sender; 3] = [Sender::Member, Sender::NewMemberCommit, Sender::Outsider];

    fn acts() -> Vec<Act> {
        let mut acts = vec![Act::Send, Act::Govern, Act::Read, Act::See];
        for sender in SENDERS {
            acts.extend([true, false].map(|is_past| Act::Commit { sender, is_past }));
            acts.push(Act::Propose { sender });
        }
        acts
    }

    #[test]
    fn strangers_may_do_nothing_but_bring_themselves_in() {
        for act in acts() {
            let expected = match act {
                Act::Commit { sender: Sender::NewMemberCommit, is_past: false }
                | Act::Propose { sender: Sender::Outsider } => Leave::IfValid,
                Act::Commit { is_past: true, .. } => Leave::IfShown,
                _ => Leave::None,
            };
            assert_eq!(leave(act, Standing::Stranger), expected, "{act:?}");
        }
    }

    #[test]
    fn who_was_removed_reads_up_to_that_and_learns_what_became_of_its_commits() {
        let standing = Standing::Removed { until: 9 };
        for act in acts() {
            let expected = match act {
                Act::Commit { sender: Sender::NewMemberCommit, is_past: false }
                | Act::Propose { sender: Sender::Outsider } => Leave::IfValid,
                Act::Read => Leave::UpTo(9),
                Act::Commit { is_past: true, .. } => Leave::IfShown,
                _ => Leave::None,
            };
            assert_eq!(leave(act, standing), expected, "{act:?}");
        }
    }
}
