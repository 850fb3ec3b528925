//! The app that a process has opened, for its own command and for those that other processes hand over.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{GetHeadRequest, ListOwnGroupsRequest, OfferBranchEntriesRequest},
    log::v1::Reason,
};
use futures::{FutureExt, future::join_all};
use mls_client::{
    AnyGroupId, CallError, Client, ClientId, Error, GrpcTransport, Identity, Options, Randomness, Security,
    Store, SystemClock,
    app::{self, App, ErrorReason, Group, GroupKind, GroupStatus, Invitations, Settings},
    dimls::remote::Remote,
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

use super::{
    args::{Args, GroupArg},
    screen::Screen,
    show,
};

/// How long a command retries a gateway that it has reached before.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a gateway that refuses connections is retried at first, because it may be starting.
const STARTING: Duration = Duration::from_millis(1000);
/// How long the gateway may be silent before the user gets a warning.
const SILENCE: Duration = Duration::from_millis(1700);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// The lines of standard input.
pub(super) type Typed = Arc<Mutex<mpsc::Receiver<String>>>;

/// An open app, and the terminal of one command. Clones share the app.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) app: App,
    pub(super) gateway: String,
    pub(super) state: PathBuf,
    pub(super) screen: Screen,
    /// For `--talk`.
    pub(super) typed: Option<Typed>,
    /// Cancelled when this process has finished its own command. Other processes then continue by themselves.
    pub(super) ends: CancellationToken,
    transport: Arc<GrpcTransport>,
}

impl Session {
    /// Opens the app in a store that has an identity.
    pub(super) fn over(args: &Args, state: &Path, store: Store) -> anyhow::Result<Session> {
        let identity = Identity::load(&store)?.ok_or(Error::NoIdentity)?;
        let security = args.security()?;
        check(&security, identity.client_id())?;
        let transport = Arc::new(GrpcTransport::secured(&args.gateway, identity.client_id(), &security)?);
        let options = Options { patience: RETRY_TIMEOUT, ..Options::default() };
        let is_read_only = store.is_read_only();
        let client = Client::new(store, transport.clone(), options, Randomness::from_os())?;
        client.set_progress_listener(Some(Arc::new(super::screen::task_bar())));
        if let Some(key) = args.account_key()?.filter(|_| !is_read_only) {
            client.set_account_key(&key)?;
        }
        let mut settings = Settings::default();
        settings.invitations = Invitations::List;
        Ok(Session {
            app: App::new(client, Remote::new(&args.gateway, identity.client_id(), &security)?, settings)?,
            gateway: args.gateway.clone(),
            state: state.to_owned(),
            screen: Screen::Own,
            typed: None,
            ends: CancellationToken::new(),
            transport,
        })
    }

    /// Lets the gateway choose the cipher suite of a new identity, unless the user has.
    pub(super) async fn choose_cipher_suite(args: &Args, store: &mut Store) -> anyhow::Result<()> {
        if let Some(identity) = Identity::load(store)?.filter(|_| args.cipher_suite.is_none()) {
            let security = args.security()?;
            check(&security, identity.client_id())?;
            let transport = GrpcTransport::secured(&args.gateway, identity.client_id(), &security)?;
            mls_client::cipher_suites::follow_gateway(store, transport, mls_client::cipher_suites::PATIENCE)
                .await?;
        }
        Ok(())
    }

    /// The same app, with the terminal of another command.
    pub(super) fn at(self, screen: Screen, typed: Option<Typed>) -> Session {
        Session { screen, typed, ..self }
    }

    /// This client's name.
    pub(super) fn name(&self) -> String {
        show::person(&self.app.id())
    }

    /// Probes the gateway, so that a wrong address or certificate is reported at once and not after all retries. A
    /// silent gateway may be far away, and counts as reachable.
    pub(super) async fn reach(&self) -> Result<(), CallError> {
        self.reach_by(|| self.transport.key_package_status()).await
    }

