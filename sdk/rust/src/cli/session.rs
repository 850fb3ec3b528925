//! One client for the time of a command, or of several that were handed over.
//!
//! Whose token or certificate is shown: somebody else's is named here, where it can be said better than by a gateway that takes it for true.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use concordat_proto::{gateway::v1::OfferBranchEntriesRequest, log::v1::Reason};
use futures::{FutureExt, future::join_all};
use mls_client::{
    AnyGroupId, CallError, Client, ClientId, Error, GroupId, GroupKind, GroupView, GrpcTransport, Identity,
    Options, Randomness, Security, Status, Store, SystemClock,
    app::{App, Invitations, Settings},
    dimls::{DgroupId, Records, remote::Remote},
    transport::{Call, Transport},
};
use serde_json::{Map, Value};
use service_kit::{
    channel::hopeless,
    tls::{Credentials, Files, Role},
};
use tokio::{
    sync::{Mutex, mpsc},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::{args::Args, screen::Screen, show};

/// How long a command goes on trying to reach a gateway that it has reached before.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// For how long a gateway that refuses connections is tried at first: it may be starting.
const STARTING: Duration = Duration::from_millis(1000);
/// After which silence a person is told.
const SILENCE: Duration = Duration::from_millis(1700);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Lines that somebody types.
pub(super) type Typed = Arc<Mutex<mpsc::Receiver<String>>>;

/// A client that is open. Clones share it.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) app: App,
    /// The layer below `app`. Most commands report details of the protocol, which only this has.
    pub(super) client: Client,
    pub(super) gateway: String,
    pub(super) state: PathBuf,
    pub(super) screen: Screen,
    /// For `--talk`.
    pub(super) typed: Option<Typed>,
    /// This process has done its own command, and others have to go on by themselves.
    pub(super) ends: CancellationToken,
    transport: Arc<GrpcTransport>,
}

/// The id under which a group of any kind has its local name.
pub(super) fn local_id(group: &AnyGroupId) -> anyhow::Result<GroupId> {
    Ok(GroupId::new(group.as_bytes().to_vec())?)
}

impl Session {
    /// The client in an open store.
    pub(super) fn over(args: &Args, state: &Path, store: Store) -> anyhow::Result<Session> {
        let identity = Identity::load(&store)?.ok_or(Error::NoIdentity)?;
        let security = args.security()?;
        check(&security, identity.client_id())?;
        let transport = Arc::new(GrpcTransport::secured(&args.gateway, identity.client_id(), &security)?);
        let options = Options { patience: RETRY_TIMEOUT, ..Options::default() };
        let client = Client::new(store, transport.clone(), options, Randomness::from_os())?;
        if let Some(key) = args.account_key()? {
            client.set_account_key(&key)?;
        }
        let mut settings = Settings::default();
        settings.invitations = Invitations::List;
        Ok(Session {
            app: App::new(client.clone(), Remote::new(&args.gateway, client.id(), &security)?, settings)?,
            client,
            gateway: args.gateway.clone(),
            state: state.to_owned(),
            screen: Screen::Own,
            typed: None,
            ends: CancellationToken::new(),
            transport,
        })
    }

    /// This session's client, for another command.
    pub(super) fn at(self, screen: Screen, typed: Option<Typed>) -> Session {
        Session { screen, typed, ..self }
    }

    /// This client's name.
    pub(super) fn name(&self) -> String {
        show::name(self.client.id().as_bytes())
    }

    /// Makes sure that there is a gateway, so that a wrong address or certificate is named at once instead of being tried for long. One that
    /// is silent may be far away, and is waited for.
    pub(super) async fn reach(&self) -> Result<(), CallError> {
        self.reach_by(|| self.transport.key_package_status()).await
    }

    /// [`reach`](Session::reach) for talking in a group. For a DeMLS group it asks nothing that needs the nodes, which may be cut off.
    pub(super) async fn reach_for(&self, group: &GroupId) -> Result<(), CallError> {
        if !self.may_branch(group) {
            return self.reach().await;
        }
        let request = OfferBranchEntriesRequest { group_id: group.to_bytes(), entry_ids: Vec::new() };
        match self.reach_by(|| self.transport.offer_branch_entries(request.clone())).await {
            // This client was removed, which it reads in the log next.
            Err(error) if error.reason == Some(Reason::PermissionDenied) => Ok(()),
            reached => reached,
        }
    }

