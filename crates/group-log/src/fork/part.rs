//! Splits a gateway's backlog into reports, preserving its order.

use crate::{
    fork::{
        state::{BranchEntry, Recorded},
        view::ForkView,
    },
    limits::{MAX_REPORT_BYTES, MAX_REPORT_ENTRIES},
};

/// The entries of one report. Add them in arrival order, and send the next report only after this one is
/// answered. The log then records each sender's messages in the order sent, and a reply after the message
/// that it answers.
#[derive(Clone, Debug)]
pub struct ReportPart {
    entries: Vec<BranchEntry>,
    bytes: usize,
    max_bytes: usize,
    has_message_off_the_log: bool,
}

impl ReportPart {
    /// An empty part that takes up to `max_bytes` by [`BranchEntry::size`], or a single larger entry.
    pub fn new(max_bytes: usize) -> Self {
        let max_bytes = max_bytes.min(MAX_REPORT_BYTES);
        Self { entries: Vec::new(), bytes: 0, max_bytes, has_message_off_the_log: false }
    }

    /// Adds the next entry. Returns `false` if the entry has to begin the next part.
    pub fn push<V: ForkView>(&mut self, view: &V, entry: &BranchEntry) -> Result<bool, V::Error> {
        let is_full = self.entries.len() >= MAX_REPORT_ENTRIES || self.bytes + entry.size() > self.max_bytes;
        if is_full && !self.entries.is_empty() {
            return Ok(false);
        }
        if !entry.is_commit() {
            let is_canonical =
                matches!(view.recorded(&entry.parent.into())?, Some(Recorded::Canonical { .. }));
            // The cluster appends the canonical messages of a report before its `Side` mark, so this one would overtake.
            if is_canonical && self.has_message_off_the_log {
                return Ok(false);
            }
            self.has_message_off_the_log |= !is_canonical;
        }
        self.bytes += entry.size();
        self.entries.push(entry.clone());
        Ok(true)
    }

    /// The sum of [`BranchEntry::size`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The entries, in order.
    pub fn into_entries(self) -> Vec<BranchEntry> {
        self.entries
    }
}
