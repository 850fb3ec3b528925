//! Reads of accounts, and transient messages.

use std::{sync::Arc, time::Duration};

use concordat_proto::{
    convert,
    log::v1::{Device, Refused},
    ordering::v1::{
        ReadAccountsRequest, ReadAccountsResponse, ReadRecordsRequest, ReadRecordsResponse,
        ReadRestrictionsRequest, ReadRestrictionsResponse, Signal,
    },
};
use group_log::{ClientId, account_records::MAX_KEY_BYTES, limits::MAX_TRANSIENT_BYTES};
use tokio::time::timeout;

use super::{find::check_group_id, read::directory};
use crate::{
    error::ApiError,
    limits,
    node::{Node, blocking},
    refusals::{malformed, too_large},
};

/// The devices of people, as far as the reader may know them.
pub(super) async fn read(
    node: &Arc<Node>,
    request: ReadAccountsRequest,
) -> Result<ReadAccountsResponse, ApiError> {
    if request.people.len() > limits::ACCOUNTS_AT_ONCE {
        return Err(too_large("people", limits::ACCOUNTS_AT_ONCE, request.people.len()).into());
    }
    let id = |id| {
        convert::client_id("people", id).map(|client| client.person()).map_err(|error| Refused::from(&error))
    };
    let (reader, people) =
        (id(request.reader)?, request.people.into_iter().map(id).collect::<Result<Vec<_>, _>>()?);
    let directory = directory(node, request.linearizable).await?;
    blocking(move || {
        let mut answer = ReadAccountsResponse::default();
        for person in people {
            let account = directory.reader().account(&person)?;
            if account.blocks(reader.as_bytes()) {
                continue;
            }
            let is_own = person == reader;
            for device in account.devices() {
                let seen_at = if is_own { device.seen_at } else { 0 };
                answer.devices.push(Device { client_id: device.client.to_bytes(), seen_at });
            }
            if is_own {
                answer.blocked = account.blocked().iter().map(ClientId::to_bytes).collect();
                if request.with_own_account {
                    answer.own_account = account.for_site(|_| false).encode().into();
                }
            }
        }
        Ok(answer)
    })
    .await
}

/// The records of a person's account.
pub(super) async fn records(
    node: &Arc<Node>,
    request: ReadRecordsRequest,
) -> Result<ReadRecordsResponse, ApiError> {
    let client = convert::client_id("client_id", request.client_id).map_err(|error| Refused::from(&error))?;
    if request.key_prefix.len() > MAX_KEY_BYTES {
        return Err(too_large("key_prefix", MAX_KEY_BYTES, request.key_prefix.len()).into());
    }
    let directory = directory(node, true).await?;
    let read =
        move || Ok(directory.reader().account_records(client.person().as_bytes(), &request.key_prefix)?);
    Ok(ReadRecordsResponse { records: blocking(read).await? })
}

/// The next restrictions.
pub(super) async fn restrictions(
    node: &Arc<Node>,
    request: ReadRestrictionsRequest,
) -> Result<ReadRestrictionsResponse, ApiError> {
    let (mut changes, directory) = (node.hub.restrictions(), directory(node, false).await?);
    // A new gateway takes its first answer for the whole list, so a copy that is still being filled must not give it.
    if request.after == 0 && !request.waits {
        let committed = directory.committed_index().max(1);
        if !directory.applied(committed, node.timing.read).await {
            return Err(ApiError::Recovering);
        }
    }
    let read = || {
        let directory = directory.clone();
        blocking(move || {
            Ok(directory.reader().restrictions(
                request.after,
                limits::RESTRICTIONS_AT_ONCE,
                request.with_generations,
            )?)
        })
    };
    let page = read().await?;
    let wait = Duration::from_millis(request.wait_ms.into())
        .clamp(limits::RESTRICTIONS_WAIT, limits::RESTRICTIONS_WAIT_MAX);
    let changed = timeout(wait, node.stop.run_until_cancelled(changes.changed()));
    let has_changed = request.waits && page.restrictions.is_empty() && changed.await.is_ok();
    let page = if has_changed { read().await? } else { page };
    // A revocation that a gateway has enforced must survive a power loss in a cut-off region.
    if page.last > request.after && node.catalogue().is_some() {
        node.storage.sync_committed(directory.id()).await?;
    }
    Ok(page)
}

/// Hands a transient message to the gateways that follow its group through this node.
pub(super) fn pass_on(node: &Node, signal: Signal) -> Result<(), ApiError> {
    check_group_id(&signal.group_id)?;
    if !(1..=MAX_TRANSIENT_BYTES).contains(&signal.message.len())
        || signal.id.len() != 16
        || signal.departure != 0
    {
        return Err(malformed(
            "a signal",
            "a transient message with an id of 16 bytes",
            signal.message.len(),
        )
        .into());
    }
    // A copy, so that no queue keeps the request.
    let [group_id, id, author, message] =
        [signal.group_id, signal.id, signal.author, signal.message].map(|bytes| bytes.to_vec().into());
    node.hub.signal(&Signal { group_id, id, author, message, departure: 0 });
    Ok(())
}
