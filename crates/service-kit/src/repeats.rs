//! What is tried again and again is said once a minute, and not more than so much of it: neither strangers who knock nor servers that are away
//! fill the log.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use tokio::time::Instant;

use crate::limits::{REPEAT_AFTER, REPEATS_MAX};

/// What was said lately. One for each kind of things to say.
#[derive(Debug, Default)]
pub struct Repeats(Mutex<BTreeMap<String, Instant>>);

impl Repeats {
    /// Nothing was said yet.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Whether these words are to be said now; they count as said then.
    pub fn is_due(&self, words: &str) -> bool {
        let now = Instant::now();
        let mut said = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        said.retain(|_, at| now.duration_since(*at) < REPEAT_AFTER);
        let is_due = said.len() < REPEATS_MAX && !said.contains_key(words);
        if is_due {
            said.insert(words.to_owned(), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_same_is_said_once_a_minute_and_not_everything() {
        let repeats = Repeats::new();
        assert!(repeats.is_due("a") && !repeats.is_due("a") && repeats.is_due("b"));
        advance(REPEAT_AFTER).await;
        assert!(repeats.is_due("a"));
        let said = (0..REPEATS_MAX * 2).filter(|number| repeats.is_due(&number.to_string())).count();
        assert_eq!(said, REPEATS_MAX - 1);
    }
}
