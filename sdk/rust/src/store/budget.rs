//! The size of one step of work on the whole history.
//!
//! A step is one transaction that also stores where the next one begins. It is measured in bytes and not in time, so the same work always
//! has the same steps.

/// What a row costs apart from its content.
const ROW_BYTES: usize = 256;

/// What is left of a step. Work that returns before its budget is spent is complete.
pub(super) struct Budget(usize);

impl Budget {
    /// About 100 short messages. Erasing one rewrites a page of the search index for each of its words.
    pub(super) const ERASE: Budget = Budget(32 << 10);
    /// About 400 short messages.
    pub(super) const IMPORT: Budget = Budget(128 << 10);
    /// About 1200 short messages. No call waits for a step, because the client is not open yet.
    pub(super) const MIGRATE: Budget = Budget(512 << 10);
    /// About 10 000 short messages. Each step rewrites most pages of the indexes by id.
    #[cfg(unix)]
    pub(super) const CONVERT: Budget = Budget(4 << 20);
    /// For work that has a bound of its own.
    pub(super) const UNLIMITED: Budget = Budget(usize::MAX);

    pub(super) fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// So many rows spend the budget, however small they are.
    pub(super) fn max_rows(&self) -> i64 {
        self.0.div_ceil(ROW_BYTES) as i64
    }

    /// Pays for a row with so many bytes, unless the budget is spent. The last row may overdraw it, so every step makes progress.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let had_any = !self.is_spent();
        self.0 = self.0.saturating_sub(bytes.saturating_add(ROW_BYTES));
        had_any
    }

    /// Runs a query that returns keys with their rows' sizes, and pays for as many as it can. Returns those keys.
    pub(super) fn take_rows<K: rusqlite::types::FromSql>(
        &mut self,
        db: &rusqlite::Connection,
        query: &str,
        params: impl rusqlite::Params,
    ) -> rusqlite::Result<Vec<K>> {
        let (mut query, mut keys) = (db.prepare_cached(query)?, Vec::new());
        let mut rows = query.query(params)?;
        while !self.is_spent()
            && let Some(row) = rows.next()?
        {
            self.take(row.get::<_, u32>(1)? as usize);
            keys.push(row.get(0)?);
        }
        Ok(keys)
    }
}
