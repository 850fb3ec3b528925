//! Which of a person's devices calls, and whether it is shut out.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use concordat_proto::{
    convert::{refused, shut_out},
    log::v1::{Reason, Refused},
};
use futures::{FutureExt, future::BoxFuture};
use group_log::{
    ClientId,
    account::{Denied, Digest, Presented, Restriction, digest},
    person::{DEVICE_MARK, is_misleading, person_of},
};
use http::HeaderMap;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Authenticator, Caller, Principal};
use crate::{error::GatewayError, limits::SIGN_IN_WAIT_SECONDS_MAX};

/// The metadata key in which a caller names its device and shows that device's secret.
pub const DEVICE_KEY: &str = "concordat-device";
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 32..=128;

/// The accounts in which a device was revoked, all of them: so no call waits for the cluster, and none is let in for lack of it.
pub(crate) struct Restrictions {
    /// Each with the last number of the page that it came in.
    by_person: RwLock<HashMap<Digest, (Restriction, u64)>>,
    /// Accounts as a site or an operator has changed them here, while that is ahead of the directory.
    local: RwLock<HashMap<Digest, LocalRestriction>>,
    /// Rises with every change.
    version: AtomicU64,
    /// By the first byte of a person's digest, so that a revocation wakes few streams.
    changed: [watch::Sender<()>; 256],
    last: AtomicU64,
    advanced: watch::Sender<()>,
    /// The number up to which they are on this gateway's disk, too.
    on_disk: watch::Sender<u64>,
    /// Calls wait for this after a start.
    pub(crate) loaded: CancellationToken,
}

/// A restriction that the directory has not sent yet.
pub(crate) struct LocalRestriction {
    pub restriction: Restriction,
    /// It ends when the directory's restrictions are here up to this number.
    pub until: u64,
    /// The devices whose leaves it speaks for, if not all: the site knows nothing new about those that it has not registered or revoked.
    pub devices: Option<BTreeSet<Digest>>,
}

impl Restrictions {
    /// None yet.
    pub(crate) fn new() -> Arc<Self> {
        let (by_person, local, version, last, on_disk, loaded) = Default::default();
        let changed = std::array::from_fn(|_| watch::Sender::new(()));
        Arc::new(Self {
            by_person,
            local,
            version,
            changed,
            last,
            advanced: watch::Sender::new(()),
            on_disk,
            loaded,
        })
    }

    /// The number up to which the directory's restrictions are here.
    pub(crate) fn last(&self) -> u64 {
        self.last.load(Ordering::Acquire)
    }

    /// Takes in those up to the number `last`.
    pub(crate) fn extend(&self, newer: Vec<Restriction>, last: u64) {
        for restriction in newer {
            let person = restriction.person;
            self.by_person.write().insert(person, (restriction, last));
            self.changed[usize::from(person[0])].send_replace(());
        }
        self.last.fetch_max(last, Ordering::Release);
        self.local.write().retain(|_, local| local.until > last);
        self.version.fetch_add(1, Ordering::Release);
        self.advanced.send_replace(());
    }

    /// What a gateway may lack that has those up to the number `after`, encoded, and the number up to which it then has them.
    pub(crate) fn since(&self, after: u64) -> (Vec<bytes::Bytes>, u64) {
        let last = self.last();
        if last <= after {
            return (Vec::new(), last);
        }
        let all = self.by_person.read();
        (all.values().filter(|(_, number)| *number > after).map(|(of, _)| of.encode().into()).collect(), last)
    }

    /// Sets or ends what the site knows of a person's account.
    pub(crate) fn set_local(&self, person: Digest, local: Option<LocalRestriction>) {
        let mut all = self.local.write();
        let is_changed = match local.filter(|local| local.until > self.last()) {
            Some(local) => {
                all.insert(person, local);
                true
            }
            None => all.remove(&person).is_some(),
        };
        drop(all);
        if is_changed {
            self.version.fetch_add(1, Ordering::Release);
            self.changed[usize::from(person[0])].send_replace(());
        }
    }