    /// Makes a call that stores its change first. If there is no gateway, it says so at once, and the change stays stored.
    pub(super) async fn change<T>(
        &self,
        group: Option<&GroupId>,
        call: impl Future<Output = Result<T, Error>>,
    ) -> anyhow::Result<T> {
        let known = self.client.waiting_changes()?;
        let unreachable = async {
            let reached = match group {
                Some(group) => self.reach_for(group).await,
                None => self.reach().await,
            };
            match reached {
                Err(error) => Error::from(error),
                Ok(()) => std::future::pending().await,
            }
        };
        let error = tokio::select! {
            // The call stores its change before it first waits.
            biased;
            done = call => match done {
                Ok(done) => return Ok(done),
                Err(error) => error,
            },
            error = unreachable => error,
        };
        let waiting = self.client.waiting_changes()?;
        if let Some(stored) =
            waiting.iter().find(|new| known.iter().all(|old| (&old.group, old.id) != (&new.group, new.id)))
        {
            let flag = if group.is_none() { "--account " } else { "" };
            self.screen.note(format_args!(
                "The change is stored: `flush` or `watch` makes it, and `cancel {flag}{}` takes it back.",
                stored.id
            ));
        }
        Err(error.into())
    }

    pub(super) fn may_branch(&self, group: &GroupId) -> bool {
        self.client.group(group).is_ok_and(|view| view.kind == GroupKind::Demls)
    }

