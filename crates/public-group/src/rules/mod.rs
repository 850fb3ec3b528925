//! The validation rules of RFC 9420 that need no secret.

mod extensions;
mod keys;
mod leaves;
mod proposals;
mod public_keys;

pub(crate) use extensions::{Place, Requirements, check_extensions};
pub(crate) use keys::{KeyIndex, NewKeys, check_distinct_keys};
pub use leaves::verify_key_package;
pub(crate) use leaves::{CredentialTypes, check_key_package, check_leaf, verify_leaf};
pub(crate) use proposals::{check_committable, check_proposal, check_proposal_list};
pub(crate) use public_keys::check_new_keys;
