//! Linearizable reads of heads, at random nodes and right after something was accepted: that is when a node may not know it yet.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use group_log::{ChainHash, GroupId};
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    history::{HeadRead, History},
    limits::POLL_INTERVAL,
    ordering::OrderingClient,
};

pub(super) async fn run(
    client: OrderingClient,
    history: Arc<History>,
    addresses: Vec<String>,
    groups: Vec<GroupId>,
    accepted: Arc<AtomicU64>,
    mut rng: ChaCha8Rng,
    stop: CancellationToken,
) {
    let mut seen = 0;
    while !stop.is_cancelled() {
        sleep(POLL_INTERVAL).await;
        let now = accepted.load(Ordering::Relaxed);
        if std::mem::replace(&mut seen, now) == now {
            continue;
        }
        let (Some(address), Some(group)) = (addresses.choose(&mut rng), groups.choose(&mut rng)) else {
            return;
        };
        let start = history.moment();
        // A node that is down, or that has no quorum now, gives no answer: that promises nothing.
        if let Ok(answer) = client.head(address, group, true).await
            && let Some(head) = answer.head
        {
            let end = history.moment();
            let chain = ChainHash::from_slice(&head.chain_hash).expect("a head's chain hash has 32 bytes");
            history.read(HeadRead { group: group.clone(), start, end, seq: head.seq, chain });
        }
    }
}