    /// Differs whenever any restriction does.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Completes when those up to this number are here.
    pub(crate) async fn reached(&self, number: u64) {
        // Fails only when the sender is gone, and `self` holds it.
        let _ = self.advanced.subscribe().wait_for(|()| self.last() >= number).await;
    }

    pub(crate) fn set_stored(&self, number: u64) {
        self.on_disk.send_replace(number);
    }

    /// Completes when those up to this number would survive a crash.
    pub(crate) async fn stored(&self, number: u64) {
        // Fails only when the sender is gone, and `self` holds it.
        let _ = self.on_disk.subscribe().wait_for(|stored| *stored >= number).await;
    }

    /// Whether this device was revoked here, and the directory does not know that yet.
    pub(crate) fn is_revoked_here(&self, client: &[u8]) -> bool {
        let is_revoked = |local: &LocalRestriction| {
            local.devices.as_ref().is_some_and(|devices| devices.contains(&digest(client)))
                && local.restriction.is_gone(client)
        };
        find(&self.local, client, is_revoked).unwrap_or(false)
    }

    /// Looks at the restriction that says what has become of this client, if there is one.
    pub(crate) fn of<T>(&self, client: &[u8], look: impl Fn(&Restriction) -> T) -> Option<T> {
        let local = |local: &LocalRestriction| {
            local
                .devices
                .as_ref()
                .is_none_or(|devices| devices.contains(&digest(client)))
                .then(|| look(&local.restriction))
        };
        find(&self.local, client, local).flatten().or_else(|| self.of_directory(client, &look))
    }

    /// Looks at the restriction that the directory has sent for this client's person, if there is one.
    pub(crate) fn of_directory<T>(&self, client: &[u8], look: impl FnOnce(&Restriction) -> T) -> Option<T> {
        find(&self.by_person, client, |(restriction, _)| look(restriction))
    }

    /// A number that rises whenever this person's account is erased.
    pub(crate) fn incarnation(&self, person: &Digest) -> u64 {
        self.by_person.read().get(person).map_or(0, |(of, _)| of.incarnation())
    }

    /// The incarnation of everybody who was ever erased.
    pub(crate) fn erased(&self) -> HashMap<Digest, u64> {
        let all = self.by_person.read();
        all.values()
            .map(|(of, _)| (of.person, of.incarnation()))
            .filter(|(_, incarnation)| *incarnation > 0)
            .collect()
    }

    /// Whether a device of this client's person was ever revoked.
    pub(crate) fn applies_to(&self, client: &ClientId) -> bool {
        let client = client.as_bytes();
        find(&self.by_person, client, |_| ()).or_else(|| find(&self.local, client, |_| ())).is_some()
    }
}

fn find<V, T>(
    by_person: &RwLock<HashMap<Digest, V>>,
    client: &[u8],
    look: impl FnOnce(&V) -> T,
) -> Option<T> {
    let by_person = by_person.read();
    if by_person.is_empty() { None } else { by_person.get(&digest(person_of(client))).map(look) }
}

/// What a caller has shown of its device.
#[derive(Clone)]
pub(super) struct Device {
    secret: Option<Arc<str>>,
    restrictions: Arc<Restrictions>,
}

impl std::fmt::Debug for Device {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Device")
    }
}

impl Principal {
    /// What the account's rules go by.
    pub(crate) fn presented(&self) -> Presented {
        let secret = self.device.as_ref().and_then(|device| device.secret.as_deref()).unwrap_or_default();
        Presented::new(self.client.clone(), secret.as_bytes(), self.signed_in_at)
    }

