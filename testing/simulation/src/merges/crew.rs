//! One group and the apps of its people, on state files. It makes the calls of a history, and notes how they were answered.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use futures::future::try_join_all;
use group_log::{
    GroupId,
    roles::{Rights, Role},
};
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Security, Store,
    app::{App, Error, ErrorReason, EventKind, Events, Group, GroupKind, GroupStatus, NewGroup, Settings},
    dimls::remote::Remote,
};
use testbed::wait::until;
use tokio::time::timeout;

use super::{
    cast::{ANN, Cast, DeviceId, Person, Place},
    ledger::{Change, Knowledge, Ledger, Register, Value},
    plan::Act,
};
use crate::world::World;

/// A call is answered within this time, unless it needs somebody who is out of reach. That includes the time in which a cut is noticed.
const ANSWERED_WITHIN: Duration = Duration::from_secs(40);

pub(super) struct Crew<'h> {
    pub(super) cast: &'h Cast,
    world: &'h World,
    rng: Randomness,
    /// Whether Ann renews her keys whenever a line is cut, so that every branch loses.
    pub(super) rotates: bool,
    pub(super) id: GroupId,
    pub(super) devices: Vec<Device>,
    pub(super) ledger: Ledger,
    pub(super) posts: Vec<Post>,
    /// The places whose gateways have been registered for the group. No other can start a branch.
    pub(super) served: Vec<Place>,
    /// The places whose gateways were evicted, and are still cut off.
    pub(super) evicted: Vec<Place>,
    /// Those of them that have had a contact since, and so may have given up their branches.
    pub(super) readmitted: Vec<Place>,
    /// What was wrong with the answers to calls.
    pub(super) faults: Vec<String>,
}

#[derive(Default)]
pub(super) struct Device {
    place: Option<Place>,
    process: Option<(App, Events)>,
    is_retired: bool,
    pub(super) has_moved: bool,
    pub(super) has_left: bool,
    /// How many posts there were when it last was out, and so deleted its keys.
    pub(super) out_after_posts: usize,
    /// It has had to wait for a new leaf.
    pub(super) has_lost_its_leaf: bool,
    /// How many posts there were when it was last told that it has missed some.
    pub(super) missed_after_posts: usize,
    /// The texts that it has decrypted, whether or not it shows them.
    pub(super) read: BTreeSet<String>,
    /// The subjects of the changes that it was told have failed.
    pub(super) failures: Vec<String>,
    pub(super) was_told_to_leave: bool,
}

pub(super) struct Post {
    pub(super) text: String,
    pub(super) author: DeviceId,
    place: Place,
    pub(super) knew: Knowledge,
    pub(super) is_accepted: bool,
    /// The devices that were closed, out of reach, or yet to join by themselves.
    pub(super) absent: Vec<DeviceId>,
    /// The devices whose invitation a site had yet to report, and that the author did not list. A post does not wait for an addition.
    pub(super) awaited: Vec<DeviceId>,
    /// The devices that the author did not list as members.
    pub(super) unlisted: Vec<DeviceId>,
    /// Its gateway was evicted before it had reported the post, so only its author can deliver it.
    pub(super) is_late: bool,
    is_reported: bool,
}

/// `None` if the client goes on trying.
type Answer = Option<Result<(), Error>>;

async fn answer(call: impl Future<Output = Result<(), Error>>) -> Answer {
    let answer = timeout(ANSWERED_WITHIN, Box::pin(call)).await.ok();
    answer.filter(|answer| !answer.as_ref().is_err_and(|error| error.is_temporary))
}

fn rights(members_have_rights: bool) -> Rights {
    if members_have_rights { Rights::EVERYBODY } else { Rights::ADMINS_ONLY }
}