    async fn reach_by<'a, T>(&'a self, ask: impl Fn() -> Call<'a, T>) -> Result<(), CallError> {
        let begun = Instant::now();
        let asking = async {
            loop {
                match ask().await {
                    Err(error) if !is_answer(&error) && begun.elapsed() < STARTING => {
                        if hopeless().now_or_never().is_some() {
                            return Err(error);
                        }
                        sleep(PAUSE).await;
                    }
                    Err(error) if !is_answer(&error) => return Err(error),
                    _ => return Ok(()),
                }
            }
        };
        match timeout(SILENCE, asking).await {
            Ok(reached) => reached,
            Err(_) => {
                self.screen.note(format_args!(
                    "{} does not answer yet: check the address, and what is on the way (firewalls). Trying on.",
                    self.gateway
                ));
                Ok(())
            }
        }
    }

    /// Whether the gateway says that it does not know a group: another cluster is behind it, or it was set up anew.
    pub(super) async fn is_gone(&self, group: &GroupId) -> bool {
        let request =
            concordat_proto::gateway::v1::GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
        let head = self.transport.get_head(request).await;
        head.is_err_and(|error| error.reason == Some(Reason::GroupNotFound))
    }

    /// Whether the gateway says that it lacks a quorum to list this person's groups. A site that is cut off says so by itself, at once.
    pub(super) async fn lacks_quorum_for_own_groups(&self) -> bool {
        let listed = self.transport.list_own_groups(Default::default()).await;
        listed.is_err_and(|error| error.lacks_quorum() && !error.is_cut_off())
    }

    /// Whether the gateway says that a group was deleted.
    pub(super) async fn is_deleted(&self, group: &GroupId) -> bool {
        let request =
            concordat_proto::gateway::v1::GetHeadRequest { group_id: group.to_bytes(), linearizable: false };
        self.transport.get_head(request).await.is_err_and(|error| error.is_deleted())
    }

    /// Whether the gateway was set up anew since this client came to it: it does not know a group that this client is in.
    pub(super) async fn is_anew(&self) -> anyhow::Result<bool> {
        let current = self.current()?;
        Ok(join_all(current.iter().map(|group| self.is_gone(group))).await.contains(&true))
    }

    /// Groups with a log that this client is in; if there is none, those that it is still creating.
    fn current(&self) -> anyhow::Result<Vec<GroupId>> {
        let groups = self.client.groups()?.into_iter();
        let current = groups.filter(|g| !matches!(g.status, Status::Left(_) | Status::Closed));
        let (creating, held): (Vec<_>, Vec<_>) =
            current.partition(|g| g.status == Status::Joining && g.seq == 0);
        Ok(if held.is_empty() { creating } else { held }.into_iter().map(|view| view.group).collect())
    }

    /// The group that is meant: named, or the only one that this client is in.
    pub(super) async fn group(&self, wanted: Option<&str>) -> anyhow::Result<AnyGroupId> {
        if let Some(wanted) = wanted {
            return self.named(wanted);
        }
        let mut current = self.current()?;
        if current.len() > 1 {
            // Those of a cluster that is no more are not meant.
            let gone = join_all(current.iter().map(|group| self.is_gone(group))).await;
            let mut known = gone.into_iter().map(|gone| !gone);
            let left: Vec<_> = current.iter().filter(|_| known.next() == Some(true)).cloned().collect();
            if !left.is_empty() {
                current = left;
            }
        }
        let dgroups = Records::dgroups(&self.client)?;
        match (&current[..], &dgroups[..]) {
            ([one], []) => {
                // Whoever was in another group may still mean that one, and anybody can invite this client.
                let has_ended = |view: &GroupView| {
                    matches!(view.status, Status::Left(_) | Status::Closed)
                        && self.client.is_confirmed(&view.group).unwrap_or(true)
                };
                if !self.client.is_confirmed(one)? && self.client.groups()?.iter().any(has_ended) {
                    let called = self.called(&AnyGroupId::Logged(one.clone()))?;
                    bail!(
                        "this client's only group is an invitation that you have not accepted; to use it, pass --group {called} (see `status`)"
                    );
                }
                Ok(AnyGroupId::Logged(one.clone()))
            }
            ([], [one]) => Ok(AnyGroupId::Dimls(*one)),
            ([], []) => bail!(
                "this client is in no group; create one with `create`, or accept an invitation with `join`"
            ),
            _ => {
                let groups = current
                    .into_iter()
                    .map(AnyGroupId::Logged)
                    .chain(dgroups.into_iter().map(AnyGroupId::Dimls));
                let names = groups.map(|group| self.called(&group)).collect::<anyhow::Result<Vec<_>>>()?;
                bail!(
                    "this client is in {} groups; choose one with --group (see `status`): {}",
                    names.len(),
                    names.join(", ")
                )
            }
        }
    }

    /// A group by its name, its id or the beginning of that.
    fn named(&self, wanted: &str) -> anyhow::Result<AnyGroupId> {
        let logged = self.client.groups()?.into_iter().map(|view| AnyGroupId::Logged(view.group));
        let dgroups = Records::dgroups(&self.client)?.into_iter().map(AnyGroupId::Dimls);
        let (mut matching, start) = (Vec::new(), wanted.to_lowercase());
        for group in logged.chain(dgroups) {
            let id = local_id(&group)?;
            if self.client.group_name(&id)?.as_deref() == Some(wanted) {
                return Ok(group);
            }
            if hex::encode(&id).starts_with(&start) {
                matching.push(group);
            }
        }
        match matching.len() {
            1 => Ok(matching.remove(0)),
            0 => bail!("this client has no group {}; `status` lists its groups", wanted),
            many => bail!("{many} groups begin with {start}; pass more digits"),
        }
    }

    /// The DiMLS group that is meant.
    pub(super) fn dgroup(&self, wanted: Option<&str>) -> anyhow::Result<DgroupId> {
        if let Some(wanted) = wanted {
            return match self.named(wanted) {
                Ok(AnyGroupId::Dimls(id)) => Ok(id),
                _ => bail!("this client has no such DiMLS group; join one with `dgroup join`"),
            };
        }
        match &Records::dgroups(&self.client)?[..] {
            [one] => Ok(*one),
            [] => bail!("this client is in no DiMLS group; join one with `dgroup join`"),
            many => {
                bail!("this client is in {} DiMLS groups; choose one with --id (see `status`)", many.len())
            }
        }
    }

    /// The group that is meant, if it has a log. What is done to it, `what`, has no meaning in DiMLS groups.
    pub(super) async fn logged(&self, wanted: Option<&str>, what: &str) -> anyhow::Result<GroupId> {
        match self.group(wanted).await? {
            AnyGroupId::Logged(group) => Ok(group),
            AnyGroupId::Dimls(_) => bail!(
                "nobody can {what} a group of kind `dimls`: its members are fixed; create another with `create --kind dimls --with NAME`"
            ),
        }
    }

    /// The group that is meant, with or without a gateway. What is done to it, `what`, takes a log.
    pub(super) async fn with_log(&self, wanted: Option<&str>, what: &str) -> anyhow::Result<GroupId> {
        match self.group(wanted).await? {
            AnyGroupId::Logged(group) => Ok(group),
            AnyGroupId::Dimls(_) => {
                bail!("nobody can {what} a group of kind `dimls`: that needs the kind `mls` or `demls`")
            }
        }
    }

    /// What a person calls a group: its name, or the beginning of its id.
    pub(super) fn called(&self, group: &AnyGroupId) -> anyhow::Result<String> {
        let id = local_id(group)?;
        let short = || hex::encode(&id).chars().take(8).collect();
        Ok(self.client.group_name(&id)?.unwrap_or_else(short))
    }

    /// Shows the notices and failed changes that no command has shown yet.
    pub(super) fn show_new_notices(&self) -> anyhow::Result<()> {
        for (group, notice) in self.client.take_new_notices()? {
            self.screen.note(format_args!("* {notice} (group {})", self.called(&AnyGroupId::Logged(group))?));
        }
        for failed in self.client.take_failed_changes()? {
            match &failed.change.group {
                Some(group) => self.screen.note(format_args!(
                    "* {failed} (group {})",
                    self.called(&AnyGroupId::Logged(group.clone()))?
                )),
                None => self.screen.note(format_args!("* {failed}")),
            }
        }
        Ok(())
    }

    /// Gives a group a name that no other group has.
    pub(super) fn give_name(&self, group: &AnyGroupId, name: Option<&str>) -> anyhow::Result<()> {
        if let Some(name) = name
            && self.named(name).is_ok_and(|other| other != *group)
        {
            bail!("another group has that name, or an id that begins with it; choose another name");
        }
        Ok(self.client.name_group(&local_id(group)?, name)?)
    }
}