    /// Like [`reach`](Session::reach). For a DeMLS group, the probe does not need the nodes, which may be cut off.
    pub(super) async fn reach_for(&self, group: &Group) -> Result<(), CallError> {
        if !may_branch(group) {
            return self.reach().await;
        }
        let request = OfferBranchEntriesRequest { group_id: id_of(group), entry_ids: Vec::new() };
        match self.reach_by(|| self.transport.offer_branch_entries(request.clone())).await {
            // This client was removed, which it reads in the log next.
            Err(error) if error.reason == Some(Reason::PermissionDenied) => Ok(()),
            reached => reached,
        }
    }

    /// Reads a group to its end.
    pub(super) async fn sync(&self, group: &Group) -> anyhow::Result<()> {
        self.reach_for(group).await?;
        Ok(group.sync().await?)
    }

    /// Like [`sync`](Session::sync), for a command that also works offline.
    pub(super) async fn refresh(&self, group: &Group) {
        if self.app.is_paused() {
            return;
        }
        if let Err(error) = self.sync(group).await {
            self.screen.note(format_args!("The group may be out of date: {}", advised(error)));
        }
    }

    /// Sends a group's outbox.
    pub(super) async fn deliver(&self, group: &Group) -> anyhow::Result<()> {
        self.reach_for(group).await.context(unsent(group))?;
        group.deliver().await.context(unsent(group))
    }

