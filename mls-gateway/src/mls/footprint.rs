//! Counts the parts of an MLSMessage (RFC 9420) before mls-rs decodes it.
//!
//! A blank node is one byte on the wire and several hundred in memory; a Remove proposal and an empty extension are much the same. So a
//! message may have a fixed number of such parts, and more only in proportion to its length.

use mls_rs::group::Node;

/// Tree nodes and proposals that a message may have however short it is. A group of 8192 may shrink to its outermost two members.
const LARGE_PARTS_FREE: usize = 16 * 1024;
/// Each further one needs so many bytes of the message. The shortest real leaf has 160, for itself and one parent.
const BYTES_PER_LARGE_PART: usize = 64;
/// Extensions, external senders, path nodes, ciphertexts and a Welcome's secrets that a message may have however short it is.
const SMALL_PARTS_FREE: usize = 4096;
/// Each further one needs so many bytes of the message.
const BYTES_PER_SMALL_PART: usize = 16;
/// Extensions in one list. mls-rs compares each with all before it.
const EXTENSIONS_MAX: usize = 256;
/// The certificates of one X.509 credential, in bytes.
const CERTIFICATES_BYTES_MAX: usize = 128 * 1024;
/// Memory that verifying the parent hashes of a tree may take for its unmerged leaves, in bytes: this much, and a multiple of the message's
/// length. Groups of thousands with many fresh members come near it.
const REHASH_BYTES_FREE: usize = 8 * 1024 * 1024;
const REHASH_BYTES_PER_BYTE: usize = 64;

/// What mls-rs keeps, in bytes: of any group, for each place in the tree (the node and its hash), for each leaf in its indexes, and for each
/// part. The test `memory` holds these against the allocator.
const STATE_BYTES: usize = 8 * 1024;
const PLACE_BYTES: usize = size_of::<Option<Node>>() + size_of::<Vec<u8>>() + 64;
const LEAF_BYTES: usize = 512;
const PROPOSAL_BYTES: usize = 512;
const SMALL_PART_BYTES: usize = 128;

/// Extension types (RFC 9420 section 17.3) whose content mls-rs decodes into lists.
const RATCHET_TREE: u16 = 2;
const EXTERNAL_SENDERS: u16 = 5;
const X509: u16 = 2;

/// Why a message is not decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unfit {
    #[error("it ends too early")]
    Truncated,
    #[error("{0}")]
    Malformed(&'static str),
    #[error("more than {limit} {parts}")]
    TooMany { parts: &'static str, limit: usize },
}

/// The TLS presentation language (RFC 9420 section 2.1), read in place.
#[derive(Clone, Copy)]
pub(super) struct Reader<'b>(pub(super) &'b [u8]);

impl<'b> Reader<'b> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&mut self, length: usize) -> Result<&'b [u8], Unfit> {
        self.0.split_off(..length).ok_or(Unfit::Truncated)
    }

    fn number(&mut self, length: usize) -> Result<u64, Unfit> {
        Ok(self.bytes(length)?.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
    }

    pub(super) fn u8(&mut self) -> Result<u8, Unfit> {
        Ok(self.bytes(1)?[0])
    }

    pub(super) fn u16(&mut self) -> Result<u16, Unfit> {
        Ok(self.number(2)? as u16)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Unfit> {
        self.number(8)
    }

    /// The content of a vector of variable length.
    pub(super) fn vector(&mut self) -> Result<Reader<'b>, Unfit> {
        let first = self.u8()?;
        let (more, least) = match first >> 6 {
            0 => (0, 0),
            1 => (1, 1 << 6),
            2 => (3, 1 << 14),
            _ => return Err(Unfit::Malformed("a length of more than four bytes")),
        };
        let length = (u64::from(first & 0x3f) << (8 * more)) | self.number(more)?;
        if length < least {
            return Err(Unfit::Malformed("a length that is not in its shortest form"));
        }
        self.bytes(length as usize).map(Reader)
    }

    /// Passes over so many vectors.
    pub(super) fn skip(&mut self, vectors: usize) -> Result<(), Unfit> {
        (0..vectors).try_for_each(|_| self.vector().map(drop))
    }
}