impl<'h> Crew<'h> {
    /// Starts the apps, and returns when all members have joined.
    pub(super) async fn gather(
        cast: &'h Cast,
        world: &'h World,
        seed: u64,
        rotates: bool,
    ) -> anyhow::Result<Self> {
        let mut crew = Self {
            cast,
            world,
            rng: Randomness::from_seed(seed << 1 | u64::from(rotates)),
            rotates,
            id: GroupId::new(if rotates { "losing" } else { "winning" })?,
            devices: cast.devices().map(|_| Device::default()).collect(),
            ledger: Ledger::new(cast),
            posts: Vec::new(),
            served: Vec::new(),
            evicted: Vec::new(),
            readmitted: Vec::new(),
            faults: Vec::new(),
        };
        let homes = cast.devices().filter_map(|device| Some((device, cast.home(device)?)));
        let apps: Vec<_> =
            homes.map(|(device, home)| crew.connect(device, home)).collect::<Result<_, _>>()?;
        try_join_all(apps.iter().map(App::start)).await?;
        let new = NewGroup {
            kind: GroupKind::Demls,
            id: Some(crew.id.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect()),
            members: cast.members[1..].iter().map(|person| crew.person_id(*person)).collect(),
            name: Some("0".into()),
            rights: cast.members_have_rights.map(rights),
        };
        let group = apps[ANN.0].create(new).await?;
        for admin in cast.admins.iter().skip(1) {
            group.set_role(&crew.person_id(*admin), Role::Admin).await?;
        }
        let is_awaited = |device| cast.members.contains(&cast.owner(device)) && !crew.shows_member(device);
        until("all members to join", 3 * ANSWERED_WITHIN, || (!crew.running().any(is_awaited)).then_some(()))
            .await?;
        Ok(crew)
    }

    /// The two crews of a history share their servers, and no accounts.
    pub(super) fn person_id(&self, person: Person) -> String {
        format!("{person:?}{}", if self.rotates { "" } else { "2" })
    }

    pub(super) fn client_id(&self, device: DeviceId) -> String {
        format!("{};device={device:?}", self.person_id(self.cast.owner(device)))
    }

    pub(super) fn running(&self) -> impl Iterator<Item = DeviceId> {
        self.cast.devices().filter(|device| self.devices[device.0].process.is_some())
    }

    pub(super) fn running_at(&self, place: Place) -> Vec<DeviceId> {
        self.running().filter(|device| self.devices[device.0].place == Some(place)).collect()
    }

    /// The handle of a running app.
    pub(super) fn group(&self, device: DeviceId) -> Option<Group> {
        self.devices[device.0].process.as_ref().map(|(app, _)| app.handle((&self.id).into()))
    }

    pub(super) fn shows(&self, device: DeviceId, status: GroupStatus) -> bool {
        self.group(device).and_then(|group| group.state().ok()).is_some_and(|state| state.status == status)
    }

    pub(super) fn shows_member(&self, device: DeviceId) -> bool {
        self.shows(device, GroupStatus::Member)
    }

    /// Opens a device's state. Its app does not run yet.
    fn connect(&mut self, device: DeviceId, place: Place) -> anyhow::Result<App> {
        let name = self.client_id(device);
        let (id, mut store) = (ClientId::new(name.clone())?, Store::open(Path::new(&name))?);
        if Identity::load(&store)?.is_none() {
            Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
        }
        let (network, security) = (self.world.ground().caller.network().clone(), Security::default());
        let url = format!("http://{}", self.world.gateway_address(place.gateway()));
        let transport = Arc::new(GrpcTransport::over(network.clone(), &url, &id, &security)?);
        let options = Options { one_time_key_packages: 2, ..Options::default() };
        let client = Client::new(store, transport, options, self.rng.fork())?;
        let app = App::new(client, Remote::over(network, &url, &id, &security)?, Settings::default())?;
        self.devices[device.0].place = Some(place);
        self.devices[device.0].process = Some((app.clone(), app.events()));
        Ok(app)
    }

    /// Reads the events of all apps. Returns whether any has made progress.
    pub(super) fn observe(&mut self) -> bool {
        let mut has_news = false;
        for (number, device) in self.devices.iter_mut().enumerate() {
            while let Some(event) = device.process.as_mut().and_then(|(_, events)| events.try_next()) {
                match &event.kind {
                    EventKind::Changed { .. } | EventKind::Connection { .. } => continue,
                    EventKind::Message { message, .. } => _ = device.read.insert(message.text.clone()),
                    EventKind::ChangeFailed { change, .. } => device.failures.push(change.subject.clone()),
                    EventKind::Missed { .. } => device.missed_after_posts = self.posts.len(),
                    EventKind::WentBack { to: None, .. } => device.has_lost_its_leaf = true,
                    EventKind::Conflict { member, .. } => device.failures.push(member.clone()),
                    // Somebody who has left sees the new invitation.
                    EventKind::Joined => device.was_told_to_leave |= device.has_left,
                    EventKind::Left { .. } => {
                        (device.was_told_to_leave, device.out_after_posts) = (true, self.posts.len())
                    }
                    _ => {}
                }
                has_news |= !matches!(event.kind, EventKind::Problem { .. } | EventKind::Quorum { .. });
                tracing::info!(self.rotates, "{}: {:?}", self.cast.name(DeviceId(number)), event.kind);
            }
        }
        for device in self.cast.devices() {
            let state = self.devices[device.0].was_told_to_leave.then(|| self.group(device)?.state().ok());
            if state.flatten().is_some_and(|of| matches!(of.status, GroupStatus::Left | GroupStatus::Removed))
            {
                self.devices[device.0].out_after_posts = self.posts.len();
            }
        }
        has_news
    }