    /// Makes a call that stores its change first. Fails at once if there is no gateway, and the change stays stored.
    pub(super) async fn change<T>(
        &self,
        group: Option<&Group>,
        call: impl Future<Output = Result<T, app::Error>>,
    ) -> anyhow::Result<T> {
        let known = self.app.waiting_changes()?;
        let reached = async {
            match group {
                Some(group) => self.reach_for(group).await,
                None => self.reach().await,
            }
        };
        let error: anyhow::Error = tokio::select! {
            // The call stores its change before it first waits.
            biased;
            done = call => match done {
                Ok(done) => return Ok(done),
                Err(error) => error.into(),
            },
            Err(error) = reached => error.into(),
        };
        let waiting = self.app.waiting_changes()?;
        if let Some(stored) = waiting
            .iter()
            .find(|new| known.iter().all(|old| (&old.group_id, old.id) != (&new.group_id, new.id)))
        {
            let flag = if group.is_none() { "--account " } else { "" };
            self.screen.note(format_args!(
                "The change is stored: `flush` or `watch` makes it, and `cancel {flag}{}` takes it back.",
                stored.id
            ));
        }
        Err(error)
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
                    "{} does not answer yet: check the address, and what is on the way (firewalls). Retrying.",
                    self.gateway
                ));
                Ok(())
            }
        }
    }

    /// Whether the gateway does not know a group, because it was reset or belongs to another cluster.
    pub(super) async fn is_gone(&self, group: &Group) -> bool {
        let head = self.transport.get_head(GetHeadRequest { group_id: id_of(group), linearizable: true });
        head.await.is_err_and(|error| error.reason == Some(Reason::GroupNotFound))
    }

    /// Whether the gateway reports that a group was deleted.
    pub(super) async fn is_deleted(&self, group: &Group) -> bool {
        let head = self.transport.get_head(GetHeadRequest { group_id: id_of(group), linearizable: false });
        head.await.is_err_and(|error| error.is_deleted())
    }

    /// Whether listing this person's groups would wait for a quorum. At a site that is cut off, it fails at once.
    pub(super) async fn lacks_quorum_for_own_groups(&self) -> bool {
        let request = ListOwnGroupsRequest { allow_partial: true, ..Default::default() };
        let listed = self.transport.list_own_groups(request).await;
        listed.is_err_and(|error| error.lacks_quorum() && !error.is_cut_off())
    }

    /// Whether the gateway was reset: it does not know a group that this client is in.
    pub(super) async fn was_reset(&self) -> anyhow::Result<bool> {
        let current = self.current()?;
        Ok(join_all(current.iter().map(|group| self.is_gone(group))).await.contains(&true))
    }

    /// The MLS and DeMLS groups that this client is in, or else those that it is still creating.
    fn current(&self) -> anyhow::Result<Vec<Group>> {
        let (mut joined, mut creating) = (Vec::new(), Vec::new());
        for group in self.app.groups()?.into_iter().filter(|group| !is_dimls(group)) {
            let state = group.state()?;
            match state.status {
                GroupStatus::Joining if state.seq == 0 && state.inviter.is_none() => creating.push(group),
                GroupStatus::Joining | GroupStatus::Member => joined.push(group),
                _ => {}
            }
        }
        Ok(if joined.is_empty() { creating } else { joined })
    }

    /// The DiMLS groups that this client is in.
    pub(super) fn dgroups(&self) -> Vec<Group> {
        self.app.dgroups().ids().into_iter().map(|id| self.app.handle(AnyGroupId::Dimls(id))).collect()
    }

    /// The group that `--group` selects, or else the only one that this client is in.
    pub(super) async fn group(&self, wanted: &GroupArg) -> anyhow::Result<Group> {
        if let Some(wanted) = &wanted.id {
            return self.named(wanted);
        }
        let mut current = self.current()?;
        if current.len() > 1 {
            // Groups from before a reset of the gateway do not count, unless there are no others.
            let gone = join_all(current.iter().map(|group| self.is_gone(group))).await;
            if gone.contains(&false) {
                current =
                    current.into_iter().zip(gone).filter(|(_, gone)| !gone).map(|(group, _)| group).collect();
            }
        }
        current.extend(self.dgroups());
        match &current[..] {
            [one] if !is_dimls(one) && one.state()?.is_unaccepted && self.has_former_group()? => bail!(
                "this client's only group is an invitation that you have not accepted; to use it, pass --group {} (see `status`)",
                show::called(one)
            ),
            [one] => Ok(one.clone()),
            [] => bail!(
                "this client is in no group; create one with `create`, or accept an invitation with `join`"
            ),
            many => bail!(
                "this client is in {} groups; choose one with --group (see `status`): {}",
                many.len(),
                Vec::from_iter(many.iter().map(show::called)).join(", ")
            ),
        }
    }

    /// The user may still mean a group that has ended, and anybody can invite this client to a new one.
    fn has_former_group(&self) -> anyhow::Result<bool> {
        let states: Vec<_> = self.app.groups()?.iter().map(Group::state).collect::<Result<_, _>>()?;
        Ok(states.iter().any(|state| has_ended(state.status) && !state.is_unaccepted))
    }

    /// Finds a group by its local name, its id or a prefix of its id.
    pub(super) fn named(&self, wanted: &str) -> anyhow::Result<Group> {
        let (mut matching, start) = (Vec::new(), wanted.to_lowercase());
        for group in self.app.groups()? {
            if group.local_name()?.as_deref() == Some(wanted) {
                return Ok(group);
            }
            if group.id().to_string().starts_with(&start) {
                matching.push(group);
            }
        }
        match matching.len() {
            1 => Ok(matching.remove(0)),
            0 => bail!("this client has no group {wanted}; `status` lists its groups"),
            many => bail!("{many} groups begin with {start}; pass more digits"),
        }
    }

    /// The DiMLS group that `--id` selects, or else the only one.
    pub(super) fn dgroup(&self, wanted: Option<&str>) -> anyhow::Result<Group> {
        if let Some(wanted) = wanted {
            let named = self.named(wanted).ok().filter(is_dimls);
            return named.context("this client has no such DiMLS group; join one with `dgroup join`");
        }
        match &self.dgroups()[..] {
            [one] => Ok(one.clone()),
            [] => bail!("this client is in no DiMLS group; join one with `dgroup join`"),
            many => {
                bail!("this client is in {} DiMLS groups; choose one with --id (see `status`)", many.len())
            }
        }
    }

    /// Like [`group`](Session::group), for a command that DiMLS groups do not support.
    pub(super) async fn with_log(&self, wanted: &GroupArg, action: &str) -> anyhow::Result<Group> {
        let group = self.group(wanted).await?;
        ensure!(
            !is_dimls(&group),
            "nobody can {action} a group of kind `dimls`: it gets no new members and has no log; create another group, with other members or of the kind `mls` or `demls`"
        );
        Ok(group)
    }

    /// Gives a group a local name that selects no other group.
    pub(super) fn give_name(&self, group: &Group, name: Option<&str>) -> anyhow::Result<()> {
        ensure!(
            !name.is_some_and(|name| self.named(name).is_ok_and(|other| other != *group)),
            "another group has that name, or an id that begins with it; choose another name"
        );
        Ok(group.set_local_name(name)?)
    }

    /// Makes a call, and then prints the problems that it has met and the notices that no command has shown yet.
    pub(super) fn reporting<T>(&self, call: impl Future<Output = T>) -> impl Future<Output = T> {
        let mut events = self.app.events();
        Box::pin(call).inspect(move |_| {
            while let Some(event) = events.try_next() {
                show::warning(&self.screen, &event);
            }
        })
    }
}