/// Whether a gateway has answered, though perhaps not what was hoped for.
fn is_answer(error: &CallError) -> bool {
    let refused = matches!(error.code, Code::Unauthenticated | Code::PermissionDenied);
    !refused && (error.reason.is_some() || error.retry_after.is_some() || !error.is_temporary())
}

/// Says what can be done, where the error itself cannot know.
pub(super) fn advised(error: anyhow::Error) -> anyhow::Error {
    let is_unknown =
        |cause: &Error| matches!(cause, Error::Call(call) if call.reason == Some(Reason::GroupNotFound));
    if error.downcast_ref::<Error>().is_some_and(is_unknown) {
        return anyhow!(
            "this gateway does not know the group: it was set up anew, or is another one ({error:#}). Start a group with `create`, and `forget` the old one"
        );
    }
    error
}

/// The client ids of people.
pub(super) fn client_ids(names: &[String]) -> anyhow::Result<Vec<ClientId>> {
    let id =
        |name: &String| mls_client::text::parse_name(name).with_context(|| format!("`{name}` is no name"));
    names.iter().map(id).collect()
}

/// The client id of a new identity.
pub(super) fn own_id(name: &str, device: Option<&str>) -> Result<ClientId, Error> {
    let id = ClientId::new(name.to_owned()).map_err(|error| Error::Invalid(error.to_string()))?;
    let Some(device) = device else { return Ok(id) };
    id.with_device(device).map_err(|error| Error::Invalid(error.to_string()))
}

/// Refuses what is for another person than that of `me`. What cannot be read is for the gateway to judge.
pub(super) fn check(security: &Security, me: &ClientId) -> anyhow::Result<()> {
    let me = me.person();
    let refuse = |what: &str, file: &std::path::Path, whose: &[u8]| {
        bail!(
            "the {what} in {} is {}'s, but the state file is {}'s: choose the other's {what}, or another file with --state",
            file.display(),
            show::name(whose),
            show::name(me.as_bytes())
        )
    };
    if let Some(file) = &security.token
        && let Ok(token) = fs::read_to_string(file)
        && let Some(subject) = other_subject(&token, me.as_bytes())
    {
        return refuse("token", file, subject.as_bytes());
    }
    if let (Some((certificate, key)), Some(ca)) = (&security.certificate, &security.ca) {
        let files = Files { certificate: certificate.clone(), key: key.clone(), ca: ca.clone() };
        let credentials =
            Credentials::load("client", files, SystemClock::shared(), Duration::from_secs(3600))?;
        if let Some(Role::Client(name)) = credentials.identity().map(|identity| identity.role)
            && name != me.as_bytes()
        {
            return refuse("certificate", certificate, &name);
        }
    }
    Ok(())
}

/// Whom a token is for, as it says itself, unless it names `me`. Any claim may: the gateway's operator chooses which.
fn other_subject(token: &str, me: &[u8]) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.trim().split('.').nth(1)?).ok()?;
    let claims: Map<String, Value> = serde_json::from_slice(&claims).ok()?;
    let names_me = claims.values().filter_map(Value::as_str).any(|name| name.as_bytes() == me);
    claims.get("sub")?.as_str().filter(|_| !names_me).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_says_whose_it_is() {
        let token =
            format!("e30.{}.sig\n", URL_SAFE_NO_PAD.encode(br#"{"sub":"bob","email":"b@x","exp":1}"#));
        assert_eq!(other_subject(&token, b"ann").as_deref(), Some("bob"));
        assert_eq!((other_subject(&token, b"bob"), other_subject(&token, b"b@x")), (None, None));
        for bad in ["", "a.b", "a.!.c", "e30.e30.x"] {
            assert_eq!(other_subject(bad, b"ann"), None, "{bad}");
        }
    }
}
