//! The puncturable pseudorandom function (PPRF) that makes an epoch's init secrets forward secret.
//!
//! The function is a binary tree of depth 8 * Nh whose root is the epoch's `parent_init_secret`. Node secrets
//! are derived as in RFC 9420 section 9 (`ExpandWithLabel(node, "tree", "left" / "right", Nh)`). The input
//! bits select the path, most significant bit first (0 = left), and the output is
//! `DeriveSecret(leaf, "pprf")`. Puncturing keeps the copath and deletes the path, including the root.

mod encoding;
#[cfg(test)]
mod tests;

use openmls_traits::{
    crypto::OpenMlsCrypto,
    types::{CryptoError, HashType},
};
use ring::hmac;
use zeroize::ZeroizeOnDrop;

use super::{
    kdf::{Kdf, kdf_label},
    limits::MAX_PUNCTURES,
    secret::Secret,
};

/// An input could not be evaluated or punctured.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PprfError {
    /// The input was already punctured, so its output is permanently deleted.
    #[error("this input was already punctured: the commit was processed and its init secret was deleted")]
    Punctured,
    /// The input does not have KDF.Nh bytes.
    #[error("expected an input of {expected} bytes (KDF.Nh), got {got}")]
    InputLength {
        /// KDF.Nh, in bytes.
        expected: usize,
        /// The actual length, in bytes.
        got: usize,
    },
    /// The function has reached its limit of punctures.
    #[error("this state has reached its limit of {most} processed commits")]
    TooManyPunctures {
        /// [`MAX_PUNCTURES`].
        most: usize,
    },
    /// The key derivation failed.
    #[error("key derivation failed: {0}")]
    Crypto(#[from] CryptoError),
}

#[derive(Clone, PartialEq, Eq)]
enum Subtree {
    /// A leaf that was punctured.
    Punctured,
    /// A node whose secret is known, and with it everything below.
    Secret(Secret),
    /// A node that was on a punctured path: its secret is gone, its children go on by themselves.
    Inner(Box<[Subtree; 2]>),
}

/// A PPRF with zero or more punctures. Secrets are zeroized when they are deleted or dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Pprf {
    nh: usize,
    root: Subtree,
}

/// Every secret in it is a [`Secret`].
impl ZeroizeOnDrop for Pprf {}

impl std::fmt::Debug for Pprf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pprf {{ nh: {}, punctures: {} }}", self.nh, self.punctures())
    }
}

/// What stays of a function when an input is punctured: the siblings of the nodes on the input's path, from the known secret that covers it
/// down to the leaf.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Copath {
    /// Of that known secret.
    depth: usize,
    pub(crate) siblings: Vec<Secret>,
}

/// Every secret in it is a [`Secret`].
impl ZeroizeOnDrop for Copath {}

impl Pprf {
    /// Creates an unpunctured function. `root` must have KDF.Nh bytes, between 1 and 255.
    pub fn new(root: Secret) -> Self {
        assert!((1..=255).contains(&root.len()), "KDF.Nh is at most 64 in any MLS ciphersuite");
        Pprf { nh: root.len(), root: Subtree::Secret(root) }
    }

    /// KDF.Nh, the size of inputs, node secrets and outputs in bytes.
    pub fn nh(&self) -> usize {
        self.nh
    }

    /// Returns the number of punctured inputs.
    pub fn punctures(&self) -> usize {
        fn count(node: &Subtree) -> usize {
            match node {
                Subtree::Punctured => 1,
                Subtree::Secret(_) => 0,
                Subtree::Inner(children) => count(&children[0]) + count(&children[1]),
            }
        }
        count(&self.root)
    }

    /// Returns the output for `input` without puncturing it.
    pub fn evaluate<C: OpenMlsCrypto>(&self, kdf: &Kdf<'_, C>, input: &[u8]) -> Result<Secret, PprfError> {
        self.check_length(input)?;
        let (mut secret, depth) = self.deepest_secret(input)?;
        let tree = Tree::new(kdf.hash())?;
        for level in depth..8 * self.nh {
            secret = tree.children(&secret)(bit(input, level));
        }
        Ok(kdf.derive_secret(secret.as_slice(), "pprf")?)
    }

    /// The output for `input`, with what [`Pprf::puncture_along`] takes: one walk instead of two. Changes nothing.
    pub(crate) fn evaluate_to_puncture<C: OpenMlsCrypto>(
        &self,
        kdf: &Kdf<'_, C>,
        input: &[u8],
    ) -> Result<(Secret, Copath), PprfError> {
        self.check_length(input)?;
        let (leaf, copath) = self.walk(kdf, input)?;
        Ok((kdf.derive_secret(leaf.as_slice(), "pprf")?, copath))
    }

    /// The leaf of an input, and what is beside its path.
    fn walk<C: OpenMlsCrypto>(&self, kdf: &Kdf<'_, C>, input: &[u8]) -> Result<(Secret, Copath), PprfError> {
        let (mut secret, depth) = self.deepest_secret(input)?;
        let tree = Tree::new(kdf.hash())?;
        let mut siblings = Vec::with_capacity(8 * self.nh - depth);
        for level in depth..8 * self.nh {
            let child = tree.children(&secret);
            siblings.push(child(1 - bit(input, level)));
            secret = child(bit(input, level));
        }
        Ok((secret, Copath { depth, siblings }))
    }

