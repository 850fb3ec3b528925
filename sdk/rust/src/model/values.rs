//! OpenMLS's storage, as plain data.

use std::{collections::HashMap, fmt};

use zeroize::Zeroize;

/// OpenMLS's key-value pairs. They are zeroized on drop.
#[derive(Default, Clone, PartialEq, Eq)]
pub struct Values(pub(crate) HashMap<Vec<u8>, Vec<u8>>);

impl Values {
    /// Inserts a key-value pair.
    pub fn insert(&mut self, key: Vec<u8>, value: Vec<u8>) {
        if let Some(mut old) = self.0.insert(key, value) {
            old.zeroize();
        }
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.get(key).map(Vec::as_slice)
    }

    /// Iterates over all key-value pairs in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(k, v)| (k.as_slice(), v.as_slice()))
    }

    /// Returns whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the writes and deletions that turn `old` into `self`.
    pub fn changes_since<'a>(&'a self, old: &'a Values) -> Changes<'a> {
        Changes {
            put: self.iter().filter(|(k, v)| old.get(k) != Some(v)).collect(),
            delete: old.iter().map(|(k, _)| k).filter(|k| self.get(k).is_none()).collect(),
        }
    }
}

impl Drop for Values {
    fn drop(&mut self) {
        self.0.values_mut().for_each(Zeroize::zeroize);
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Values({} keys)", self.0.len())
    }
}

/// The difference between two sets of values.
pub struct Changes<'a> {
    /// Keys that are new or have a changed value.
    pub put: Vec<(&'a [u8], &'a [u8])>,
    /// Keys that were deleted.
    pub delete: Vec<&'a [u8]>,
}