    fn check_device(&self) -> Result<(), GatewayError> {
        let admits = |restriction: &Restriction| match restriction.admits(&self.presented()) {
            Err(Denied::OldSignIn) => Err(too_early(self.signed_in_at, restriction.revoked_at())),
            verdict => verdict.map_err(shut_out),
        };
        let (Some(Device { restrictions, .. }), client) = (&self.device, self.client.as_bytes()) else {
            return Ok(());
        };
        let local = find(&restrictions.local, client, |local| admits(&local.restriction));
        // Both have to let it in.
        let mut verdicts = local.into_iter().chain(restrictions.of_directory(client, admits));
        verdicts.try_for_each(|verdict| verdict.map_err(GatewayError::Refused))
    }

    /// Completes when this device is shut out.
    pub(crate) async fn revoked(self) -> GatewayError {
        let Some(device) = &self.device else { return std::future::pending().await };
        let mut changes = device.restrictions.changed
            [usize::from(digest(person_of(self.client.as_bytes()))[0])]
        .subscribe();
        loop {
            if let Err(error) = self.check_device() {
                return error;
            }
            // `self` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

/// The refusal of a sign-in that is not later than a revocation. Signing in again is not always enough, so it says what is.
fn too_early(signed_in_at: u64, revoked_at: u64) -> Refused {
    let wait = revoked_at.saturating_sub(signed_in_at) + 1;
    let fresh_login = "asking the identity provider for a fresh login (`max_age=0` or `prompt=login`)";
    let (advice, fact) = match signed_in_at {
        0 => (
            "; this token has no time of sign-in, so ask the operator to have the identity provider set one"
                .to_owned(),
            None,
        ),
        _ if wait > SIGN_IN_WAIT_SECONDS_MAX => (format!(", {fresh_login}"), None),
        _ => (
            format!(
                ", {fresh_login}. If you just did, the provider backdates its tokens: wait {wait} seconds, then sign in again"
            ),
            Some(("wait_seconds", wait.to_string())),
        ),
    };
    refused(Reason::Unauthenticated, format_args!("{}{advice}", Denied::OldSignIn), fact)
}

/// Makes a device of the person whom another authenticator finds.
pub(crate) struct Devices {
    pub(crate) people: Arc<dyn Authenticator>,
    pub(crate) restrictions: Arc<Restrictions>,
}

impl Authenticator for Devices {
    fn authenticate(&self, caller: Caller<'_>) -> Result<Principal, GatewayError> {
        let mut principal = self.people.authenticate(caller)?;
        let refuse = |why: &dyn std::fmt::Display| {
            GatewayError::Unauthenticated(format!("the device was rejected: {why}"))
        };
        // Where people choose what their tokens say, one could otherwise pass for another's device.
        let names_device = principal.expires_at.is_some() && principal.client.device().is_some();
        if names_device || is_misleading(principal.client.as_bytes()) {
            return Err(refuse(&format_args!(
                "a token or certificate names a person, whose id must not contain `{DEVICE_MARK}`; specify the device in `{DEVICE_KEY}`"
            )));
        }
        let mut secret = None;
        if let Some(value) = caller.metadata.get(DEVICE_KEY) {
            let parts = value.to_str().ok().and_then(|value| value.split_once(':'));
            let (name, shown) =
                parts.filter(|(_, secret)| SECRET_BYTES.contains(&secret.len())).ok_or_else(|| {
                    refuse(&format_args!(
                        "expected `{DEVICE_KEY}: NAME:SECRET`, with a secret of 32 to 128 characters"
                    ))
                })?;
            principal.client = principal.client.person().with_device(name).map_err(|error| refuse(&error))?;
            secret = Some(shown.into());
        }
        principal.device = Some(Device { secret, restrictions: Arc::clone(&self.restrictions) });
        principal.check_device().map(|()| principal)
    }

    fn refresh(&self, headers: &HeaderMap) -> Option<BoxFuture<'static, ()>> {
        let (keys, loaded) = (self.people.refresh(headers), &self.restrictions.loaded);
        if loaded.is_cancelled() {
            return keys;
        }
        Some(
            loaded
                .clone()
                .cancelled_owned()
                .then(|()| futures::future::OptionFuture::from(keys).map(drop))
                .boxed(),
        )
    }
}