    /// Does nothing if the device cannot do it now. `label` makes the text of a post unique.
    pub(super) async fn act(&mut self, device: DeviceId, act: Act, label: &str) -> anyhow::Result<()> {
        match act {
            Act::Call(change) => self.call(device, change).await,
            Act::Post => self.post(device, label).await,
            Act::Close => self.close(device).await,
            Act::Open(place) => self.open(device, place).await?,
        }
        Ok(())
    }

    async fn close(&mut self, device: DeviceId) {
        self.observe();
        if let Some((app, _)) = self.devices[device.0].process.take() {
            app.stop().await;
        }
    }

    async fn open(&mut self, device: DeviceId, place: Place) -> anyhow::Result<()> {
        if self.devices[device.0].is_retired {
            return Ok(());
        }
        self.close(device).await;
        let (from, app) = (self.devices[device.0].place, self.connect(device, place)?);
        let has_started = answer(app.start()).await.transpose().context("an app does not start")?.is_some();
        app.run();
        if let Some(from) = from {
            self.ledger.leak(from, place);
            if from != place && self.evicted.contains(&from) {
                self.ledger.repeat_leave(device);
            }
            self.devices[device.0].has_moved |= from != place;
            return Ok(());
        }
        let is_out =
            self.ledger.at(place).is(Register::Presence(self.cast.owner(device)), Value::Out) == Some(true);
        let joins = until("", ANSWERED_WITHIN, || (is_out || self.shows_member(device)).then_some(()));
        let has_joined = joins.await.is_ok();
        self.ledger.record(device, place, Change::SignIn, has_started && has_joined);
        Ok(())
    }

    fn member(&self, device: DeviceId) -> Option<(App, Group, Place)> {
        let Device { place, process, .. } = &self.devices[device.0];
        let member = (process.as_ref()?.0.clone(), self.group(device)?, (*place)?);
        self.shows_member(device).then_some(member)
    }

    async fn call(&mut self, author: DeviceId, change: Change) {
        let Some((app, group, place)) = self.member(author) else { return };
        let stays = |other| {
            self.shows_member(other)
                && self.ledger.at(place).is(Register::Device(other), Value::Allowed) == Some(true)
        };
        let answer = match change {
            Change::Invite(person) => answer(group.invite(&[self.person_id(person)])).await,
            Change::Remove(person) => answer(group.remove(&[self.person_id(person)])).await,
            Change::Leave => answer(group.leave()).await,
            Change::SetRole(person, role) => answer(group.set_role(&self.person_id(person), role)).await,
            Change::SetRights(members_have_rights) => {
                answer(group.set_rights(rights(members_have_rights))).await
            }
            Change::Rename(number) => answer(group.rename(&number.to_string())).await,
            // A person without a device is out of every group, which is another story.
            Change::SignOut if self.cast.siblings(author).any(stays) => answer(app.sign_out()).await,
            Change::Revoke(other) if self.devices[other.0].place.is_some() => {
                answer(app.revoke_client(&self.client_id(other))).await
            }
            Change::SignIn | Change::SignOut | Change::Revoke(_) => return,
        };
        tracing::info!(self.rotates, "{}: {change:?} is answered {answer:?}", self.cast.name(author));
        if matches!(answer, Some(Err(_))) {
            return;
        }
        let (view, (register, value)) = (self.ledger.at(place), self.ledger.writes(author, change)[0]);
        let changes = view.is(register, value) == Some(false);
        if answer.is_some() && changes && view.permits(author, change) == Some(false) {
            let author = self.cast.name(author);
            self.faults.push(format!(
                "authority: {author} lacked the permission for {change:?}, which was acknowledged"
            ));
        }
        // A device that is still leaving only keeps its request, which may or may not outlast a new invitation.
        let Device { has_left, was_told_to_leave, .. } = self.devices[author.0];
        let is_repeated = change == Change::Leave && has_left && !was_told_to_leave;
        // A device that has joined elsewhere cannot read this gateway's branch, so to it the invitee may be a member already.
        let may_be_needless = matches!(change, Change::Invite(_))
            && self.devices[author.0].has_moved
            && self.ledger.may_be_unknown_at(author, place);
        self.ledger.record(author, place, change, answer.is_some() && !is_repeated && !may_be_needless);
        self.devices[author.0].has_left |= change == Change::Leave;
        if let Register::Device(retired) = register {
            self.close(retired).await;
            self.devices[retired.0].is_retired = true;
        }
    }