    /// Deletes the secrets needed to evaluate `input`; other inputs are unaffected. On error, the function is
    /// unchanged.
    pub fn puncture<C: OpenMlsCrypto>(&mut self, kdf: &Kdf<'_, C>, input: &[u8]) -> Result<(), PprfError> {
        self.check_length(input)?;
        self.check_room(input)?;
        let (_, copath) = self.walk(kdf, input)?;
        self.puncture_along(input, copath)
    }

    /// Punctures with what is known beside the path of `input`: it was evaluated in this function, which may have been punctured elsewhere
    /// since.
    pub(crate) fn puncture_along(&mut self, input: &[u8], copath: Copath) -> Result<(), PprfError> {
        self.check_length(input)?;
        let depth = self.check_room(input)?;
        // What lies above was needed until another input was punctured, and is in the tree already.
        let above = depth.checked_sub(copath.depth).ok_or(CryptoError::CryptoLibraryError)?;
        let siblings = copath.siblings.into_iter().skip(above);
        let mut replacement = Subtree::Punctured;
        for (level, sibling) in (depth..8 * self.nh).zip(siblings).rev() {
            replacement = match bit(input, level) {
                0 => Subtree::Inner(Box::new([replacement, Subtree::Secret(sibling)])),
                _ => Subtree::Inner(Box::new([Subtree::Secret(sibling), replacement])),
            };
        }
        let mut slot = &mut self.root;
        for level in 0..depth {
            match slot {
                Subtree::Inner(children) => slot = &mut children[bit(input, level)],
                // `deepest_secret` went through inner nodes down to `depth`.
                Subtree::Punctured | Subtree::Secret(_) => return Err(PprfError::Punctured),
            }
        }
        *slot = replacement;
        Ok(())
    }

    /// The depth of the known secret that covers `input`, if one more puncture is possible there.
    fn check_room(&self, input: &[u8]) -> Result<usize, PprfError> {
        let (_, depth) = self.deepest_secret(input)?;
        match self.punctures() {
            punctures if punctures >= MAX_PUNCTURES => {
                Err(PprfError::TooManyPunctures { most: MAX_PUNCTURES })
            }
            _ => Ok(depth),
        }
    }

    /// Whether `input` was punctured. False for inputs of the wrong length.
    pub fn is_punctured(&self, input: &[u8]) -> bool {
        self.check_length(input).is_ok() && self.deepest_secret(input).is_err()
    }

    /// The known secret that covers `input`, and its depth.
    fn deepest_secret(&self, input: &[u8]) -> Result<(Secret, usize), PprfError> {
        let mut node = &self.root;
        let mut depth = 0;
        loop {
            match node {
                Subtree::Punctured => return Err(PprfError::Punctured),
                Subtree::Secret(secret) => return Ok((secret.clone(), depth)),
                Subtree::Inner(children) => node = &children[bit(input, depth)],
            }
            depth += 1;
        }
    }

    fn check_length(&self, input: &[u8]) -> Result<(), PprfError> {
        if input.len() == self.nh {
            Ok(())
        } else {
            Err(PprfError::InputLength { expected: self.nh, got: input.len() })
        }
    }
}

/// The bit that chooses the child at `level`: most significant bit of the first byte first.
fn bit(input: &[u8], level: usize) -> usize {
    usize::from(input[level / 8] >> (7 - level % 8) & 1)
}

/// Derives nodes from their parents. A walk takes hundreds of them, which is most of what DeMLS costs beyond MLS. So they are not asked of
/// the crypto provider one by one: siblings share the half of HMAC's work that depends on the key alone, and ring hashes faster than the
/// usual provider where the processor has no instructions for it.
struct Tree {
    hmac: hmac::Algorithm,
    /// What HKDF-Expand authenticates for its first block, which is all of a child: the `KDFLabel` of a side, and the counter.
    sides: [Vec<u8>; 2],
}

impl Tree {
    fn new(hash: HashType) -> Result<Self, CryptoError> {
        let hmac = match hash {
            HashType::Sha2_256 => hmac::HMAC_SHA256,
            HashType::Sha2_384 => hmac::HMAC_SHA384,
            HashType::Sha2_512 => hmac::HMAC_SHA512,
        };
        let side = |side| kdf_label("tree", side, hash.size()).map(|label| [&label[..], &[1]].concat());
        Ok(Tree { hmac, sides: [side(b"left")?, side(b"right")?] })
    }

    /// The children of a node, by their bits.
    fn children(&self, node: &Secret) -> impl Fn(usize) -> Secret + use<'_> {
        let key = hmac::Key::new(self.hmac, node.as_slice());
        move |bit| Secret::from_slice(hmac::sign(&key, &self.sides[bit]).as_ref())
    }
}
