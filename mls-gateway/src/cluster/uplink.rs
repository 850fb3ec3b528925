//! A site's line: one connection, to one node, which passes commands on to the leaders. With regions, one more to each other cell.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use concordat_proto::{
    catalogue::MAIN_CELL,
    ordering::v1::{Catalogue, QuorumState, ShardQuorum, StagePieceRequest},
};
use parking_lot::Mutex;
use service_kit::{backoff::Backoff, rng::Randomness};
use sha2::{Digest, Sha256};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use super::{
    pacer::Pacer,
    pool::{OrderingNode, Pool, QuorumWatch},
};
use crate::limits::{
    CELL_METRICS_INTERVAL, DIRECTORY_SHARD, RECONNECT_PAUSE, SITE_CUT_OFF_AFTER, SITE_NO_QUORUM_MAX,
    SITE_OTHER_CELLS_PAUSE, SITE_RECONNECT_PAUSE_MAX,
};

/// What a site knows of its line.
pub(crate) struct Uplink {
    pub(crate) outbound: Pacer,
    pub(crate) inbound: Pacer,
    /// `u32::MAX` until a node has said it.
    max_away_hours: AtomicU32,
    /// When a connection broke or could not be made, unless there has been one since.
    down_since: Mutex<Option<Instant>>,
    /// The last connection to a configured node.
    home: Mutex<Weak<OrderingNode>>,
}

impl Uplink {
    pub(super) fn new() -> Self {
        Self {
            outbound: Pacer::new(),
            inbound: Pacer::new(),
            max_away_hours: u32::MAX.into(),
            down_since: Mutex::default(),
            home: Mutex::default(),
        }
    }

    pub(super) fn is_home(&self, node: &OrderingNode) -> bool {
        std::ptr::eq(self.home.lock().as_ptr(), node)
    }

    /// Whether the line has been down for longer than it takes to connect to another node.
    pub(super) fn is_cut_off(&self) -> bool {
        self.down_since.lock().is_some_and(|since| since.elapsed() >= SITE_CUT_OFF_AFTER)
    }

    /// The longest lease that the node honours, once it has said so.
    pub(crate) fn max_away_hours(&self) -> Option<u32> {
        Some(self.max_away_hours.load(Ordering::Relaxed)).filter(|hours| *hours != u32::MAX)
    }

    /// Uploads those pieces of a command that the node lacks, and returns the command's digest; `None` if the line fails.
    pub(super) async fn stage(
        &self,
        node: &OrderingNode,
        command: &Bytes,
        takes_turns: bool,
    ) -> Option<Bytes> {
        let digest = Bytes::copy_from_slice(&Sha256::digest(command));
        let (mut client, mut staged) = (node.client.clone(), None::<usize>);
        while staged != Some(command.len()) {
            let turn = match staged {
                Some(_) if takes_turns => self.outbound.turn(usize::MAX).await,
                _ => self.outbound.out_of_turn(),
            };
            // The first request is empty: it asks what an earlier attempt has left.
            let piece =
                staged.map(|from| command.slice(from..command.len().min(from + self.outbound.window())));
            let (offset, piece) = (staged.unwrap_or(0), piece.unwrap_or_default());
            let (bytes, request) =
                (piece.len(), StagePieceRequest { digest: digest.clone(), offset: offset as u64, piece });
            let now =
                usize::try_from(client.stage_piece(request).await.ok()?.into_inner().staged_bytes).ok()?;
            turn.answered(bytes);
            if now > command.len() || staged.is_some_and(|before| now <= before) {
                return None;
            }
            staged = Some(now);
        }
        Some(digest)
    }
}