pub(super) fn is_dimls(group: &Group) -> bool {
    matches!(group.id(), AnyGroupId::Dimls(_))
}

pub(super) fn may_branch(group: &Group) -> bool {
    !is_dimls(group) && group.state().is_ok_and(|state| state.kind == GroupKind::Demls)
}

pub(super) fn has_ended(status: GroupStatus) -> bool {
    !matches!(status, GroupStatus::Joining | GroupStatus::Member)
}

fn id_of(group: &Group) -> Bytes {
    Bytes::copy_from_slice(group.id().as_bytes())
}

/// The context of an error after which the outbox is not empty.
pub(super) fn unsent(group: &Group) -> &'static str {
    match is_dimls(group) {
        true => "not sent yet; the next command tries again",
        false => "it stays in the outbox, and `flush` or `watch` sends it",
    }
}

/// Whether the error comes from a gateway that accepts this client.
fn is_answer(error: &CallError) -> bool {
    let refused = matches!(error.code, Code::Unauthenticated | Code::PermissionDenied);
    !refused && (error.reason.is_some() || error.retry_after.is_some() || !error.is_temporary())
}

/// Adds the remedy in terms of this program's commands, which the app layer does not know.
pub(super) fn advised(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<app::Error>().map(|error| error.reason) {
        Some(ErrorReason::GroupNotFound) => anyhow!(
            "this gateway does not know the group: it was set up anew, or is another one ({error:#}). Start a group with `create`, and `forget` the old one"
        ),
        Some(ErrorReason::ForeignState) => anyhow!(
            "the state that the gateway offers is not signed by any member that this client knows, so it may be forged (FOREIGN_STATE). If the operator has restored a backup, run `rejoin --trust-gateway`. If all members have changed, run `forget --anyway` on the group and ask for an invitation"
        ),
        Some(ErrorReason::Unavailable) => anyhow!("{error:#}. The address is set with --gateway"),
        _ => error,
    }
}

/// The client id of a new identity.
pub(super) fn own_id(name: &str, device: Option<&str>) -> Result<ClientId, Error> {
    let id = ClientId::new(name.to_owned()).map_err(|error| Error::Invalid(error.to_string()))?;
    let Some(device) = device else { return Ok(id) };
    id.with_device(device).map_err(|error| Error::Invalid(error.to_string()))
}

/// Rejects another person's token or certificate. The gateway would accept it, and report confusing errors later.
/// Credentials that cannot be parsed are left to the gateway.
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

/// The token's subject, unless a claim names `me`. The gateway's operator chooses which claim names the client.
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
