//! A device: an app on a state file, with a place of its own on the network and a clock that may be wrong.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use group_log::dimls::DgroupId;
use mls_client::{
    AnyGroupId, Client, DEFAULT_CIPHERSUITE, Event, GrpcTransport, Identity, KeyPolicy, Options, Security,
    Store, WallClock,
    app::{App, Conversation, Events, Group, Invitations, Settings},
    dimls::{self, groups::Heard, remote::Remote},
};
use simulation::{wire::Party, world::gateway_party};
use tokio::sync::broadcast::{Receiver, error::TryRecvError};

use super::{
    diffs::Views,
    holdings::Holdings,
    ledger::Ledger,
    now_ms,
    reference::{Id, Reference, person_of},
    tap::Tap,
};
use crate::support::{Service, id};

/// Ahead by so many milliseconds.
pub(crate) struct WrongClock(pub(crate) i64);

impl WallClock for WrongClock {
    fn now_ms(&self) -> u64 {
        now_ms().saturating_add_signed(self.0)
    }
}

struct Process {
    app: App,
    events: Events,
    from_logs: Receiver<Event>,
    from_streams: Receiver<(DgroupId, Heard)>,
}

/// What the user has seen on a device.
#[derive(Default)]
pub(super) struct Seen {
    /// Marked here, imported as read, or rightly cleared by another device.
    pub(super) read: BTreeSet<Id>,
    /// Those that were unread until the user marked them here.
    pub(super) marked: BTreeSet<Id>,
    /// Their groups, for which the device shares a position.
    pub(super) has_marked_in: BTreeSet<AnyGroupId>,
    pub(super) notified: BTreeSet<Id>,
    undone: BTreeSet<Id>,
    pub(super) views: Views,
}

impl Seen {
    pub(super) fn forget_undone(&mut self, reference: &Reference) {
        for id in reference.undone().filter(|id| self.undone.insert((*id).clone())) {
            [&mut self.read, &mut self.marked, &mut self.notified]
                .into_iter()
                .for_each(|ids| _ = ids.remove(id));
        }
    }
}

/// What the user has just done to the outbox.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deed {
    Nothing,
    Wrote,
    TookBack,
}

pub(super) struct Device {
    pub(super) name: String,
    party: Party,
    pub(super) site: usize,
    pub(super) clock_ahead_ms: i64,
    pub(super) is_offline: bool,
    /// A lost device has none.
    process: Option<Process>,
    pub(super) has: Holdings,
    pub(super) seen: Seen,
}

fn drain<T: Clone>(receiver: &mut Receiver<T>) -> Vec<T> {
    let next = || match receiver.try_recv() {
        Err(TryRecvError::Lagged(_)) => panic!("events were dropped"),
        received => received.ok(),
    };
    std::iter::from_fn(next).collect()
}

impl Device {
    pub(super) fn new(name: &str, number: usize, site: usize, clock_ahead_ms: i64) -> Self {
        // The last digit is that of all clients.
        let party = 10 * (number as Party + 1);
        let (has, seen) = (Holdings::new(name), Seen::default());
        Device { name: name.into(), party, site, clock_ahead_ms, is_offline: false, process: None, has, seen }
    }

