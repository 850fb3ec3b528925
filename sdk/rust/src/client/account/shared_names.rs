//! The names of a person's groups, for a new device that no member is online to tell. No server may read a name, so they are shared only
//! with an account key.

use super::{Account, read_positions::Records};
use crate::{
    client::{Scope, lock},
    error::Error,
    limits::NAMES_PER_RECORD,
    model::{StoreError, name},
    store::{conversations, unread::key_of},
};

const PREFIX: &str = "concordat/names/";

#[derive(Clone, PartialEq, prost::Message)]
struct Names {
    /// The one that was changed longest ago comes first.
    #[prost(message, repeated, tag = 1)]
    all: Vec<Name>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Name {
    #[prost(fixed64, tag = 1)]
    group: u64,
    #[prost(int64, tag = 2)]
    version: i64,
    #[prost(string, tag = 3)]
    text: String,
}

impl Account<'_> {
    pub(crate) fn has_names_to_share(&self) -> Result<bool, Error> {
        let has_key = lock(&self.state.sealing_key).is_some();
        Ok(has_key && !self.with_store(|store| conversations::unshared_names(store.db()))?.is_empty())
    }

    /// Shares the names that have changed, and looks up those of the groups that are new on this device.
    pub(super) async fn exchange_names(&self) -> Result<(), Error> {
        if !self.has_names_to_share()? {
            return Ok(());
        }
        let Some(mut records) = Records::<Names>::read(self, PREFIX).await? else { return Ok(()) };
        let mut compared = Vec::new();
        for own in self.with_store(|store| conversations::unshared_names(store.db()))? {
            let (group, mut known) = (key_of(&own.0, None), None);
            records.change(group, |Names { all }| {
                known = all
                    .iter()
                    .find(|known| known.group == group && name::check(&known.text).is_ok())
                    .cloned();
                let is_newer = |text: &String| {
                    known.as_ref().is_none_or(|known| (own.2, text) > (known.version, &known.text))
                };
                let Some(text) = own.1.clone().filter(is_newer) else { return Ok(false) };
                all.retain(|known| known.group != group);
                all.push(Name { group, version: own.2, text });
                all.drain(..all.len().saturating_sub(NAMES_PER_RECORD));
                Ok(true)
            })?;
            compared.push((own, known.map(|known| known.text)));
        }
        records.write(self).await?;
        self.client.write_timeline(|db| {
            compared
                .iter()
                .try_for_each(|(own, known)| conversations::set_name_shared(db, own, known.as_deref()))?;
            Ok::<_, StoreError>(())
        })?;
        let learnt = compared.into_iter().filter(|(own, known)| own.1.is_none() && known.is_some());
        learnt.for_each(|((group, ..), _)| self.client.announce(group, Scope::State));
        Ok(())
    }
}
