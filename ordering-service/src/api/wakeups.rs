//! Who has to be woken when there is news: what gateways ask before they wake anybody.
//!
//! A device listens while a gateway receives its Welcomes live, through whichever node. So that is what nodes ask one another.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    log::v1::Refused,
    ordering::v1::{FindSleepersRequest, FindSleepersResponse, GetWakeupsRequest, GetWakeupsResponse},
    push::Notification,
    raft::v1::FindListenersRequest,
};
use futures::{StreamExt, stream::FuturesUnordered};

use super::{find::check_client_id, read::directory};
use crate::{
    cells,
    client_scope::ClientScope,
    error::ApiError,
    hub::Topic,
    limits,
    node::{Node, blocking},
    refusals::too_large,
    storage::Sleepers,
};

/// Where a client can be woken.
///
/// # Errors
/// See [`ApiError`].
pub(crate) async fn of_client(
    node: &Arc<Node>,
    request: GetWakeupsRequest,
) -> Result<GetWakeupsResponse, ApiError> {
    check_client_id(&request.client_id)?;
    let directory = directory(node, request.linearizable).await?;
    let now_ms = node.clock.now_ms();
    let wakeups = blocking(move || Ok(directory.reader().wakeups(&request.client_id, now_ms)?)).await?;
    Ok(GetWakeupsResponse { wakeups })
}

/// Who of these clients has to be woken, and whom somebody should have woken already.
///
/// # Errors
/// See [`ApiError`].
pub(crate) async fn sleepers(
    node: &Arc<Node>,
    scope: &ClientScope,
    request: FindSleepersRequest,
) -> Result<FindSleepersResponse, ApiError> {
    check_clients(&request.client_ids)?;
    let clients = Notification::zip(request.client_ids, request.topics);
    let directory = directory(node, false).await?;
    let now_ms = node.clock.now_ms();
    let read = blocking(move || {
        let sleepers = directory.reader().sleepers(&clients, now_ms)?;
        Ok((sleepers, directory.reader().overdue_wakeups(now_ms, limits::OVERDUE_WAKEUPS)?))
    });
    let (Sleepers { to_wake, woken }, overdue) = read.await?;
    let asleep: BTreeSet<Bytes> = to_wake.iter().map(|news| news.client.clone()).collect();
    let listening = listening_anywhere(node, &Vec::from_iter(asleep)).await;
    let is_own = |news: &Notification| scope.check(&news.client).is_ok();
    let (sleeping, others): (Vec<_>, Vec<_>) =
        to_wake.into_iter().filter(|news| !listening.contains(&news.client)).partition(is_own);
    let woken = woken.into_iter().filter(|client| scope.check(client).is_ok()).collect();
    let ((sleeping, sleeping_topics), (others, other_topics)) =
        (Notification::unzip(sleeping), Notification::unzip(others));
    let (overdue, overdue_topics) = Notification::unzip(overdue.into_iter().filter(is_own));
    Ok(FindSleepersResponse {
        sleeping,
        others,
        woken,
        overdue,
        sleeping_topics,
        other_topics,
        overdue_topics,
    })
}

/// Those of the clients that listen through this node.
///
/// # Errors
/// There are too many.
pub(crate) fn listening_here(node: &Node, mut clients: Vec<Bytes>) -> Result<Vec<Bytes>, Refused> {
    check_clients(&clients)?;
    clients.retain(|client| node.hub.is_followed(Topic::Inbox, client));
    Ok(clients)
}

fn check_clients(clients: &[Bytes]) -> Result<(), Refused> {
    if clients.len() > limits::SLEEPERS {
        return Err(too_large("client_ids", limits::SLEEPERS, clients.len()));
    }
    Ok(())
}

/// Those that listen through any node. One that does not answer is taken for one without listeners: a needless wake-up does no harm.
async fn listening_anywhere(node: &Arc<Node>, clients: &[Bytes]) -> HashSet<Bytes> {
    let here = clients.iter().filter(|client| node.hub.is_followed(Topic::Inbox, client));
    let mut listening: HashSet<Bytes> = here.cloned().collect();
    if listening.len() == clients.len() {
        return listening;
    }
    // A gateway follows each inbox in every cell, so this cell knows all listeners.
    let answering = node.reach.reachable(node.timing.alive_within());
    let others = cells::neighbours(node).into_iter().filter(|(id, _)| answering.contains(id));
    let peers = others.filter_map(|(id, info)| node.peers.get(id, &info));
    let mut answers: FuturesUnordered<_> = peers
        .map(|peer| async move {
            let request = FindListenersRequest { hello: peer.hello(), client_ids: clients.to_vec() };
            let mut client = peer.fast();
            peer.ask(limits::LISTENERS_WAIT, client.find_listeners(request)).await
        })
        .collect();
    while let Some(answer) = answers.next().await {
        listening.extend(answer.map(|found| found.client_ids).unwrap_or_default());
    }
    listening
}
