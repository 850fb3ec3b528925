//! What a handshake may do to a group's membership, and what it does. Pure, and the same for every kind of group.

use std::collections::{BTreeMap, BTreeSet};

use concordat_proto::{
    convert::refused,
    log::v1::{Reason, WelcomeRecipient},
};
use group_log::{
    ClientId, roles,
    roster::{Handshakes, RosterChange, Sender},
};

use super::has_person;
use crate::{
    error::GatewayError,
    metrics,
    mls::{Add, Claim, Effect, Evidence, Leaf, MessageKind},
};

/// A handshake, and the state that it was made in.
pub(crate) struct Handshake<'a> {
    /// The members in that state.
    pub members: &'a BTreeSet<ClientId>,
    pub handshakes: Handshakes,
    /// The authenticated submitter.
    pub author: &'a ClientId,
    pub kind: MessageKind,
    pub sender: Sender,
    pub evidence: &'a Evidence,
    /// Whom its Welcome goes to.
    pub recipients: &'a [WelcomeRecipient],
    /// It comes with a GroupInfo that has the ratchet tree, or is lean.
    pub has_tree: bool,
    /// Whether anybody may remove a client, whatever the roles say.
    pub may_go: &'a dyn Fn(&[u8]) -> bool,
}

/// A handshake that keeps the rules, if its new leaves are genuine.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Judged {
    /// For a commit.
    pub change: RosterChange,
    /// Leaves that it adds in the names of others. Their keys must be ones that these clients have shown.
    pub foreign_leaves: Vec<Leaf>,
}

/// The rule that a handshake breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    #[error(
        "a handshake is submitted by its author only: the identity in the sender's leaf must be the client's id"
    )]
    NotOwn,
    #[error(
        "whoever creates a group has to be in it, and the call comes from somebody else: show the certificate or token of this client"
    )]
    CreatorOutside,
    #[error("this group's handshakes are public: send commits and proposals as PublicMessages")]
    Private,
    #[error(
        "this commit cannot be verified, so it must come with a GroupInfo whose ratchet tree lacks only the leaves that its Remove and \
         SelfRemove proposals name: include the tree, and put removals before proposals of other types"
    )]
    Unexplained,
    #[error(
        "a commit of a DeMLS group, or of one with roles, comes with a GroupInfo that has the ratchet tree: include one"
    )]
    NoTree,
    #[error("a client has one leaf: remove its old leaf in the commit that adds a new one")]
    SecondLeaf,
    #[error(
        "a Welcome goes to those whom the commit adds: name each recipient as the credential of its KeyPackage does"
    )]
    Recipient,
    #[error(
        "a leaf is added under the name of a client that has not shown its signature key: claim a KeyPackage of that client, and add that"
    )]
    KeyNotShown,
    #[error(transparent)]
    Roles(roles::Denied),
}

impl From<Violation> for GatewayError {
    fn from(violation: Violation) -> Self {
        if violation == Violation::Private {
            let facts = [("handshakes", "public".to_owned())];
            return GatewayError::Refused(refused(Reason::WrongMessageType, violation, facts));
        }
        metrics::refusal("denied");
        GatewayError::denied(violation.to_string())
    }
}

/// Holds a commit or a proposal to the rules.
pub(crate) fn judge(handshake: &Handshake<'_>) -> Result<Judged, Violation> {
    let is_verified = handshake.handshakes == Handshakes::Verified;
    let is_commit = handshake.kind == MessageKind::Commit;
    let mut judged = match handshake.evidence {
        Evidence::Verified(effect) | Evidence::Plausible(effect) => seen(handshake, effect)?,
        Evidence::Private(_) if is_verified => return Err(Violation::Private),
        Evidence::Unexplained(_) if is_verified => return Err(Violation::Unexplained),
        _ if !is_commit => Judged::default(),
        Evidence::Private(claim) | Evidence::Unexplained(claim) => claimed(handshake, claim)?,
        Evidence::Unchecked { claim, removes_at_most } => {
            let judged = claimed(handshake, claim)?;
            let hides_removals = claim.is_none() && *removes_at_most > 0;
            if is_verified && (hides_removals || judged.change.removed.len() > *removes_at_most) {
                return Err(Violation::Unexplained);
            }
            judged
        }
    };
    // External commits are public in every group, so they say nothing of the members' own.
    if is_commit && handshake.sender == Sender::Member {
        judged.change.handshakes = match handshake.evidence {
            Evidence::Verified(_) | Evidence::Plausible(_) => Handshakes::Verified,
            _ => Handshakes::Opaque,
        };
    }
    Ok(judged)
}

