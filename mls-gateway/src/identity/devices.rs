//! Which of a person's devices calls, and whether it is shut out.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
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
    /// What gateways of other sites have passed on, if that is ahead of `by_person`. It only ever refuses callers.
    relayed: RwLock<Option<Relayed>>,
    /// Rises with every change.
    version: AtomicU64,
    /// By the first byte of a person's digest, so that a revocation wakes few streams.
    changed: [watch::Sender<()>; 256],
    last: AtomicU64,
    advanced: watch::Sender<()>,
    /// The number up to which they are on this gateway's disk, too.
    on_disk: watch::Sender<u64>,
    /// Whether `by_person` has had all restrictions at some time.
    is_complete: AtomicBool,
    /// Cancelled once that is so, or a neighbour has relayed the rest. Until then anybody may be revoked, and nobody is admitted.
    pub(crate) known: CancellationToken,
    /// Calls wait for this after a start.
    pub(crate) loaded: CancellationToken,
}

#[derive(Default)]
struct Relayed {
    /// Each with the last number of the page that it came in.
    by_person: HashMap<Digest, (Restriction, u64)>,
    last: u64,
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
        let (by_person, local, relayed, version, last, on_disk, is_complete, known, loaded) =
            Default::default();
        let changed = std::array::from_fn(|_| watch::Sender::new(()));
        Arc::new(Self {
            by_person,
            local,
            relayed,
            version,
            changed,
            last,
            advanced: watch::Sender::new(()),
            on_disk,
            is_complete,
            known,
            loaded,
        })
    }

    /// For a gateway without a cluster, which has no accounts.
    pub(crate) fn none() -> Arc<Self> {
        let restrictions = Self::new();
        restrictions.set_complete();
        restrictions.loaded.cancel();
        restrictions
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }

    pub(crate) fn set_complete(&self) {
        self.is_complete.store(true, Ordering::Release);
        self.known.cancel();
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

    /// The number up to which neighbours have relayed restrictions, if any are kept.
    pub(crate) fn relayed_last(&self) -> Option<u64> {
        self.relayed.read().as_ref().map(|relayed| relayed.last)
    }

    pub(crate) fn relayed_people(&self) -> usize {
        self.relayed.read().as_ref().map_or(0, |relayed| relayed.by_person.len())
    }

    /// Adds what a neighbour has relayed, up to the number `last`.
    pub(crate) fn extend_relayed(&self, newer: Vec<Restriction>, last: u64) {
        let woken: BTreeSet<_> = newer.iter().map(|of| usize::from(of.person[0])).collect();
        let mut guard = self.relayed.write();
        let relayed = guard.get_or_insert_default();
        relayed.by_person.extend(newer.into_iter().map(|of| (of.person, (of, last))));
        relayed.last = relayed.last.max(last);
        drop(guard);
        woken.into_iter().for_each(|index| self.changed[index].send_replace(()));
    }

    pub(crate) fn drop_relayed(&self) {
        *self.relayed.write() = None;
    }

    /// What a gateway may lack that has those up to the number `after`, encoded, and the number up to which it then has them. `None` if
    /// this gateway has no complete list itself.
    pub(crate) fn since(&self, after: u64, with_relayed: bool) -> Option<(Vec<bytes::Bytes>, u64)> {
        let guard = self.relayed.read();
        let relayed = guard.as_ref().filter(|_| with_relayed);
        if !self.is_complete() && relayed.is_none() {
            return None;
        }
        let own_last = self.last();
        let relayed = relayed.filter(|relayed| relayed.last > own_last);
        let last = relayed.map_or(own_last, |relayed| relayed.last);
        if last <= after {
            return Some((Vec::new(), last));
        }
        let own = self.by_person.read();
        let newer = (own.iter().chain(relayed.into_iter().flat_map(|relayed| &relayed.by_person)))
            .filter(|(_, (_, number))| *number > after);
        // A person's relayed restriction comes later, and replaces the own one.
        let newer: BTreeMap<_, _> = newer.map(|(person, (of, _))| (person, of)).collect();
        Some((newer.into_values().map(|of| of.encode().into()).collect(), last))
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

    /// Whether those up to this number would survive a crash.
    pub(crate) fn is_stored(&self, number: u64) -> bool {
        *self.on_disk.borrow() >= number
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
        // The directory's copy is read last, because it is filled before the others are cleared.
        let is_known = restrictions.known.is_cancelled();
        let local = find(&restrictions.local, client, |local| admits(&local.restriction));
        let relayed = restrictions.relayed.read().as_ref().and_then(|relayed| {
            relayed.by_person.get(&digest(person_of(client))).map(|(restriction, _)| admits(restriction))
        });
        // All have to let it in.
        let mut verdicts = local.into_iter().chain(restrictions.of_directory(client, admits)).chain(relayed);
        verdicts.try_for_each(|verdict| verdict.map_err(GatewayError::Refused))?;
        if is_known { Ok(()) } else { Err(GatewayError::RevocationsUnknown) }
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

#[cfg(test)]
mod tests {
    use group_log::account::Account;

    use super::*;

    const SECRET: &str = "a secret of at least thirty-two characters";

    fn phone(restrictions: &Arc<Restrictions>) -> Principal {
        let mut phone = Principal::unproven(ClientId::new(&b"ann;device=phone"[..]).unwrap());
        phone.device = Some(Device { secret: Some(SECRET.into()), restrictions: Arc::clone(restrictions) });
        phone
    }

    /// Ann's account after this one of her two devices was revoked.
    fn without(name: &str) -> Restriction {
        let (mut account, ann) = (Account::default(), ClientId::new(&b"ann"[..]).unwrap());
        for name in ["phone", "laptop"] {
            let secret = if name == "phone" { SECRET } else { "another" };
            let device = Presented::new(ann.with_device(name).unwrap(), secret.as_bytes(), 1);
            account.register(&device, 1).unwrap();
        }
        account.revoke(&ann.with_device(name).unwrap(), 2);
        account.restriction(b"ann").unwrap()
    }

    #[test]
    fn what_a_neighbour_relays_refuses_callers_and_has_no_other_effect() {
        let restrictions = Restrictions::none();
        restrictions.extend_relayed(vec![without("phone")], u64::MAX);
        assert!(phone(&restrictions).check_device().is_err());
        assert!(restrictions.of(b"ann;device=phone", |_| ()).is_none());
        assert_eq!((restrictions.last(), restrictions.since(0, false)), (0, Some((Vec::new(), 0))));
        restrictions.drop_relayed();
        phone(&restrictions).check_device().unwrap();

        restrictions.extend(vec![without("phone")], 1);
        restrictions.extend_relayed(vec![without("laptop")], 2);
        assert!(phone(&restrictions).check_device().is_err(), "a neighbour has undone a revocation");
    }
}