    pub(super) fn person(&self) -> &str {
        person_of(&self.name)
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn app(&self) -> &App {
        &self.process.as_ref().unwrap().app
    }

    pub(super) async fn start(&mut self, service: &Service, ledger: &Ledger) {
        let (me, mut store) = (id(&self.name), Store::open(Path::new(&self.name)).unwrap());
        if Identity::load(&store).unwrap().is_none() {
            Identity::create(&mut store, me.clone(), DEFAULT_CIPHERSUITE).unwrap();
        }
        let (network, security) = (service.world.wire().join(self.party), Security::default());
        let address = &service.world.ground().gateways[self.site];
        let gateway = GrpcTransport::over(Arc::clone(&network), address, &me, &security).unwrap();
        let tap = Arc::new(Tap {
            client: self.name.clone(),
            gateway,
            submissions: Arc::clone(&ledger.submissions),
        });
        let (rng, clock) = (service.rng.fork(), Arc::new(WrongClock(self.clock_ahead_ms)));
        let client =
            Client::with_key_policy(store, tap, Options::default(), rng, KeyPolicy::default(), clock)
                .unwrap();
        let mut settings = Settings::default();
        if self.person() != "ann" {
            settings.invitations = Invitations::Ask;
        }
        let app =
            App::new(client, Remote::over(network, address, &me, &security).unwrap(), settings).unwrap();
        let (events, from_logs, from_streams) = (app.events(), app.client().events(), app.dgroups().events());
        app.start().await.unwrap();
        self.process = Some(Process { app, events, from_logs, from_streams });
    }

    pub(super) async fn stop(&mut self, service: &Service, ledger: &mut Ledger) {
        self.app().stop().await;
        ledger.catch_up(service);
        self.observe(service, ledger, Deed::Nothing);
        self.process = None;
    }

    pub(super) fn set_offline(&mut self, service: &Service, is_offline: bool) {
        let (wire, gateway) = (service.world.wire(), gateway_party(self.site as u64 + 1));
        for (from, to) in [(self.party, gateway), (gateway, self.party)] {
            if is_offline { wire.cut(from, to) } else { wire.mend(from, to) }
        }
        if is_offline {
            wire.break_off(self.party, gateway);
        }
        self.is_offline = is_offline;
    }

    /// Notes what the device has received and sent since the last call.
    pub(super) fn observe(&mut self, service: &Service, ledger: &mut Ledger, deed: Deed) {
        let Process { app, events, from_logs, from_streams } = self.process.as_mut().unwrap();
        // An app reads its events, and some invitations are accepted only then.
        while events.try_next().is_some() {}
        let groups = app.groups().unwrap();
        for group in &groups {
            ledger.follow(service, group.id());
            self.has.groups.entry(group.id().clone()).or_default();
        }
        for Event { group, kind } in drain(from_logs) {
            let group = AnyGroupId::Logged(group);
            ledger.follow(service, &group);
            self.has.hear(ledger, &group, kind);
        }
        self.has
            .unanswered
            .retain(|group| app.handle(group.clone()).state().is_ok_and(|state| state.is_unaccepted));
        for (group, heard) in drain(from_streams) {
            if let Heard::Event(dimls::Event::Message(message)) = heard {
                self.has.hear_in_stream(ledger, &AnyGroupId::Dimls(group), message);
            }
        }
        for group in &groups {
            if let AnyGroupId::Logged(id) = group.id()
                && self.has.groups[group.id()].last < ledger.logs[group.id()].end
                && let Ok(view) = app.client().group(id)
            {
                self.has.read_up_to(ledger, group.id(), view.seq);
            }
            let has_queued =
                self.has.unsent.iter().any(|own| own.said.group == *group.id() && !own.has_failed);
            // A group that is known only from an archive has no outbox, and a stopped app has closed its DiMLS groups.
            if let Ok(waiting) =
                if has_queued || deed != Deed::Nothing { group.waiting() } else { Ok(Vec::new()) }
            {
                self.has.see_outbox(ledger, group.id(), &waiting, deed == Deed::TookBack);
            }
        }
    }

    pub(super) fn reference(&self, ledger: &Ledger, conversation: &str) -> Reference {
        self.has.reference(ledger, conversation)
    }

    /// The groups of a conversation that this device knows.
    pub(super) fn parts(&self, ledger: &Ledger, conversation: &str) -> Vec<Group> {
        let own = self.has.groups.keys().filter(|group| ledger.conversations[*group] == conversation);
        own.map(|group| self.app().handle(group.clone())).collect()
    }

    /// Its entry in the list of conversations. A declined invitation has none.
    pub(super) fn listed(&self, ledger: &Ledger, conversation: &str) -> Option<Conversation> {
        let mut listed = self.app().conversations_of(&self.parts(ledger, conversation)).unwrap();
        assert!(listed.len() <= 1, "{} lists {conversation} twice: {listed:?}", self.name);
        listed.pop()
    }

    /// The handle that an app would use.
    pub(super) fn group(&self, ledger: &Ledger, conversation: &str) -> Group {
        let listed =
            self.listed(ledger, conversation).map(|listed| self.app().group(&listed.group_id).unwrap());
        listed.unwrap_or_else(|| self.parts(ledger, conversation).remove(0))
    }
}