/// Keeps one node in the pool, for as long as the pool lives.
pub(super) async fn keep_connected(pool: Weak<Pool>, addresses: Vec<String>, rng: Randomness) {
    let mut backoff = Backoff::new(RECONNECT_PAUSE, SITE_RECONNECT_PAUSE_MAX);
    // The node that served last has the pieces of an interrupted upload, so it is tried before each other one.
    let (mut home, mut distance) = (0, 0);
    loop {
        let began = Instant::now();
        distance = distance % addresses.len().saturating_sub(1).max(1) + 1;
        let other = (home + distance) % addresses.len();
        let mut found = connect(&pool, &addresses[home]).await;
        if found.is_none()
            && other != home
            && let Some(elsewhere) = connect(&pool, &addresses[other]).await
        {
            // The line may have come back between the two attempts.
            found = connect(&pool, &addresses[home]).await;
            if found.is_none() {
                (found, home) = (Some(elsewhere), other);
            }
        }
        if let Some(connection) = found {
            let (node, since) = (Arc::clone(&connection.node), Instant::now());
            if connection.serve(&pool, true).await == Ended::Useless {
                home = (home + 1) % addresses.len();
            }
            let Some(pool) = pool.upgrade() else { return };
            pool.disconnect(&node);
            tracing::warn!(node = node.address, "the link to the cluster is down");
            if since.elapsed() > SITE_RECONNECT_PAUSE_MAX {
                backoff.reset();
            }
        }
        let Some(strong) = pool.upgrade() else { return };
        strong.uplink.iter().for_each(|uplink| _ = uplink.down_since.lock().get_or_insert_with(Instant::now));
        drop(strong);
        sleep_until(began + backoff.next_delay(&rng)).await;
    }
}

/// Keeps one node of each other cell in the pool, because no node serves reads for another cell.
pub(super) async fn keep_cells_connected(
    pool: Weak<Pool>,
    mut catalogues: watch::Receiver<Option<Arc<Catalogue>>>,
    rng: Randomness,
) {
    let mut tasks = BTreeMap::new();
    loop {
        let catalogue = catalogues.borrow_and_update().clone().unwrap_or_default();
        for cell in catalogue.cells.iter().map(|cell| &cell.name) {
            let connect = || tokio::spawn(keep_cell_connected(pool.clone(), cell.clone(), rng.fork()));
            tasks.entry(cell.clone()).or_insert_with(|| AbortOnDropHandle::new(connect()));
        }
        if catalogues.changed().await.is_err() {
            return;
        }
    }
}

/// The shards for which a site connects to a cell. Even without groups, `main/1` has the revocations that other cells' copies may lack.
fn needed_shards(catalogue: &Catalogue, cell: &str) -> Vec<u32> {
    let shards = Vec::from_iter(catalogue.shards_of(cell));
    if shards.is_empty() && cell == MAIN_CELL { vec![DIRECTORY_SHARD] } else { shards }
}

async fn keep_cell_connected(weak: Weak<Pool>, cell: String, rng: Randomness) {
    let (mut backoff, mut attempts) = (Backoff::new(RECONNECT_PAUSE, SITE_RECONNECT_PAUSE_MAX), 0);
    loop {
        let Some(pool) = weak.upgrade() else { return };
        let cells = &pool.board().cells;
        let (catalogue, has_home) = (cells.catalogue().unwrap_or_default(), pool.home().is_some());
        let missing = needed_shards(&catalogue, &cell).into_iter().find(|shard| match *shard {
            DIRECTORY_SHARD => !pool.board().has_quorum(DIRECTORY_SHARD, Instant::now()),
            shard => pool.for_shard(shard).is_empty(),
        });
        let missing = missing.filter(|_| !cells.needs_restart(&cell));
        let mut nodes: Vec<_> = catalogue.members.iter().filter(|node| node.cell == cell).collect();
        // `keep_connected` is dialling these.
        nodes.retain(|node| has_home || !pool.configured.contains(&node.address));
        let home = pool.home().filter(|_| missing == Some(DIRECTORY_SHARD)).map(|home| home.address.clone());
        nodes.retain(|node| home.as_ref() != Some(&node.address));
        drop(pool);
        let Some((shard, next)) = missing.zip(nodes.get(attempts % nodes.len().max(1))) else {
            backoff.reset();
            sleep(CELL_METRICS_INTERVAL).await;
            continue;
        };
        let began = Instant::now();
        let connection = if has_home {
            connect(&weak, &next.address).await
        } else {
            // Either the line is down, and dialling only costs bytes, or the configured nodes are, and this cell must not wait for them.
            let rarely = async {
                sleep(SITE_OTHER_CELLS_PAUSE).await;
                connect(&weak, &next.address).await
            };
            tokio::select! {
                biased;
                () = until_home_stores(&weak, DIRECTORY_SHARD) => {
                    backoff.reset();
                    continue;
                }
                connection = rarely => connection,
            }
        };
        if let Some(connection) = connection {
            let node = Arc::clone(&connection.node);
            tokio::select! {
                biased;
                _ = connection.serve(&weak, false) => {}
                // One connection to a cell is enough.
                () = until_home_stores(&weak, shard), if !has_home => {}
            }
            weak.upgrade().inspect(|pool| pool.disconnect(&node));
        }
        // After a long connection the same node is tried first, because it has the pieces of an interrupted upload.
        if began.elapsed() > SITE_NO_QUORUM_MAX * 2 {
            backoff.reset();
        } else {
            attempts += 1;
        }
        sleep_until(began + backoff.next_delay(&rng)).await;
    }
}

