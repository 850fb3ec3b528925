//! Removes and restores the ratchet tree of a GroupInfo (RFC 9420 section 12.4.3), and reads its roles.
//!
//! The committer signs the full GroupInfo and then empties its `ratchet_tree` extension. Any party that
//! tracks the group's public state can restore the tree and so recover the signed bytes. The tree then needs
//! to be sent only to joiners.

use std::ops::Range;

use tls_codec::vlen::{read_length, write_length};

use crate::roles::{self, Roles};

/// How an MLSMessage with a GroupInfo begins.
const HEADER: [u8; 4] = [0, 1, 0, 4];
const RATCHET_TREE: [u8; 2] = [0, 2];

/// Returns the content of the `ratchet_tree` extension (empty if the tree was omitted), or the tree that
/// follows a GroupInfo without that extension. Returns `None` if `message` is not an MLSMessage with a
/// GroupInfo, or has neither.
pub fn tree(message: &[u8]) -> Option<&[u8]> {
    match find(message) {
        Some(found) => Some(&message[found.tree.content]),
        None => split(message).1,
    }
}

/// Splits the input into the MLSMessage and, if its GroupInfo was signed without a tree, the ratchet tree
/// that follows it (RFC 9420 section 12.4.3.3).
pub fn split(message: &[u8]) -> (&[u8], Option<&[u8]>) {
    let start_of_tree = || {
        let confirmation_tag = Vector::at(message, extensions(message)?.content.end)?;
        let signature = Vector::at(message, confirmation_tag.content.end + size_of::<u32>())?;
        let tree = Vector::at(message, signature.content.end)?;
        let is_apart =
            tree.content.end == message.len() && !tree.content.is_empty() && find(message).is_none();
        is_apart.then_some(tree.start)
    };
    start_of_tree().map_or((message, None), |at| (&message[..at], Some(&message[at..])))
}

/// Returns the encoded GroupContext and the confirmation tag, which together identify the state that a
/// GroupInfo describes. Returns `None` if `message` is not an MLSMessage with a GroupInfo.
pub fn state(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let extensions = extensions(message)?;
    let confirmation_tag = Vector::at(message, extensions.content.end)?;
    Some((&message[HEADER.len()..extensions.start], &message[confirmation_tag.content]))
}

/// Whether the tree was left out.
pub fn lacks_tree(message: &[u8]) -> bool {
    tree(message).is_some_and(<[u8]>::is_empty)
}

/// Returns the GroupInfo with its tree omitted, or `None` if it has no `ratchet_tree` extension.
pub fn without_tree(message: &[u8]) -> Option<Vec<u8>> {
    with_tree(message, &[])
}

/// Returns the GroupInfo with `tree` in its `ratchet_tree` extension, or `None` if it has no such extension.
pub fn with_tree(message: &[u8], tree: &[u8]) -> Option<Vec<u8>> {
    let Found { extensions, tree: old } = find(message)?;
    let (before, after) = (extensions.content.start..old.start, old.content.end..extensions.content.end);
    let mut tree_length = Vec::new();
    write_length(&mut tree_length, tree.len()).ok()?;
    let mut changed = Vec::with_capacity(message.len() - old.content.len() + tree.len() + 6);
    changed.extend_from_slice(&message[..extensions.start]);
    write_length(&mut changed, before.len() + tree_length.len() + tree.len() + after.len()).ok()?;
    for part in [&message[before], &tree_length, tree, &message[after.start..]] {
        changed.extend_from_slice(part);
    }
    Some(changed)
}

/// Encodes an MLSMessage with a GroupInfo. `sign` gets the SignContent (RFC 9420 section 5.1.2) and returns
/// its signature. Returns `None` if that fails, or if a part is too long.
pub fn encode(
    (context, confirmation_tag): (&[u8], &[u8]),
    extensions: &[(u16, &[u8])],
    signer: u32,
    sign: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let mut list = Vec::new();
    for (kind, data) in extensions {
        list.extend(kind.to_be_bytes());
        put_vector(&mut list, data)?;
    }
    let mut message = [&HEADER[..], context].concat();
    put_vector(&mut message, &list)?;
    put_vector(&mut message, confirmation_tag)?;
    message.extend(signer.to_be_bytes());
    let mut content = Vec::new();
    put_vector(&mut content, b"MLS 1.0 GroupInfoTBS")?;
    put_vector(&mut content, &message[HEADER.len()..])?;
    put_vector(&mut message, &sign(&content)?)?;
    Some(message)
}

/// Encodes a public [`state`] and its ratchet tree as a GroupInfo with an empty signature.
pub fn unsigned(state: (&[u8], &[u8]), tree: &[u8]) -> Option<Vec<u8>> {
    encode(state, &[(u16::from_be_bytes(RATCHET_TREE), tree)], 0, |_| Some(Vec::new()))
}

fn put_vector(out: &mut Vec<u8>, content: &[u8]) -> Option<()> {
    write_length(out, content.len()).ok()?;
    out.extend_from_slice(content);
    Some(())
}

/// Returns the roles in the GroupContext, or `None` if it has none or `message` is not an MLSMessage with a
/// GroupInfo.
pub fn roles(message: &[u8]) -> Option<Roles> {
    let found = extension(message, &context_extensions(message)?, roles::EXTENSION.to_be_bytes())?;
    Some(Roles::read(&message[found.content]))
}