/// Holds the first state of a group to the rules. `leaves` are those of its tree, if that could be verified.
pub(crate) fn judge_create(
    author: &ClientId,
    claim: Claim,
    mut leaves: Vec<Leaf>,
    recipients: &[WelcomeRecipient],
) -> Result<Judged, Violation> {
    let members = match claim {
        Some(members) if !members.contains(author) => return Err(Violation::CreatorOutside),
        Some(members) => members,
        None => clients(recipients)?.into_iter().chain([author.clone()]).collect(),
    };
    leaves.retain(|leaf| leaf.client.is_some());
    if leaves.len() > members.len() {
        return Err(Violation::SecondLeaf);
    }
    leaves.retain(|leaf| leaf.client.as_ref() != Some(author));
    let change = RosterChange { start: Some(BTreeSet::new()), added: members, ..RosterChange::default() };
    Ok(Judged { change, foreign_leaves: leaves })
}

/// A handshake whose effect on the tree is known.
fn seen(handshake: &Handshake<'_>, effect: &Effect) -> Result<Judged, Violation> {
    if effect.sender.as_ref().is_some_and(|leaf| leaf.client.as_ref() != Some(handshake.author)) {
        return Err(Violation::NotOwn);
    }
    if let Some(of) = &effect.roles {
        if handshake.handshakes == Handshakes::Opaque && effect.gives_first_roles() {
            return Err(Violation::Roles(roles::Denied::Unverifiable));
        }
        of.judge(handshake.may_go).map_err(Violation::Roles)?;
        // Or a gateway could be made to lose the state, and the roles with it.
        if of.is_commit && !handshake.has_tree {
            return Err(Violation::NoTree);
        }
    }
    // What was proposed before has passed here, and an honest committer must be able to include it.
    let new = || effect.adds.iter().filter(|add| !add.was_proposed).map(|add| &add.leaf);
    let has_another = |client: &ClientId| match &effect.leaves {
        Some(leaves) => leaves.get(client).is_some_and(|count| *count > 1),
        None => handshake.members.contains(client),
    };
    if new().filter_map(|leaf| leaf.client.as_ref()).any(has_another) {
        return Err(Violation::SecondLeaf);
    }
    check_recipients(handshake, &effect.adds)?;
    let change = match &effect.leaves {
        Some(leaves) => difference(handshake.members, &leaves.keys().cloned().collect()),
        None => RosterChange::default(),
    };
    let is_foreign = |leaf: &&Leaf| leaf.client.as_ref().is_some_and(|client| client != handshake.author);
    // A device that joins as a person's must be one that the person sees in its list, and can revoke.
    let Handshake { members, author, .. } = *handshake;
    let is_new_device = handshake.sender == Sender::NewMemberCommit
        && !members.contains(author)
        && (author.device().is_some() || has_person(members, author));
    let own = effect.sender.iter().filter(|_| is_new_device);
    Ok(Judged { change, foreign_leaves: new().filter(is_foreign).chain(own).cloned().collect() })
}

fn check_recipients(handshake: &Handshake<'_>, adds: &[Add]) -> Result<(), Violation> {
    let by_reference: BTreeMap<&[u8], &Add> =
        adds.iter().filter_map(|add| Some((add.reference.as_deref()?, add))).collect();
    let clients: BTreeSet<Option<&ClientId>> = adds.iter().map(|add| add.leaf.client.as_ref()).collect();
    for to in handshake.recipients {
        let client = ClientId::new(to.client_id.clone()).map_err(|_| Violation::Recipient)?;
        let is_added = |named: Option<&ClientId>| match by_reference.get(&to.key_package_ref[..]) {
            Some(add) => add.leaf.client.as_ref() == named,
            None => by_reference.is_empty() && clients.contains(&named),
        };
        // Whom a credential of an unknown type stands for is the committer's word, which does not count against a member.
        if !(is_added(Some(&client)) || is_added(None) && !handshake.members.contains(&client)) {
            return Err(Violation::Recipient);
        }
    }
    Ok(())
}

/// A commit of which only its committer's word is known. Without a tree nobody is seen to be removed.
fn claimed(handshake: &Handshake<'_>, claim: &Claim) -> Result<Judged, Violation> {
    let mut recipients = clients(handshake.recipients)?;
    let change = match claim {
        Some(tree) if recipients.is_subset(tree) => difference(handshake.members, tree),
        Some(_) => return Err(Violation::Recipient),
        None => {
            recipients.retain(|client| !handshake.members.contains(client));
            RosterChange { added: recipients, ..RosterChange::default() }
        }
    };
    Ok(Judged { change, foreign_leaves: Vec::new() })
}

/// Copies, so that a roster does not keep the request.
fn clients(recipients: &[WelcomeRecipient]) -> Result<BTreeSet<ClientId>, Violation> {
    recipients
        .iter()
        .map(|to| ClientId::new(to.client_id.to_vec()).map_err(|_| Violation::Recipient))
        .collect()
}

