//! Adding, moving, restoring and giving up cells.

pub(crate) mod change;
pub(crate) mod moves;
pub(crate) mod origin;
pub(crate) mod restored;
mod silence;
