//! One client that is added to every group of the load: its Welcomes and its list of groups, at every gateway.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{ListGroupsRequest, ListenRequest, listen_response::Event},
    log::v1::{InboxCursor, ShardPosition},
};
use futures::future::try_join_all;
use group_log::GroupId;
use mls_client::CallError;
use parking_lot::Mutex;
use testbed::wait::until;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Region, Story,
    calls::{Gateway, PAUSE, call, granted},
};

pub(super) const INVITEE: &str = "wes";

/// Listens for Welcomes from the beginning of the story to its end, and acknowledges none.
pub(super) struct Watcher {
    /// The groups whose Welcome has arrived.
    welcomed: Arc<Mutex<BTreeSet<Bytes>>>,
    _task: AbortOnDropHandle<()>,
}

impl Watcher {
    pub(super) fn start(gateway: Gateway) -> Self {
        let welcomed = Arc::<Mutex<BTreeSet<Bytes>>>::default();
        let seen = Arc::clone(&welcomed);
        let task = tokio::spawn(async move {
            let mut places = BTreeMap::new();
            loop {
                if let Err(error) = listen(&gateway, &mut places, &seen).await {
                    assert!(error.is_temporary(), "{} refuses an inbox: {error}", gateway.address);
                }
                sleep(PAUSE).await;
            }
        });
        Self { welcomed, _task: AbortOnDropHandle::new(task) }
    }
}

async fn listen(
    gateway: &Gateway,
    places: &mut BTreeMap<u32, u64>,
    welcomed: &Mutex<BTreeSet<Bytes>>,
) -> Result<(), CallError> {
    let positions = places.iter().map(|(&shard, &position)| ShardPosition { shard, position }).collect();
    let request = ListenRequest { welcomes: Some(InboxCursor { positions }), ..Default::default() };
    let mut events = call!(gateway, INVITEE, listen, request).await?;
    while let Some(response) = events.message().await? {
        let Some(Event::Welcome(welcome)) = response.event else { continue };
        let positions = welcome.cursor.unwrap_or_default().positions;
        assert!(welcomed.lock().insert(welcome.group_id), "{} repeats {positions:?}", gateway.address);
        for ShardPosition { shard, position } in positions {
            let place = places.entry(shard).or_default();
            *place = position.max(*place);
        }
    }
    Ok(())
}

impl Story {
    /// Waits until the Welcomes to `groups` have arrived at the gateways of `regions`.
    pub(super) async fn welcomes_arrive(
        &self,
        regions: &[Region],
        groups: &[GroupId],
        within: Duration,
    ) -> anyhow::Result<()> {
        for at in regions {
            let welcomed = &self.watchers[at.index()].welcomed;
            for group in groups {
                let what =
                    format!("a Welcome from the shards {:?} to arrive in {at}", self.shards_with(group));
                until(what, within, || welcomed.lock().contains(group.as_bytes()).then_some(())).await?;
            }
        }
        Ok(())
    }

    /// Every gateway lists all groups.
    pub(super) async fn lists_are_whole(&self) -> anyhow::Result<()> {
        let groups = self.groups();
        try_join_all(Region::ALL.map(|at| self.lists(at, &groups))).await.map(drop)
    }

    /// A gateway lists these groups to a caller that takes no partial list.
    pub(super) async fn lists(&self, at: Region, expected: &[GroupId]) -> anyhow::Result<()> {
        is_whole(at, &granted("ListGroups", || self.list(at, false)).await?.groups, expected)
    }

    /// A partial list has the groups of all other regions, and names the cell that it lacks.
    pub(super) async fn lists_all_but(&self, at: Region, away: Region) -> anyhow::Result<()> {
        let expected: Vec<_> = away.others().flat_map(|region| self.loads[region.index()].groups()).collect();
        let Listed { groups, missing_cells } = granted("ListGroups", || self.list(at, true)).await?;
        ensure!(missing_cells == [away.cell()].into(), "a list without {away} lacks {missing_cells:?}");
        is_whole(at, &groups, &expected)
    }

    /// A gateway that cannot list all groups says so.
    pub(super) async fn lists_are_whole_or_fail(&self) -> anyhow::Result<()> {
        let list = async |at| {
            let expected = self.groups();
            match self.list(at, false).await {
                Err(error) if error.is_temporary() => Ok(()),
                listed => is_whole(at, &listed?.groups, &expected),
            }
        };
        try_join_all(Region::ALL.map(list)).await.map(drop)
    }

    async fn list(&self, at: Region, allow_partial: bool) -> Result<Listed, CallError> {
        // Small pages, so that some end within a cell and some between two.
        let (mut listed, mut page_token, max_groups) =
            (Listed::default(), Bytes::new(), 1 + self.draw(8) as u32);
        loop {
            let request = ListGroupsRequest { page_token, max_groups, allow_partial };
            let page = call!(self.gateway(at), INVITEE, list_groups, request).await?;
            listed.groups.extend(page.groups.into_iter().map(|group| group.group_id));
            listed.missing_cells.extend(page.missing_cells);
            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(listed);
            }
        }
    }
}

/// All pages of one list.
#[derive(Default)]
struct Listed {
    groups: Vec<Bytes>,
    missing_cells: BTreeSet<String>,
}

fn is_whole(at: Region, listed: &[Bytes], expected: &[GroupId]) -> anyhow::Result<()> {
    let is_once = |group: &&GroupId| listed.iter().filter(|id| *id == group.as_bytes()).count() == 1;
    let (found, all) = (expected.iter().filter(is_once).count(), expected.len());
    ensure!(found == all, "a list in {at} ends with {found} of {all} groups in it once");
    Ok(())
}