/// Completes when a configured node that stores the shard is connected.
async fn until_home_stores(pool: &Weak<Pool>, shard: u32) {
    let stores = |pool: Arc<Pool>| {
        pool.home().is_some_and(|home| pool.board().stores(&home.address, shard, Instant::now()))
    };
    while !pool.upgrade().is_some_and(stores) {
        sleep(CELL_METRICS_INTERVAL).await;
    }
}

struct Connection {
    node: Arc<OrderingNode>,
    watch: QuorumWatch,
    states: Streaming<QuorumState>,
}

#[derive(PartialEq, Eq)]
enum Ended {
    Broken,
    /// The node has no quorum, or belongs to another cluster.
    Useless,
}

async fn connect(pool: &Weak<Pool>, address: &str) -> Option<Connection> {
    let (node, watch) = pool.upgrade()?.unlisted_node(address)?;
    let states = watch.open().await?.into_inner();
    Some(Connection { node, watch, states })
}

impl Connection {
    async fn serve(self, pool: &Weak<Pool>, is_home: bool) -> Ended {
        let Self { node, watch, mut states } = self;
        let listening = async {
            let (mut useless_since, mut was_listed, mut catalogue) = (None::<Instant>, false, None);
            loop {
                let left = useless_since.map(|since| SITE_NO_QUORUM_MAX.saturating_sub(since.elapsed()));
                // Otherwise the connection ends this, when it falls silent.
                let Ok(state) = timeout(left.unwrap_or(std::time::Duration::MAX), states.message()).await
                else {
                    return Ended::Useless;
                };
                let (Ok(Some(mut state)), Some(pool)) = (state, pool.upgrade()) else { return Ended::Broken };
                if was_listed && !is_home && !pool.is_listed(&node) {
                    return Ended::Broken;
                }
                // A node of a cut-off region still serves its own shards.
                let needed = |shard: &&ShardQuorum| state.cell.is_empty() || shard.shard != DIRECTORY_SHARD;
                let has_quorum = !state.shards.is_empty()
                    && state.shards.iter().filter(needed).all(|shard| shard.has_quorum);
                catalogue = state.catalogue.take().or(catalogue);
                let max_away_hours = state.max_away_hours;
                let is_usable = pool.binding.report(&node.address, &state, Instant::now());
                if is_usable && let Some(uplink) = &pool.uplink {
                    uplink.max_away_hours.store(max_away_hours, Ordering::Relaxed);
                    if is_home {
                        *uplink.down_since.lock() = None;
                        *uplink.home.lock() = Arc::downgrade(&node);
                    }
                    (was_listed, state.catalogue) = (true, catalogue.take());
                    if pool.list(&node) && is_home {
                        tracing::info!(node = node.address, "the link to the cluster is up");
                    }
                    pool.board().report(&node.address, state, Instant::now());
                }
                // With one address there is no other node to try.
                let is_served = pool.board().stores(&node.address, DIRECTORY_SHARD, Instant::now());
                let stays = (is_usable && is_served && has_quorum) || (is_home && pool.configured.len() == 1);
                useless_since = (!stays).then(|| useless_since.unwrap_or_else(Instant::now));
            }
        };
        tokio::select! {
            ended = listening => ended,
            () = watch.check_in() => Ended::Broken,
        }
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::CellShard;

    use super::*;

    #[test]
    fn a_site_needs_the_cell_of_the_directory_even_after_its_groups_have_moved() {
        let shard = CellShard { shard: 1, cell: "eu/1".into(), ..CellShard::default() };
        let catalogue = Catalogue { shards: vec![shard], ..Catalogue::default() };
        let needed = [MAIN_CELL, "eu/1", "jp/1"].map(|cell| needed_shards(&catalogue, cell));
        assert_eq!(needed, [vec![DIRECTORY_SHARD], vec![1], vec![]]);
    }
}