/// Where a variable-length vector lies in a message.
struct Vector {
    /// Of its length.
    start: usize,
    content: Range<usize>,
}

impl Vector {
    fn at(bytes: &[u8], start: usize) -> Option<Self> {
        let mut rest = bytes.get(start..)?;
        // RFC 9420 section 2.1.2 has no length of eight bytes.
        rest.first().filter(|first| **first < 0xc0)?;
        let (length, header) = read_length(&mut rest).ok()?;
        (length <= rest.len()).then(|| Self { start, content: start + header..start + header + length })
    }
}

struct Found {
    extensions: Vector,
    tree: Vector,
}

fn context_extensions(message: &[u8]) -> Option<Vector> {
    message.strip_prefix(&HEADER)?;
    let end_of = |start| Vector::at(message, start).map(|vector| vector.content.end);
    // The GroupContext: version and cipher suite, group id, epoch, tree hash, transcript hash, extensions.
    let epoch = end_of(HEADER.len() + 4)?;
    Vector::at(message, end_of(end_of(epoch + 8)?)?)
}

fn extensions(message: &[u8]) -> Option<Vector> {
    Vector::at(message, context_extensions(message)?.content.end)
}

/// The data of the first extension of this type in a list.
fn extension(message: &[u8], list: &Vector, kind: [u8; 2]) -> Option<Vector> {
    let (within, mut at) = (&message[..list.content.end], list.content.start);
    loop {
        let data = Vector::at(within, at + 2)?;
        if within[at..data.start] == kind {
            return Some(data);
        }
        at = data.content.end;
    }
}

fn find(message: &[u8]) -> Option<Found> {
    let extensions = extensions(message)?;
    Some(Found { tree: extension(message, &extensions, RATCHET_TREE)?, extensions })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector(content: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_length(&mut bytes, content.len()).unwrap();
        [&bytes, content].concat()
    }

    fn group_info(extensions: &[(u16, &[u8])]) -> Vec<u8> {
        let context =
            [&[0, 1, 0, 1][..], &vector(b"g"), &[2; 8], &vector(&[3; 32]), &vector(&[4; 32]), &vector(&[])];
        let extensions: Vec<u8> = extensions
            .iter()
            .flat_map(|(kind, data)| [&kind.to_be_bytes()[..], &vector(data)].concat())
            .collect();
        [
            &HEADER[..],
            &context.concat(),
            &vector(&extensions),
            &vector(b"tag"),
            &[0; 4],
            &vector(b"signature"),
        ]
        .concat()
    }

    #[test]
    fn a_tree_of_any_length_is_put_back_where_it_was() {
        for length in [1, 50, 63, 64, 16_383, 16_384, 100_000] {
            let nodes = vec![7; length];
            let whole = group_info(&[(4, b"before"), (2, &nodes), (9, b"after")]);
            let lean = without_tree(&whole).unwrap();
            assert_eq!(lean, group_info(&[(4, b"before"), (2, b""), (9, b"after")]));
            assert!(lacks_tree(&lean) && !lacks_tree(&whole));
            assert_eq!(tree(&whole), Some(&nodes[..]));
            assert_eq!(with_tree(&lean, &nodes), Some(whole));
        }
    }

    #[test]
    fn the_state_of_a_group_info_does_not_depend_on_its_extensions() {
        let (whole, bare) = (group_info(&[(2, b"tree")]), group_info(&[]));
        let (context, tag) = state(&whole).unwrap();
        assert_eq!((context.len(), tag), (4 + 2 + 8 + 33 + 33 + 1, &b"tag"[..]));
        assert_eq!(state(&bare), Some((context, tag)));
        assert_eq!(state(&bare[..HEADER.len() + context.len() + 2]), None);
    }

    #[test]
    fn a_tree_may_follow_only_a_group_info_that_has_no_place_for_one() {
        let (bare, nodes) = (group_info(&[(4, b"another")]), vector(b"nodes"));
        let both = [&bare[..], &nodes].concat();
        assert_eq!((split(&both), tree(&both)), ((&bare[..], Some(&nodes[..])), Some(&nodes[..])));
        assert_eq!(without_tree(&both), None);
        let with = |extension: &[u8]| [&group_info(&[(2, extension)])[..], &nodes].concat();
        for other in [with(b"tree"), with(b""), [&both[..], &[0]].concat(), [&bare[..], &[0]].concat(), bare]
        {
            assert_eq!(split(&other), (&other[..], None));
        }
    }

    #[test]
    fn no_tree_is_found_without_the_extension_or_in_broken_bytes() {
        assert_eq!(without_tree(&group_info(&[(4, b"another")])), None);
        let whole = group_info(&[(2, b"tree")]);
        let end = find(&whole).unwrap().extensions.content.end;
        assert!((0..end).all(|length| tree(&whole[..length]).is_none()));
        for (at, byte) in (0..whole.len()).flat_map(|at| [0, 0x40, 0x80, 0xff].map(|byte| (at, byte))) {
            let mut broken = whole.clone();
            broken[at] = byte;
            assert!(without_tree(&broken).is_none_or(|lean| lacks_tree(&lean)));
        }
    }
}