/// The parts of one message.
#[derive(Debug, Default)]
pub(super) struct Footprint {
    bytes: usize,
    nodes: usize,
    leaves: usize,
    proposals: usize,
    small_parts: usize,
    /// Parents whose unmerged leaves are not those that their ancestors have below them.
    rehashed_parents: usize,
}

/// Memory that a public state holds whose tree has so many nodes (blank ones included) and members, and so many bytes on the wire together
/// with its GroupContext. In bytes; not less than what is allocated.
pub fn state_bytes(nodes: usize, members: usize, wire_bytes: usize) -> usize {
    STATE_BYTES + nodes.next_power_of_two() * PLACE_BYTES + members * LEAF_BYTES + 2 * wire_bytes
}

impl Footprint {
    /// Nothing is counted yet of a message of this length.
    pub(super) fn new(bytes: usize) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Counts the parts of the MLSMessage that `message` begins with. What follows its last list is left to the decoder.
    pub(super) fn of(message: &[u8]) -> Result<Self, Unfit> {
        let (mut counted, rest) = (Self::new(message.len()), &mut Reader(message));
        let _version = rest.u16()?;
        match rest.u16()? {
            1 => counted.public_message(rest)?,
            3 => counted.welcome(rest)?,
            4 => {
                counted.group_info(rest)?;
                if let Some(tree) = group_log::group_info::split(message).1 {
                    counted.tree(Reader(tree).vector()?)?;
                }
            }
            5 => counted.key_package(rest)?,
            _ => {}
        }
        Ok(counted)
    }

