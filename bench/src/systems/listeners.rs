//! The listeners of one group, key or subject. An append with listeners ends when the last of them has it.

use anyhow::{Context, ensure};
use futures::{StreamExt, stream::BoxStream};

use crate::limits::{LISTENERS, SUBSCRIBERS_PER_CONNECTION};

/// The position of each entry that one listener receives: its sequence number, or its revision in etcd.
pub(crate) type Positions = BoxStream<'static, anyhow::Result<u64>>;

/// Empty in the rows without listeners.
#[derive(Default)]
pub(super) struct Listeners(Vec<Positions>);

impl Listeners {
    /// How many connections the listeners of `groups` groups share. The same in every system.
    pub(super) fn connections(groups: usize) -> usize {
        (groups * LISTENERS).div_ceil(SUBSCRIBERS_PER_CONNECTION as usize).max(LISTENERS)
    }

    /// Opens the listeners of the group with this number. `open` gets a listener's number within the group, and its connection.
    pub(super) async fn open<C>(
        group: usize,
        connections: &[C],
        open: impl AsyncFn(usize, &C) -> anyhow::Result<Positions>,
    ) -> anyhow::Result<Self> {
        let mut all = Vec::new();
        for listener in 0..LISTENERS {
            let connection = &connections[(group * LISTENERS + listener) % connections.len()];
            all.push(open(listener, connection).await.context("opening a listener")?);
        }
        Ok(Self(all))
    }

    /// Waits until every listener has the entry at `position`, which must be the next that it receives.
    pub(super) async fn receive(&mut self, position: u64) -> anyhow::Result<()> {
        for listener in &mut self.0 {
            let got = listener.next().await.context("a listener's stream has ended")??;
            ensure!(got == position, "a listener received entry {got} instead of {position}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, stream};

    use super::*;

    #[test]
    fn an_entry_counts_only_when_the_last_listener_has_received_it() {
        let gets = |positions: &'static [u64]| {
            stream::iter(positions).map(|position| Ok(*position)).chain(stream::pending()).boxed()
        };
        let mut listeners = Listeners(vec![gets(&[1, 2]), gets(&[1])]);
        assert!(matches!(listeners.receive(1).now_or_never(), Some(Ok(()))));
        assert!(listeners.receive(2).now_or_never().is_none());
        let mut listeners = Listeners(vec![gets(&[2]), gets(&[1, 2])]);
        assert!(matches!(listeners.receive(2).now_or_never(), Some(Err(_))));
    }
}