    async fn post(&mut self, author: DeviceId, label: &str) {
        let Some((_, group, place)) = self.member(author) else { return };
        let (text, mut id) = (format!("post {label}"), String::new());
        let answer = answer(async {
            id = group.post(text.as_str()).await?;
            group.flush().await
        })
        .await;
        let failure = group.item(&id).ok().flatten().and_then(|item| item.failure);
        let is_accepted = matches!(answer, Some(Ok(()))) && failure.is_none();
        let is_in = self.ledger.at(place).is(Register::Presence(self.cast.owner(author)), Value::In);
        // A post keeps its place behind its author's invitations and removals.
        let may_wait = self.ledger.has_unanswered(author)
            // A device that has asked to leave learns of a new invitation only by its Welcome.
            || matches!(&answer, Some(Err(error)) if error.reason == ErrorReason::Leaving)
            || (self.devices[author.0].has_moved
                && (self.ledger.may_be_unable_to_remove(author, place)
                    || self.ledger.may_be_unknown_at(author, place)
                    // The eviction has let it delete the states that this gateway continues from.
                    || self.evicted.contains(&place)))
            // The contact may have ended before the Welcome of a device that only the old branch has.
            || (self.readmitted.contains(&place) && self.ledger.may_be_unknown_at(author, Place::Shore))
            || (self.ledger.is_cut_off(place) && !self.served.contains(&place));
        if !is_accepted && is_in == Some(true) && !may_wait {
            let author = self.cast.name(author);
            self.faults
                .push(format!("fallback: {text} of {author} was not accepted: {answer:?}, {failure:?}"));
        }
        let (knew, is_reported) = (self.ledger.knowledge(place), !self.ledger.is_cut_off(place));
        let is_absent = |device: &DeviceId| {
            let Device { place: at, process, .. } = &self.devices[device.0];
            let is_apart = at.is_none_or(|at| at != place && (self.ledger.is_cut_off(at) || !is_reported));
            // One that has to join by itself looks for its person's groups only now and then.
            process.is_none()
                || is_apart
                || (self.ledger.was_invited_without(*device) && !self.shows_member(*device))
        };
        let absent = self.cast.devices().filter(is_absent).collect();
        let listed = group.state().map(|state| state.members).unwrap_or_default();
        let unlisted =
            Vec::from_iter(self.cast.devices().filter(|of| !listed.contains(&self.client_id(*of))));
        let awaited =
            unlisted.iter().copied().filter(|of| self.ledger.may_be_unknown_at(*of, Place::Shore)).collect();
        self.posts.push(Post {
            text,
            author,
            place,
            knew,
            is_accepted,
            absent,
            awaited,
            unlisted,
            is_late: false,
            is_reported,
        });
    }

    pub(super) async fn rotate(&self) -> anyhow::Result<()> {
        match self.group(ANN).filter(|_| self.rotates) {
            Some(group) => Ok(answer(group.update()).await.context("Ann cannot renew her keys")??),
            None => Ok(()),
        }
    }

    /// The place is connected again, and has reported everything.
    pub(super) fn note_heal(&mut self, place: Place) {
        let was_evicted = self.evicted.contains(&place);
        self.evicted.retain(|other| *other != place);
        self.readmitted.retain(|other| *other != place);
        self.ledger.doubt_names(place, was_evicted, |device| self.devices[device.0].process.is_some());
        self.ledger.heal(place);
        for post in self.posts.iter_mut().filter(|post| post.place == place && !post.is_reported) {
            (post.is_reported, post.is_late) = (true, was_evicted);
        }
    }
}
