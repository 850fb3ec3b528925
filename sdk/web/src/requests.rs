//! Passes the requests of a program to the layer for apps.

use std::time::Duration;

use mls_client::{
    PushSubscription, Right, Rights, Role,
    app::{self, App, Error, ErrorReason, Group, NewGroup, Post, Search, TimelineQuery},
};

use crate::protocol::{Action, Anchor, Reply, Request};

pub(crate) async fn answer(app: &App, kept_messages: usize, request: Request) -> Result<Reply, Error> {
    let handles = |ids: Vec<String>| ids.iter().map(|id| app.group(id)).collect::<Result<Vec<_>, _>>();
    let ids = |groups: Vec<Group>| Reply::Texts(groups.iter().map(|group| group.id().to_string()).collect());
    Ok(match request {
        Request::Start => app.start().await.map(done)?,
        Request::Stop => {
            app.stop().await;
            crate::file::erase();
            app.trim_async().await.map(done)?
        }
        Request::Groups => Reply::Views(app.groups()?.iter().map(Group::state).collect::<Result<_, _>>()?),
        Request::Create { kind, id, members, name, rights, region } => {
            let rights = rights.as_deref().map(parse_rights).transpose()?;
            ids(vec![app.create_in(region.as_deref(), NewGroup { kind, id, members, name, rights }).await?])
        }
        Request::CreateSuccessor { after, members } => {
            ids(vec![app.group(&after)?.create_successor(&members).await?])
        }
        Request::Direct { person, kind } => ids(vec![app.direct(&person, kind).await?]),
        Request::Connection => Reply::Connection(app.connection()),
        Request::Conversations { groups: None } => Reply::Conversations(app.conversations()?),
        Request::Conversations { groups: Some(groups) } => {
            Reply::Conversations(app.conversations_of(&handles(groups)?)?)
        }
        Request::Search { group, text, limit, cursor } => {
            let mut search = Search::new(text);
            (search.limit, search.cursor) = (limit as usize, cursor);
            Reply::Hits(match group {
                Some(group) => app.group(&group)?.search(&search)?,
                None => app.search(&search)?,
            })
        }
        Request::TakeNotifications => Reply::Found(app.take_notifications()?),
        Request::EncryptAttachment { data, filename, content_type } => {
            Reply::File(app.encrypt_attachment(&data, &filename, &content_type)?)
        }
        Request::DecryptAttachment { attachment, ciphertext } => {
            Reply::Bytes(app::decrypt_attachment(&attachment, &ciphertext)?.into())
        }
        Request::QueuedFile { attachment } => {
            app.queued_file(&attachment)?.map_or(Reply::Done, |file| Reply::Bytes(file.into()))
        }
        Request::DeviceHeader => app.device_header().map_or(Reply::Done, Reply::Text),
        Request::StoreAddress { store, attachment } => Reply::Text(app::store_address(&store, &attachment)?),
        Request::ExportHistory { key, groups } => {
            Reply::Bytes(app.export_history(&key, groups.map(handles).transpose()?.as_deref())?.into())
        }
        Request::ImportHistory { archive, key } => {
            Reply::Number(app.import_history_async(&archive, &key).await?)
        }
        Request::JoinDimls => ids(app.join_dimls().await?),
        Request::JoinOwnGroups => ids(app.join_own_groups().await?),
        Request::SyncAll => app.sync().await.map(done)?,
        Request::NetworkChanged => {
            app.retry_now();
            Reply::Done
        }
        Request::SendWhatIsLeft => {
            app.send_what_is_left().await;
            Reply::Done
        }
        Request::WakeupKey => Reply::Bytes(app.client().vapid_public_key().await?),
        Request::RegisterWakeup { endpoint, public_key, auth_secret } => app
            .client()
            .register_wakeup(PushSubscription { endpoint, public_key, auth_secret })
            .await
            .map(done)?,
        Request::ForgetWakeup { endpoint } => app.client().forget_wakeup(&endpoint).await.map(done)?,
        Request::SetVerified { member, signature_key, is_verified } => {
            app.set_verified(&member, &signature_key, is_verified).map(done)?
        }
        Request::Devices => Reply::Devices(app.devices().await?),
        Request::RevokeDevice { client } => app.revoke_client(&client).await.map(done)?,
        Request::LostGroups => Reply::Texts(app.lost_groups().await?),
        Request::DismissLostGroup { group } => app.dismiss_lost_group(&group).await.map(done)?,
        Request::SignOut => app.sign_out().await.map(done)?,
        Request::DeleteAccount => app.delete_account().await.map(done)?,
        Request::SetBlocked { person, is_blocked } => app.set_blocked(&person, is_blocked).await.map(done)?,
        Request::Blocked => Reply::Texts(app.blocked().await?),
        Request::WaitingChanges => Reply::Changes(app.waiting_changes()?),
        Request::CancelChange { group, id } => Reply::Flag(app.cancel_change(group.as_deref(), id)?),
        Request::InGroup { group, action } => in_group(&app.group(&group)?, kept_messages, action).await?,
    })
}