fn difference(before: &BTreeSet<ClientId>, after: &BTreeSet<ClientId>) -> RosterChange {
    RosterChange {
        added: after.difference(before).cloned().collect(),
        removed: before.difference(after).cloned().collect(),
        ..RosterChange::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a client.
    fn clients(letters: &str) -> BTreeSet<ClientId> {
        letters.bytes().map(|letter| ClientId::new(vec![letter]).unwrap()).collect()
    }

    /// `?` names no client.
    fn leaf(letter: char) -> Leaf {
        let client = clients(&letter.to_string()).pop_first().filter(|_| letter != '?');
        Leaf { client, signature_key: "key".into() }
    }

    /// A verified commit of `sender` that adds these leaves and leads to these. The n-th KeyPackageRef is `[n]`.
    fn verified(sender: char, adds: &str, after: &str) -> Evidence {
        let add = |(n, letter)| Add { leaf: leaf(letter), reference: Some(vec![n]), was_proposed: false };
        let count = |client: &ClientId| after.bytes().filter(|letter| client.as_bytes() == [*letter]).count();
        let leaves =
            clients(&after.replace('?', "")).into_iter().map(|client| (client.clone(), count(&client)));
        let adds = (0..).zip(adds.chars()).map(add).collect();
        Evidence::Verified(Effect {
            sender: Some(leaf(sender)),
            adds,
            leaves: Some(leaves.collect()),
            ..Effect::default()
        })
    }

    /// What a commit of `a` in the group of `a`, `b` and `c` adds and removes.
    fn commit(
        handshakes: Handshakes,
        evidence: Evidence,
        to: &str,
    ) -> Result<[BTreeSet<ClientId>; 2], Violation> {
        let recipient = |(n, letter)| WelcomeRecipient {
            client_id: vec![letter].into(),
            key_package_ref: vec![n].into(),
        };
        let Judged { change, .. } = judge(&Handshake {
            members: &clients("abc"),
            handshakes,
            author: clients("a").first().unwrap(),
            kind: MessageKind::Commit,
            sender: Sender::Member,
            evidence: &evidence,
            recipients: &(0u8..).zip(to.bytes()).map(recipient).collect::<Vec<_>>(),
            has_tree: true,
            may_go: &|_| false,
        })?;
        Ok([change.added, change.removed])
    }

    #[test]
    fn a_verified_commit_changes_the_roster_as_it_changes_the_tree() {
        let judge = |evidence, to| commit(Handshakes::Verified, evidence, to);
        assert_eq!(judge(verified('a', "d", "adc"), "d"), Ok(["d", "b"].map(clients)));
        assert_eq!(judge(verified('a', "b", "abc"), "b"), Ok(["", ""].map(clients)), "a new device");
        assert_eq!(judge(verified('a', "?", "abc?"), "d"), Ok(["", ""].map(clients)));
    }

    #[test]
    fn nobody_gets_a_leaf_or_a_welcome_in_another_name() {
        let judge = |evidence, to| commit(Handshakes::Verified, evidence, to);
        assert_eq!(judge(verified('b', "", "abc"), ""), Err(Violation::NotOwn));
        assert_eq!(judge(verified('?', "", "abc?"), ""), Err(Violation::NotOwn));
        assert_eq!(judge(verified('a', "b", "abcb"), "b"), Err(Violation::SecondLeaf));
        assert_eq!(judge(verified('a', "dd", "abcdd"), "dd"), Err(Violation::SecondLeaf));
        assert_eq!(judge(verified('a', "de", "abcde"), "ed"), Err(Violation::Recipient));
        assert_eq!(judge(verified('a', "?", "abc?"), "b"), Err(Violation::Recipient));
    }

    #[test]
    fn a_verified_group_takes_no_removal_on_the_committers_word() {
        let judge = |evidence| commit(Handshakes::Verified, evidence, "");
        let unchecked = |tree: Option<&str>, removes_at_most| Evidence::Unchecked {
            claim: tree.map(clients),
            removes_at_most,
        };
        assert_eq!(judge(Evidence::Private(Some(clients("abc")))), Err(Violation::Private));
        assert_eq!(judge(Evidence::Unexplained(Some(clients("abc")))), Err(Violation::Unexplained));
        assert_eq!(judge(unchecked(Some("a"), 1)), Err(Violation::Unexplained));
        assert_eq!(judge(unchecked(None, 1)), Err(Violation::Unexplained));
        assert_eq!(judge(unchecked(Some("ab"), 1)), Ok(["", "c"].map(clients)));
    }

    #[test]
    fn behind_private_handshakes_the_tree_is_believed_and_without_one_members_only_come() {
        let judge =
            |tree: Option<&str>, to| commit(Handshakes::Opaque, Evidence::Private(tree.map(clients)), to);
        assert_eq!(judge(Some("ad"), "d"), Ok(["d", "bc"].map(clients)));
        assert_eq!(judge(Some("ad"), "e"), Err(Violation::Recipient));
        assert_eq!(judge(None, "bd"), Ok(["d", ""].map(clients)));
    }
}
