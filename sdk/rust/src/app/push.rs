//! Push notifications for phones: registering, and finding out what to show without changing the state.

use std::{sync::Arc, time::Duration};

use concordat_proto::push::{APNS, FCM, FIXED_TEXT};
use group_log::GroupId;

use super::{App, Connect, Error, ErrorReason, Failure, GroupStatus, account::secret};
use crate::{
    Client, GrpcTransport, Identity, Options, PushSubscription, Randomness, Store,
    client::Retries,
    dimls::remote::Remote,
    error::unless_damaged,
    runtime::{block, sleep, timeout},
};

include!("push_records.rs");

/// Before the state is read again, after the app has changed it.
const REREAD_PAUSE: Duration = Duration::from_millis(20);

impl PushNotification {
    fn fixed(kind: PushKind) -> Self {
        let text = if kind == PushKind::Invitation { "New invitation" } else { FIXED_TEXT }.into();
        let (sender, conversation, group_id, message_id, unread, problem) = Default::default();
        PushNotification { kind, text, sender, conversation, group_id, message_id, unread, problem }
    }
}

impl From<Error> for PushNotification {
    fn from(error: Error) -> Self {
        PushNotification { problem: Some(error.into()), ..PushNotification::fixed(PushKind::Unknown) }
    }
}

impl App {
    /// Asks for a push notification through APNs or FCM when something arrives while this client is paused or stopped. `token` is the
    /// device token, in hex for APNs. Call it at every start, and when the token changes. It replaces this device's earlier token.
    pub async fn register_push(&self, service: PushService, token: &str) -> Result<(), Error> {
        let endpoint = match service {
            PushService::Apns => format!("{APNS}{}", token.trim().to_ascii_lowercase()),
            PushService::Fcm => format!("{FCM}{}", token.trim()),
        };
        let auth_secret = self.client().identity()?.push_key()?.to_vec().into();
        Ok(self
            .client()
            .register_wakeup(PushSubscription { endpoint, auth_secret, ..Default::default() })
            .await?)
    }
}

/// Finds out what to show for a push notification, or returns a fixed text after `wait` or any failure. `push` is the value of its key
/// `concordat`. For Web Push pass an empty string, which looks in all conversations. The person and the device are those of the state.
///
/// It takes no lock, writes no file and sends no message, so any process can call it while the app runs, is suspended or was killed. The
/// app later receives the message as usual.
pub async fn read_notification(options: &Connect, push: &str, wait: Duration) -> PushNotification {
    let read = async {
        loop {
            match read_once(options, push).await {
                Err(error) if error.reason == ErrorReason::StateInUse => sleep(REREAD_PAUSE).await,
                read => return read,
            }
        }
    };
    let late =
        |_| Err(Error::new(ErrorReason::Unavailable, "the message was not read in time; check the network"));
    timeout(wait, Box::pin(read)).await.unwrap_or_else(late).unwrap_or_else(Into::into)
}

async fn read_once(options: &Connect, push: &str) -> Result<PushNotification, Error> {
    let key = options.state_key.as_ref().map(|key| secret("a state key", key)).transpose()?;
    let store = block(|| Store::open_scratch(&options.state, key))?;
    let line =
        options.line(Identity::load(&store)?.ok_or(crate::Error::NoIdentity)?.client_id())?.for_preview();
    let (transport, no_retries) =
        (GrpcTransport::on(line.clone()), Options { patience: Duration::ZERO, ..Options::default() });
    let client = Client::new(store, Arc::new(transport), no_retries, Randomness::from_os())?;
    let read = async {
        let app = App::new(client.clone(), Remote::on(line), options.settings.clone())?;
        let context = client.context(Retries::Never);
        let is_unaccepted = |id: &GroupId| {
            let group = app.handle(id.into());
            group.is_unaccepted() && !(group.continues_accepted_conversation() && group.accept().is_ok())
        };
        let groups = context.preview(&context.open_push(push)?, &is_unaccepted).await?;
        let found = groups.iter().filter_map(|group| app.notification_of(group).transpose());
        let newest = found.collect::<Result<Vec<_>, _>>()?.into_iter().max_by_key(|(time, _)| *time);
        Ok(newest.map_or_else(|| PushNotification::fixed(PushKind::Nothing), |(_, shown)| shown))
    };
    let read = read.await;
    // Some steps ignore a read that has failed.
    if client.with_store(|store| store.was_overtaken()) {
        return Err(Error::new(ErrorReason::StateInUse, "the app has changed the state; read it again"));
    }
    read
}

impl App {
    /// What one group has to show, and since when.
    fn notification_of(&self, id: &GroupId) -> Result<Option<(u64, PushNotification)>, Error> {
        let Some(record) = unless_damaged(self.client().record(id))? else { return Ok(None) };
        let group = self.handle(id.into());
        let newest = self.newest_unread(&group.id)?;
        if newest.is_none() && !record.unconfirmed {
            return Ok(None);
        }
        let Some(conversation) = self.conversations_of(std::slice::from_ref(&group))?.pop() else {
            return Ok(None);
        };
        let mut shown =
            PushNotification::fixed(if newest.is_some() { PushKind::Message } else { PushKind::Invitation });
        (shown.group_id, shown.unread) = (Some(conversation.group_id), conversation.unread);
        let Some(item) = newest else {
            shown.sender = record.inviter.as_ref().map(|inviter| super::whose(&inviter.0).0);
            return Ok((conversation.status == GroupStatus::Member).then_some((record.joined_ms, shown)));
        };
        let file = item.attachments.into_iter().map(|file| file.filename);
        shown.text = [item.text].into_iter().chain(file).find(|text| !text.is_empty()).unwrap_or(shown.text);
        (shown.sender, shown.conversation, shown.message_id) =
            (Some(item.person), conversation.name, Some(item.id));
        Ok(Some((item.time, shown)))
    }
}
