//! `check`: tests a gateway and its cluster. It inspects the protocol, so it uses the client below the app layer.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use concordat_proto::{
    gateway::v1::{ReadEntriesRequest, SubmitRequest, submit_response::Outcome},
    log::v1::{Entry, content},
};
use mls_client::{
    Committed, GrpcTransport, Identity, NewGroup, Store, app::NewFile, cipher_suites, text::parse_name,
    transport::Transport,
};

use super::{args::Args, session::Session};

/// Makes a group that nobody else is in, submits a commit, submits the same bytes again, reads the commit back, and closes the group.
/// Needs no state file.
pub(super) async fn check(args: &Args, name: &str, with_attachment: bool) -> anyhow::Result<()> {
    let id = parse_name(name).with_context(|| format!("`{name}` is no name"))?;
    let mut store = Store::in_memory()?;
    cipher_suites::load_or_create(&mut store, id.clone(), args.cipher_suite.as_deref())?;
    Session::choose_cipher_suite(args, &mut store).await?;
    let identity = Identity::load(&store)?.context("the check has no identity")?;
    let session = Session::over(args, Path::new(""), store)?;
    session.reach().await?;
    let transport = GrpcTransport::secured(&args.gateway, &id, &args.security()?)?;
    transport.set_device(identity.device_proof());

    let client = session.app.client();
    let group = client.create_group(NewGroup::default()).await.context("creating a group")?;
    let Committed::Accepted { seq, epoch, .. } =
        client.update(&group).await.context("submitting a commit")?
    else {
        bail!("expected the commit to be accepted, but there was nothing to commit");
    };
    session.screen.say(format_args!("accepted: entry {seq}, epoch {epoch}"));

    let request = ReadEntriesRequest { group_id: group.to_bytes(), linearizable: true, ..Default::default() };
    let entries = transport.read_entries(request).await.context("reading the log back")?.entries;
    let read = entries.iter().find(|entry| entry.seq == seq).context("the commit is not in the log")?;
    session.screen.say(format_args!("read back: entry {seq}"));

    let outcome =
        transport.submit(again(&entries, read)?).await.context("submitting the same bytes again")?;
    let Outcome::Accepted(accepted) = outcome else {
        bail!("expected the same answer for the same bytes, got another");
    };
    ensure!(
        (accepted.seq, &accepted.chain_hash) == (seq, &read.chain_hash),
        "expected the same bytes to be entry {seq} again, got entry {}",
        accepted.seq
    );
    session.screen.say(format_args!("submitted again: entry {seq} again"));
    if with_attachment {
        send_picture(&session, &hex::encode(&group)).await.context("sending a picture")?;
    }
    client.close_group(&group).await.context("closing the group")?;
    Ok(())
}

async fn send_picture(session: &Session, group: &str) -> anyhow::Result<()> {
    const PIXEL: &[u8] = b"P1 1 1 0\n";
    let group = session.app.group(group)?;
    let id = group.post_files("", vec![NewFile::new(PIXEL, "check.pbm", "image/x-portable-bitmap")]).await?;
    group.flush().await?;
    let item = group.item(&id)?.context("the post is not in the timeline")?;
    if let Some(failure) = item.failure {
        bail!(failure.message);
    }
    let attachment = item.attachments.first().context("the post has no attachment")?;
    ensure!(
        session.app.attachment_store().download(attachment, |_, _| {}).await? == PIXEL,
        "got another file back"
    );
    session.screen.say("sent a picture, and downloaded it again");
    Ok(())
}

/// The submission that became `entry`.
fn again(entries: &[Entry], entry: &Entry) -> anyhow::Result<SubmitRequest> {
    let parent = entries.iter().find(|other| other.seq + 1 == entry.seq).context("the log has a gap")?;
    match entry.content.as_ref().and_then(|content| content.content.clone()) {
        Some(content::Content::Commit(commit)) => Ok(SubmitRequest {
            message: commit.message,
            welcome: commit.welcome,
            group_info: commit.group_info,
            recipients: commit.recipients,
            parent_state_id: parent.state_id.clone(),
            ..SubmitRequest::default()
        }),
        _ => bail!("expected entry {} to be the commit, got something else", entry.seq),
    }
}
