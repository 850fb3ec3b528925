//! Muted conversations for all of a person's devices. Their account record is never sealed, because the service has to read it.

use concordat_proto::{
    log::v1::{AccountRecord, MutedGroups},
    push::{MUTED_RECORD, topic},
};
use prost::Message;

use super::Account;
use crate::{
    client::Scope,
    error::Error,
    model::StoreError,
    store::{conversations, mutes},
};

impl Account<'_> {
    /// Takes over the account's list from `records`, and adds this device's changes to it.
    pub(super) async fn exchange_mutes(&self, records: &[AccountRecord]) -> Result<(), Error> {
        let record = records.iter().find(|record| record.key == MUTED_RECORD).cloned().unwrap_or_default();
        let (known, now_ms) =
            (MutedGroups::decode(record.value).unwrap_or_default(), self.timelines().service_now_ms());
        let mut list = known.clone();
        let (before, changes) = self.with_store(|store| {
            let db = store.db();
            let changes = mutes::apply(db, &mut list, now_ms)?;
            // A muted direct conversation may have a new group.
            if list.groups.iter().any(|muted| !muted.conversation.is_empty()) {
                for group in conversations::all(db)? {
                    let subject = mutes::subject(db, &group)?;
                    if let Some(until_ms) = subject.muted_until(&list, now_ms) {
                        subject.set(&mut list, until_ms, 0);
                    }
                }
            }
            Ok::<_, StoreError>((mutes::shared(db)?, changes))
        })?;
        if list != known {
            self.write_record(MUTED_RECORD.into(), list.encode_to_vec(), record.version).await?;
        }
        if list == before && changes.is_empty() {
            return Ok(());
        }
        let groups = self.client.write_timeline(|db| {
            mutes::set_shared(db, &list, &changes).and_then(|()| conversations::all(db))
        })?;
        for group in groups {
            let topic = topic(group.as_bytes());
            let [old, new] =
                [&before, &list].map(|list| list.groups.iter().find(|muted| muted.topic == topic));
            if old != new {
                self.client.announce(group, Scope::State);
            }
        }
        Ok(())
    }
}