    /// Memory that the decoded message holds, or the public state that is built from it, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let parts = self.proposals * PROPOSAL_BYTES + self.small_parts * SMALL_PART_BYTES;
        match self.nodes {
            0 => parts + 2 * self.bytes,
            nodes => parts + state_bytes(nodes, self.leaves, self.bytes),
        }
    }

    /// For each such parent mls-rs makes a table of hashes as wide as the whole tree.
    pub(super) fn rehash_bytes(&self) -> usize {
        self.rehashed_parents * self.rehash_table_bytes()
    }

    fn rehash_table_bytes(&self) -> usize {
        self.nodes.next_power_of_two() * size_of::<Vec<u8>>()
    }

    fn check_large_parts(&self, parts: &'static str) -> Result<(), Unfit> {
        at_most(self.nodes + self.proposals, LARGE_PARTS_FREE + self.bytes / BYTES_PER_LARGE_PART, parts)
    }

    /// A vector of small parts, each of which `part` reads.
    fn list<'b>(
        &mut self,
        rest: &mut Reader<'b>,
        mut part: impl FnMut(&mut Self, &mut Reader<'b>) -> Result<(), Unfit>,
    ) -> Result<(), Unfit> {
        let mut list = rest.vector()?;
        while !list.is_empty() {
            self.small_parts += 1;
            let limit = SMALL_PARTS_FREE + self.bytes / BYTES_PER_SMALL_PART;
            at_most(
                self.small_parts,
                limit,
                "extensions, senders and ciphertexts in a message of this length",
            )?;
            part(self, &mut list)?;
        }
        Ok(())
    }

    fn public_message(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        let (_group_id, _epoch) = (rest.vector()?, rest.u64()?);
        if matches!(rest.u8()?, 1 | 2) {
            let _sender_index = rest.bytes(4)?;
        }
        let _authenticated_data = rest.vector()?;
        let unknown = Unfit::Malformed("a proposal of an unknown type");
        match rest.u8()? {
            2 => self.proposal(rest)?.then_some(()).ok_or(unknown),
            3 => {
                self.proposals(rest.vector()?)?.then_some(()).ok_or(unknown)?;
                self.path(rest)
            }
            _ => Ok(()),
        }
    }

    /// The proposals and references of a commit. False at the first of a type that RFC 9420 does not have: its end is not known.
    pub(super) fn proposals(&mut self, mut list: Reader<'_>) -> Result<bool, Unfit> {
        while !list.is_empty() {
            if list.u8()? == 1 {
                if !self.proposal(&mut list)? {
                    return Ok(false);
                }
            } else {
                self.count_proposal()?;
                let _reference = list.vector()?;
            }
        }
        Ok(true)
    }

    fn count_proposal(&mut self) -> Result<(), Unfit> {
        self.proposals += 1;
        self.check_large_parts("proposals in a commit of this length")
    }

    /// RFC 9420 section 12.1. False if it is of another type.
    fn proposal(&mut self, rest: &mut Reader<'_>) -> Result<bool, Unfit> {
        self.count_proposal()?;
        match rest.u16()? {
            1 => self.key_package(rest)?,
            2 => self.leaf(rest)?,
            3 => _ = rest.bytes(4)?,
            4 => {
                match rest.u8()? {
                    1 => rest.skip(1)?,
                    2 => _ = (rest.u8()?, rest.vector()?, rest.u64()?),
                    _ => return Err(Unfit::Malformed("a PSK of an unknown type")),
                }
                let _nonce = rest.vector()?;
            }
            5 => {
                let (_group_id, _version_and_suite) = (rest.vector()?, rest.bytes(4)?);
                self.context_extensions(rest)?;
            }
            6 => rest.skip(1)?,
            7 => self.context_extensions(rest)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// `optional<UpdatePath>`.
    pub(super) fn path(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        if rest.u8()? == 0 {
            return Ok(());
        }
        self.leaf(rest)?;
        self.list(rest, |counted, node| {
            let _encryption_key = node.vector()?;
            counted.list(node, |_, ciphertext| ciphertext.skip(2))
        })
    }

    fn welcome(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        let _cipher_suite = rest.u16()?;
        self.list(rest, |_, secrets| secrets.skip(3))
    }

    fn key_package(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        let (_version_and_suite, _init_key) = (rest.bytes(4)?, rest.vector()?);
        self.leaf(rest)?;
        self.extensions(rest, |_, _, _| Ok(()))?;
        rest.skip(1)
    }

    fn group_info(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        let (_version_and_suite, _group_id, _epoch) = (rest.bytes(4)?, rest.vector()?, rest.u64()?);
        rest.skip(2)?;
        self.context_extensions(rest)?;
        self.extensions(rest, |counted, kind, mut data| match kind {
            RATCHET_TREE if !data.0.is_empty() => counted.tree(data.vector()?),
            _ => Ok(()),
        })
    }

    fn leaf(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        rest.skip(2)?;
        if let (X509, certificates) = (rest.u16()?, rest.vector()?) {
            at_most(certificates.0.len(), CERTIFICATES_BYTES_MAX, "bytes of certificates in a credential")?;
        }
        // Capabilities: lists of numbers, no larger in memory.
        rest.skip(5)?;
        match rest.u8()? {
            1 => _ = rest.bytes(16)?,
            2 => {}
            3 => rest.skip(1)?,
            _ => return Err(Unfit::Malformed("a leaf of an unknown source")),
        }
        self.extensions(rest, |_, _, _| Ok(()))?;
        rest.skip(1)
    }

    fn extensions<'b>(
        &mut self,
        rest: &mut Reader<'b>,
        mut content: impl FnMut(&mut Self, u16, Reader<'b>) -> Result<(), Unfit>,
    ) -> Result<(), Unfit> {
        let mut count = 0;
        self.list(rest, |counted, extension| {
            count += 1;
            at_most(count, EXTENSIONS_MAX, "extensions in one list")?;
            content(counted, extension.u16()?, extension.vector()?)
        })
    }

    fn context_extensions(&mut self, rest: &mut Reader<'_>) -> Result<(), Unfit> {
        self.extensions(rest, |counted, kind, mut data| {
            if kind != EXTERNAL_SENDERS {
                return Ok(());
            }
            let senders = counted.list(&mut data, |_, sender| {
                let (_signature_key, _credential_type) = (sender.vector()?, sender.u16()?);
                sender.skip(1)
            });
            // Whether the content of an extension is well-formed is for validation to say, which stops where this did.
            senders.or_else(|unfit| if matches!(unfit, Unfit::TooMany { .. }) { Err(unfit) } else { Ok(()) })
        })
    }

    /// RFC 9420 section 12.4.3.3.
    fn tree(&mut self, mut nodes: Reader<'_>) -> Result<(), Unfit> {
        // By index. Only parents that are not blank are kept, which have bytes of their own.
        let mut parents = Vec::new();
        while !nodes.is_empty() {
            let index = self.nodes;
            self.nodes += 1;
            self.check_large_parts("nodes, blank ones included, in a ratchet tree of this length")?;
            if nodes.u8()? == 0 {
                continue;
            }
            match nodes.u8()? {
                1 => {
                    self.leaves += 1;
                    self.leaf(&mut nodes)?;
                }
                2 => {
                    nodes.skip(2)?;
                    let unmerged = nodes.vector()?.0.as_chunks().0;
                    at_most(
                        unmerged.len(),
                        1 << index.trailing_ones(),
                        "unmerged leaves of a parent at this level",
                    )?;
                    parents.push((index, unmerged));
                }
                _ => return Err(Unfit::Malformed("a node of an unknown type")),
            }
        }
        self.rehashed_parents += rehashed(&parents, self.nodes.next_power_of_two().ilog2(), 0, Some(&[]));
        let limit = (REHASH_BYTES_FREE + REHASH_BYTES_PER_BYTE * self.bytes) / self.rehash_table_bytes();
        at_most(
            self.rehashed_parents,
            limit,
            "parents with unmerged leaves of their own in a ratchet tree of this size",
        )
    }
}

/// Leaf indices as they are on the wire, where they sort as the numbers do.
type Unmerged<'b> = &'b [[u8; 4]];

/// How many `parents` of the subtree of 2^`height` - 1 nodes from `first` on have other unmerged leaves than `inherited`, those of the
/// nearest ancestor that is not blank (nothing if they are out of order), has below them.
fn rehashed<'b>(
    parents: &[(usize, Unmerged<'b>)],
    height: u32,
    first: usize,
    mut inherited: Option<Unmerged<'b>>,
) -> usize {
    if parents.is_empty() || height == 0 {
        return 0;
    }
    let root = first + (1 << (height - 1)) - 1;
    let (left, mut right) = parents.split_at(parents.partition_point(|(index, _)| *index < root));
    let mut count = 0;
    if let [(index, own), others @ ..] = right
        && *index == root
    {
        let before = |all: Unmerged<'_>, node: usize| {
            all.partition_point(|leaf| (u32::from_be_bytes(*leaf) as usize) < node / 2)
        };
        let below = inherited.map(|all| &all[before(all, first)..before(all, first + (1 << height))]);
        count = usize::from(below != Some(*own));
        (inherited, right) = (own.is_sorted().then_some(*own), others);
    }
    count + rehashed(left, height - 1, first, inherited) + rehashed(right, height - 1, root + 1, inherited)
}

fn at_most(got: usize, limit: usize, parts: &'static str) -> Result<(), Unfit> {
    if got > limit { Err(Unfit::TooMany { parts, limit }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_is_rehashed_only_if_its_unmerged_leaves_differ_from_those_that_its_ancestor_has_below_it() {
        let leaves = |indices: &[u32]| indices.iter().map(|index| index.to_be_bytes()).collect::<Vec<_>>();
        // Eight leaves; the root is node 7, and 3 is blank.
        let count = |of_1: &[u32], of_7: &[u32], of_11: &[u32]| {
            let (of_1, of_7, of_11) = (leaves(of_1), leaves(of_7), leaves(of_11));
            rehashed(&[(1, &of_1), (7, &of_7), (11, &of_11)], 4, 0, Some(&[]))
        };
        assert_eq!(count(&[], &[], &[]), 0);
        assert_eq!(count(&[1], &[1, 2, 4, 7], &[4, 7]), 1, "the root alone");
        assert_eq!(count(&[1], &[], &[4, 7]), 2);
        assert_eq!(count(&[], &[1], &[]), 2);
        assert_eq!(count(&[1], &[4, 1], &[4]), 3, "nothing is inherited from a list that is out of order");
    }

    #[test]
    fn a_length_is_read_in_its_shortest_form_only() {
        let read =
            |prefix: &[u8]| Reader(&[prefix, &[0; 20_000]].concat()).vector().map(|content| content.0.len());
        assert_eq!((read(&[63]), read(&[0x40, 64]), read(&[0x80, 0, 0x40, 0])), (Ok(63), Ok(64), Ok(16_384)));
        for wrong in [&[0x40, 63][..], &[0x80, 0, 0x3f, 0xff], &[0xc0], &[0xbf, 0xff, 0xff, 0xff]] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