async fn in_group(group: &Group, kept_messages: usize, action: Action) -> Result<Reply, Error> {
    Ok(match action {
        Action::Join { trust_gateway } => group.rejoin(trust_gateway).await.map(done)?,
        Action::Invite { clients } => group.invite(&clients).await.map(done)?,
        Action::Remove { clients } => group.remove(&clients).await.map(done)?,
        Action::Update => group.update().await.map(done)?,
        Action::Send { data } => Reply::Number(group.send(data).await?),
        Action::SendQuietly { data } => Reply::Number(group.send_quietly(data).await?),
        Action::SendTransient { data } => group.send_transient(&data).await.map(done)?,
        Action::Queue { data, is_quiet } => Reply::Number(group.queue(data.into(), is_quiet)?),
        Action::Waiting => Reply::Waiting(group.waiting()?),
        Action::Cancel { id } => Reply::Flag(group.cancel(id)?),
        Action::Flush => group.flush().await.map(done)?,
        Action::Messages { after } => Reply::Messages(match group.id() {
            mls_client::AnyGroupId::Dimls(_) => group.messages(after, kept_messages)?,
            // Those beyond the kept ones are about to be deleted.
            mls_client::AnyGroupId::Logged(_) => {
                let mut stored = group.messages(after, usize::MAX)?;
                stored.split_off(stored.len().saturating_sub(kept_messages))
            }
        }),
        Action::Page { before, limit } => Reply::Messages(group.page(before, limit as usize)?),
        Action::Keys => Reply::Keys(group.keys()?),
        Action::Sync => group.sync().await.map(done)?,
        Action::Leave => group.leave().await.map(done)?,
        Action::Delete => group.delete().await.map(done)?,
        Action::Forget => group.forget().await.map(done)?,
        Action::Accept => group.accept().map(done)?,
        Action::Decline
            if group
                .state()
                .is_ok_and(|state| state.kind != app::GroupKind::Dimls && !state.is_invitation) =>
        {
            return Err(Error::new(ErrorReason::Member, "this is no pending invitation; leave the group"));
        }
        Action::Decline => group.decline().await.map(done)?,
        Action::Rename { name } => group.rename(&name).await.map(done)?,
        Action::SetRights { rights } => group.set_rights(parse_rights(&rights)?).await.map(done)?,
        Action::SetRole { person, role } => group.set_role(&person, parse_role(&role)?).await.map(done)?,
        Action::Post { text, reply_to, thread, expires_in_ms, attachments, files } => {
            let files = files.into_iter().map(|file| {
                app::NewFile::new(file.data, &file.filename, &file.content_type).with_picture(file.picture)
            });
            let expires_in = expires_in_ms.map(Duration::from_millis);
            Reply::Text(
                group
                    .post_files(Post { text, reply_to, thread, expires_in, attachments }, files.collect())
                    .await?,
            )
        }
        Action::React { id, emoji } => group.react(&id, &emoji).await.map(done)?,
        Action::Unreact { id, emoji } => group.unreact(&id, &emoji).await.map(done)?,
        Action::Edit { id, text } => group.edit(&id, &text).await.map(done)?,
        Action::DeleteMessage { id } => group.delete_message(&id).await.map(done)?,
        Action::Timeline { anchor, limit, thread, with_quiet, with_changes } => {
            let mut query = TimelineQuery::default();
            query.anchor = match anchor {
                Anchor::Newest => app::Anchor::Newest,
                Anchor::Before { id } => app::Anchor::Before(id),
                Anchor::After { id } => app::Anchor::After(id),
                Anchor::Around { id } => app::Anchor::Around(id),
                Anchor::FirstUnread => app::Anchor::FirstUnread,
            };
            (query.limit, query.thread) = (limit as usize, thread);
            (query.with_quiet, query.with_changes) = (with_quiet, with_changes);
            Reply::Page(group.load(&query)?)
        }
        Action::Diff { since, limit, thread, with_quiet, with_changes } => {
            let mut query = TimelineQuery::default();
            (query.limit, query.thread) = (limit as usize, thread);
            (query.with_quiet, query.with_changes) = (with_quiet, with_changes);
            Reply::Diff(group.diff(&query, &since)?)
        }
        Action::Retry { id } => group.retry(&id).await.map(done)?,
        Action::Discard { id } => group.discard(&id).map(done)?,
        Action::Item { id } => Reply::Item(group.item(&id)?),
        Action::Mute { for_ms } => group.mute(for_ms.map(Duration::from_millis)).await.map(done)?,
        Action::Unmute => group.unmute().await.map(done)?,
        Action::MutedUntil => group.muted_until()?.map_or(Reply::Done, Reply::Number),
        Action::MarkRead { up_to } => group.mark_read(up_to.as_deref()).map(done)?,
    })
}

fn done((): ()) -> Reply {
    Reply::Done
}

fn parse_rights(names: &[String]) -> Result<Rights, Error> {
    let unknown = |name| {
        Error::malformed(format!(
            "there is no right {name:?}: choose among {}",
            Right::ALL.map(Right::name).join(", ")
        ))
    };
    names
        .iter()
        .map(|name| Right::ALL.into_iter().find(|right| right.name() == name).ok_or_else(|| unknown(name)))
        .collect()
}

fn parse_role(name: &str) -> Result<Role, Error> {
    match name {
        "admin" => Ok(Role::Admin),
        "member" => Ok(Role::Member),
        "banned" => Ok(Role::Banned),
        _ => Err(Error::malformed(format!("there is no role {name:?}: choose admin, member or banned"))),
    }
}
