//! What the gateway does with entries and heads beside passing them on.

use bytes::Bytes;
use concordat_proto::{
    convert::{chain_hash, state_id},
    log::v1::{Entry, Head, Policy, content::Content},
};
use group_log::ChainVerifier;

/// What an entry carries, if it carries anything.
pub(crate) fn content(entry: &Entry) -> Option<&Content> {
    entry.content.as_ref().and_then(|c| c.content.as_ref())
}

/// The GroupInfo that came with an entry, if one did. Beside a lean commit it may lack its ratchet tree.
pub(crate) fn group_info(entry: &Entry) -> Option<&Bytes> {
    if let Some(attachments) = &entry.attachments {
        return Some(&attachments.group_info);
    }
    match content(entry)? {
        Content::Create(create) => Some(&create.group_info),
        Content::Commit(commit) => Some(&commit.group_info).filter(|info| !info.is_empty()),
        _ => None,
    }
}

/// The entry is one after which others may be members.
pub(crate) fn changes_members(entry: &Entry) -> bool {
    matches!(
        content(entry),
        Some(Content::Commit(_) | Content::Voided(_) | Content::Side(_) | Content::Late(_))
    )
}

/// Checks the next entry of a log that a quorum orders.
pub(crate) fn verify(verifier: &mut ChainVerifier, entry: &Entry) -> Result<(), String> {
    // The bytes are shared, so this copies only what is small.
    let Some(Content::Voided(voided)) = content(entry) else {
        let entry = group_log::Entry::try_from(entry.clone()).map_err(|error| error.to_string())?;
        return verifier.push(&entry).map_err(|error| error.to_string());
    };
    let of_wire = || {
        let chain = chain_hash("entry.chain_hash", &entry.chain_hash)?;
        Ok((chain, state_id("entry.state_id", &entry.state_id)?, voided.clone().try_into()?))
    };
    let (chain, state, voided) =
        of_wire().map_err(|error: concordat_proto::convert::WireError| error.to_string())?;
    verifier.push_voided(entry.seq, chain, entry.epoch, state, &voided).map_err(|error| error.to_string())
}

/// The head after one more entry. Heads of followed groups are kept up to date with it.
pub(crate) fn advance_head(head: &mut Head, entry: &Entry) {
    head.seq = entry.seq;
    head.chain_hash = entry.chain_hash.clone();
    match content(entry) {
        Some(Content::Create(create)) => {
            head.kind = create.kind;
            head.policy = create.policy.clone();
            head.epoch = entry.epoch;
            head.state_id = entry.state_id.clone();
        }
        Some(Content::Commit(_)) => {
            head.epoch = entry.epoch.saturating_add(1);
            head.state_id = entry.state_id.clone();
            // When a turn began is not in the log that clients see: only the nodes know.
            head.turn = None;
            head.closed |= entry.ends_group;
        }
        Some(Content::PolicyChange(change)) => {
            head.policy = change.policy.as_ref().map(|policy| Policy { turns: None, ..*policy });
            head.turn = None;
        }
        Some(Content::Close(_)) => head.closed = true,
        Some(Content::Voided(_)) => {
            head.epoch = entry.epoch;
            head.state_id = entry.state_id.clone();
            head.void_seq = entry.seq;
            head.closed = false;
        }
        Some(
            Content::Proposal(_)
            | Content::Application(_)
            | Content::Side(_)
            | Content::Late(_)
            | Content::Stable(_),
        )
        | None => {}
    }
}

/// What an entry's payload counts for in a bounded memory, in bytes.
pub(crate) fn payload_bytes(entry: &Entry) -> usize {
    const RECIPIENT: usize = 64;
    match content(entry) {
        Some(Content::Create(c)) => c.group_info.len(),
        Some(Content::Proposal(p)) => p.message.len(),
        Some(Content::Commit(c)) => {
            let refs: usize =
                c.recipients.iter().map(|r| RECIPIENT + r.client_id.len() + r.key_package_ref.len()).sum();
            c.message.len() + c.welcome.len() + group_info(entry).map_or(0, Bytes::len) + refs
        }
        Some(Content::Application(a)) => a.message.len(),
        Some(Content::Side(m)) => m.ids.len() * 36,
        Some(Content::Late(m)) => m.ids.len() * 36,
        Some(Content::Voided(v)) => v.reported_by.iter().map(|member| RECIPIENT + member.len()).sum(),
        Some(Content::PolicyChange(_) | Content::Close(_) | Content::Stable(_)) | None => 0,
    }
}
