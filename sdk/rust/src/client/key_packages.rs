//! KeyPackages (RFC 9420 section 10), with which others can add this client while it is offline.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        ClaimKeyPackageRequest, ClaimKeyPackagesRequest, ClaimKeyPackagesResponse, ClaimedKeyPackage,
        UploadKeyPackagesRequest,
    },
    log::v1::Reason,
};
use futures::{FutureExt, TryFutureExt};
use group_log::ClientId;
use openmls::prelude::{Ciphersuite, KeyPackage, KeyPackageRef, MlsMessageOut};
use openmls_traits::{OpenMlsProvider as _, storage::StorageProvider as _};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::{Client, Context, Retries, group::named};
use crate::{
    error::Error,
    groups::common::{
        identity::{CLOCK_MARGIN, FETCHES_TREES, capabilities_with, fresh_part, kept_until, lifetime},
        provider::Provider,
    },
    limits::{CLAIM_CLIENTS, UPLOAD_BATCH},
    model::{CallError, MemberId},
    runtime::sleep,
    store::IDENTITY,
};

/// The version of all groups of this client (RFC 9420 section 6).
const MLS_10: u32 = 1;

/// The number of this client's KeyPackages that the gateway has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPackageCount {
    /// One-time KeyPackages. Each can be claimed once.
    pub one_time: u32,
    /// Whether there is a last-resort KeyPackage, which is used when no other is left.
    pub last_resort: bool,
}

/// How an upload handles a directory without a quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quorum {
    /// Retry until the call times out.
    Wait,
    /// Fail immediately.
    GiveUp,
}

/// The result of claims for one cipher suite.
pub(super) struct Claimed {
    suite: Ciphersuite,
    pub(super) key_packages: BTreeMap<MemberId, Vec<u8>>,
    /// The suites of the clients that have only KeyPackages of another one, according to the gateway.
    other_suites: Vec<(MemberId, u16)>,
}

impl Claimed {
    pub(super) fn extend(&mut self, more: Claimed) {
        self.key_packages.extend(more.key_packages);
        self.other_suites.extend(more.other_suites);
    }

    pub(super) fn why_none(&self, client: &MemberId) -> Error {
        let Some((_, theirs)) = self.other_suites.iter().find(|(id, _)| id == client) else {
            return no_key_package();
        };
        let [theirs, ours] = [*theirs, self.suite.into()].map(public_group::Suite::describe);
        let message = format!(
            "the group has the cipher suite {ours}, and the invitee has {theirs}; they need a device with {ours}"
        );
        CallError::refused(Code::ResourceExhausted, Reason::KeyPackagesExhausted, message).into()
    }
}

/// Publishes this client's KeyPackages, and claims those of others.
pub(crate) struct KeyPackages<'a> {
    context: Context<'a>,
    state: &'a KeyPackagesState,
}

#[derive(Default)]
pub(super) struct KeyPackagesState {
    /// Some published KeyPackages may have been used, or have to be replaced.
    used: Notify,
    /// An unusable Welcome has caused a replacement. Forged Welcomes must not cause more than one.
    was_replaced: AtomicBool,
    /// Fires when a running client first knows that enough are published.
    was_checked: CancellationToken,
}

impl<'a> KeyPackages<'a> {
    pub(super) fn new(context: Context<'a>, state: &'a KeyPackagesState) -> Self {
        KeyPackages { context, state }
    }
}

impl<'a> Deref for KeyPackages<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

impl Client {
    /// Publishes KeyPackages so that others can add this client. Afterwards the gateway has the configured
    /// number of one-time KeyPackages and a last-resort one, and none of them is outdated or from an earlier
    /// device with this client id.
    pub async fn publish_key_packages(&self) -> Result<KeyPackageCount, Error> {
        self.key_packages().publish_key_packages().await
    }

    /// Like [`publish_key_packages`](Client::publish_key_packages), but a client that has published before
    /// does not wait for a quorum to upload more. In a disconnected region it returns the gateway's current
    /// count, and others can still invite the client. The next call of either method retries the upload.
    pub async fn replenish_key_packages(&self) -> Result<KeyPackageCount, Error> {
        self.key_packages().replenish_key_packages().await
    }

    /// Returns whether [`publish_key_packages`](Client::publish_key_packages) has succeeded for this client's
    /// current keys.
    pub fn has_published_key_packages(&self) -> Result<bool, Error> {
        self.key_packages().has_published_key_packages()
    }

    /// Returns the cipher suite of this client and its groups.
    pub fn cipher_suite(&self) -> Ciphersuite {
        self.context(Retries::Patient).me().ciphersuite()
    }

    /// Uploads a new last-resort KeyPackage. Call this after the previous one was used.
    pub async fn renew_last_resort(&self) -> Result<KeyPackageCount, Error> {
        self.key_packages().upload(0, true, false, Quorum::Wait).await
    }

    /// Claims one of a client's KeyPackages that suits this client's cipher suite, and returns it as an
    /// MLSMessage.
    ///
    /// The cluster returns each KeyPackage only once, so do not discard it. Pass it to
    /// [`Change::invite_with`](crate::Change::invite_with), either now or later when there is no quorum to
    /// claim one from.
    pub async fn claim_key_package(&self, client: &ClientId) -> Result<Bytes, Error> {
        let claimed = self
            .key_packages()
            .claim(
                &[client.into()],
                self.context(Retries::Patient).me().ciphersuite(),
                self.rng().bytes(),
                true,
            )
            .await?;
        claimed.key_packages.into_values().next().map(Bytes::from).ok_or_else(no_key_package)
    }
}

impl KeyPackages<'_> {
    pub(super) async fn publish_key_packages(&self) -> Result<KeyPackageCount, Error> {
        self.top_up(self.key_package_count().await?, Quorum::Wait).await
    }

    pub(super) async fn replenish_key_packages(&self) -> Result<KeyPackageCount, Error> {
        if !self.has_published_key_packages()? {
            return self.publish_key_packages().await;
        }
        let count = self.key_package_count().await?;
        match self.top_up(count, Quorum::GiveUp).await {
            Err(Error::Call(error)) if error.lacks_quorum() => Ok(count),
            published => published,
        }
    }

    /// Called before an upload, so that no keys are generated while the gateway is unreachable.
    async fn key_package_count(&self) -> Result<KeyPackageCount, Error> {
        let status = self.retry(|| self.transport().key_package_status()).await?;
        Ok(KeyPackageCount { one_time: status.one_time_left, last_resort: status.has_last_resort })
    }

    async fn top_up(&self, left: KeyPackageCount, quorum: Quorum) -> Result<KeyPackageCount, Error> {
        let wanted = self.options().one_time_key_packages;
        if self.has_old_key_packages()? {
            let now = self.now_ms();
            let count = self.upload(wanted, true, true, quorum).await?;
            self.with_store(|store| store.set_key_packages_ms(Some(now)))?;
            return Ok(count);
        }
        let one_time = wanted.saturating_sub(left.one_time);
        if one_time == 0 && left.last_resort {
            return Ok(left);
        }
        self.upload(one_time, !left.last_resort, false, quorum).await
    }

    /// Makes the next upload replace all KeyPackages, even after a restart. Their private keys are kept, so
    /// they remain usable.
    pub(super) fn retire_key_packages(&self) -> Result<(), Error> {
        if self.has_published_key_packages()? {
            self.with_store(|store| store.set_key_packages_ms(Some(0)))?;
        }
        self.state.used.notify_one();
        Ok(())
    }

    /// Makes a running client check its published KeyPackages.
    pub(super) fn note_used(&self) {
        self.state.used.notify_one();
    }

    /// Replaces all KeyPackages after an unusable Welcome, unless that was done before.
    pub(super) async fn replace_once(&self) -> Result<(), Error> {
        if !self.state.was_replaced.swap(true, Relaxed) {
            self.retire_key_packages()?;
            self.replenish_key_packages().await?;
        }
        Ok(())
    }

    pub(super) fn has_published_key_packages(&self) -> Result<bool, Error> {
        Ok(self.with_store(|store| store.key_packages_ms())?.is_some())
    }

    /// Claims a KeyPackage for the cipher suite from each client that has one. With `all`, it fails if a
    /// client has none, and that request then claims nothing.
    pub(super) async fn claim(
        &self,
        clients: &[MemberId],
        suite: Ciphersuite,
        claim_id: [u8; 16],
        all: bool,
    ) -> Result<Claimed, Error> {
        let mut claimed = Claimed { suite, key_packages: BTreeMap::new(), other_suites: Vec::new() };
        for clients in clients.chunks(CLAIM_CLIENTS) {
            // The same clients under the same id get the same answer.
            let hash = |hash: Sha256, client: &MemberId| hash.chain_update(&client.0).chain_update([0]);
            let claim_id = clients.iter().fold(Sha256::new_with_prefix(claim_id), hash).finalize();
            let request = ClaimKeyPackagesRequest {
                client_ids: clients.iter().map(|client| client.0.clone().into()).collect(),
                claim_id: claim_id[..16].to_vec().into(),
                cipher_suites: vec![u16::from(suite).into()],
                version: MLS_10,
                all_or_none: all,
            };
            let answer = match self.retry(|| self.transport().claim_key_packages(request.clone())).await {
                // The gateway, or a node behind it, is older.
                Err(error) if error.code == Code::Unimplemented => self.claim_each(request).await?,
                answer => answer?,
            };
            let others = answer.other_cipher_suites.into_iter();
            claimed
                .other_suites
                .extend(others.filter_map(|of| {
                    Some((MemberId(of.client_id.into()), of.cipher_suite.try_into().ok()?))
                }));
            if let Some(without) = answer.without.into_iter().next().filter(|_| all) {
                let without = MemberId(without.into());
                return Err(named(&without, claimed.why_none(&without)));
            }
            let key_package = |of: ClaimedKeyPackage| {
                Some((MemberId(of.client_id.into()), of.key_package?.key_package.into()))
            };
            claimed.key_packages.extend(answer.claimed.into_iter().filter_map(key_package));
        }
        Ok(claimed)
    }

    /// Claims one client at a time and for any cipher suite, from an older gateway.
    async fn claim_each(&self, request: ClaimKeyPackagesRequest) -> Result<ClaimKeyPackagesResponse, Error> {
        let mut answer = ClaimKeyPackagesResponse::default();
        for client_id in request.client_ids {
            let claim =
                ClaimKeyPackageRequest { client_id: client_id.clone(), claim_id: request.claim_id.clone() };
            match self.retry(|| self.transport().claim_key_package(claim.clone())).await {
                Ok(claimed) => {
                    answer.claimed.push(ClaimedKeyPackage { client_id, key_package: claimed.key_package });
                }
                Err(error) if error.reason == Some(Reason::KeyPackagesExhausted) => {
                    answer.without.push(client_id)
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(answer)
    }

    async fn upload(
        &self,
        one_time: u32,
        last_resort: bool,
        mut replace: bool,
        quorum: Quorum,
    ) -> Result<KeyPackageCount, Error> {
        let mut kinds = vec![false; one_time as usize];
        kinds.extend(last_resort.then_some(true));
        let mut count = KeyPackageCount { one_time: 0, last_resort: false };
        for batch in kinds.chunks(UPLOAD_BATCH) {
            // The private keys are stored before anybody can see the public ones.
            let (key_packages, references) = self.make_key_packages(batch)?.into_iter().unzip();
            let (request, may_be_stored) =
                (UploadKeyPackagesRequest { key_packages, replace }, AtomicBool::new(false));
            let is_refusal = |error: &CallError| error.lacks_quorum() || error.code == Code::InvalidArgument;
            let note = |error: &CallError| _ = may_be_stored.fetch_or(!is_refusal(error), Relaxed);
            let upload = || self.transport().upload_key_packages(request.clone()).inspect_err(note).boxed();
            let answer =
                self.retry_unless(upload, |error| quorum == Quorum::GiveUp && error.lacks_quorum()).await;
            // A partition can last for days, and each failed attempt would otherwise leave its keys in the
            // state.
            if answer.is_err() && !may_be_stored.load(Relaxed) {
                self.forget_key_packages(references)?;
            }
            let answer = answer?;
            count = KeyPackageCount { one_time: answer.one_time_left, last_resort: answer.has_last_resort };
            replace = false;
        }
        Ok(count)
    }

    /// Deletes the private keys of KeyPackages that were never published.
    fn forget_key_packages(&self, references: Vec<KeyPackageRef>) -> Result<(), Error> {
        self.with_store(|store| {
            let before = store.values(IDENTITY)?;
            let provider = Provider::new(Arc::clone(self.crypto()), before.clone());
            for reference in &references {
                let deleted = provider.storage().delete_key_package(reference);
                deleted.map_err(|e| Error::mls("deleting an unpublished KeyPackage", e))?;
            }
            Ok(store.save_identity_values(&before, &provider.values())?)
        })
    }

    fn make_key_packages(&self, last_resort: &[bool]) -> Result<Vec<(Bytes, KeyPackageRef)>, Error> {
        let (me, suite, now) = (self.me(), self.me().ciphersuite(), self.now_ms());
        let fetches_trees = self.transport().fetches_trees().then_some(FETCHES_TREES);
        self.with_store(|store| {
            let before = store.values(IDENTITY)?;
            let provider = Provider::new(Arc::clone(self.crypto()), before.clone());
            forget_unusable(&provider, now / 1000)?;
            let mut made = Vec::new();
            for last_resort in last_resort {
                let builder = KeyPackage::builder()
                    .leaf_node_capabilities(capabilities_with(suite, fetches_trees))
                    .key_package_lifetime(lifetime(now, self.keys().key_package_lifetime));
                let builder = if *last_resort { builder.mark_as_last_resort() } else { builder };
                let bundle = builder
                    .build(suite, &provider, me.signer(), me.credential())
                    .map_err(|e| Error::mls("making a KeyPackage", e))?;
                let failed = |e: &dyn std::fmt::Display| Error::mls("encoding a KeyPackage", e);
                let reference = bundle.key_package().hash_ref(provider.crypto()).map_err(|e| failed(&e))?;
                let message = MlsMessageOut::from(bundle.into_key_package());
                made.push((message.to_bytes().map_err(|e| failed(&e))?.into(), reference));
            }
            store.save_identity_values(&before, &provider.values())?;
            Ok(made)
        })
    }

    /// Publishes KeyPackages at the start, when they are old, and whenever some may have been used. Never
    /// returns.
    pub(super) async fn keep_key_packages(&self) {
        let (mut backoff, mut announced) = (self.backoff(), None);
        if self.has_old_key_packages().is_ok_and(|is_old| !is_old) {
            announced = self.inbox().checked_in().await;
        }
        loop {
            let published = async {
                match announced.take() {
                    Some(left)
                        if left.last_resort && left.one_time >= self.options().one_time_key_packages => {}
                    _ => _ = self.publish_key_packages().await?,
                }
                self.state.was_checked.cancel();
                tokio::select! {
                    () = self.state.used.notified() => {
                        self.inbox().until_burst_ends().await;
                        Ok(())
                    }
                    old = self.key_packages_are_old() => old,
                }
            };
            match published.await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    self.note_failure(error, "KeyPackages are not published now");
                    self.pause(&mut backoff, None).await;
                }
            }
        }
    }

    /// Waits until a client that has just started can be invited. Fails if the gateway refuses it.
    #[cfg(not(target_family = "wasm"))]
    pub(crate) async fn until_published(&self) -> Result<(), Error> {
        if self.inbox().checked_in().await.is_none() {
            self.key_package_count().await?;
        }
        if self.inbox().connection_state() != crate::model::ConnectionState::CutOff {
            self.state.was_checked.cancelled().await;
        }
        Ok(())
    }

    /// Waits until the published KeyPackages may be too old.
    async fn key_packages_are_old(&self) -> Result<(), Error> {
        while !self.has_old_key_packages()? {
            sleep(self.keys().interval()).await;
        }
        Ok(())
    }

    /// Whether the published KeyPackages must be replaced, because they are old or of unknown age.
    fn has_old_key_packages(&self) -> Result<bool, Error> {
        let published = self.with_store(|store| store.key_packages_ms())?;
        // KeyPackages from a clock that was ahead are not valid yet.
        let age = published.and_then(|at| (self.now_ms() + CLOCK_MARGIN.as_millis() as u64).checked_sub(at));
        let longest = self.keys().renew_after.min(fresh_part(self.keys().key_package_lifetime) * 2 / 3);
        Ok(age.is_none_or(|age| age >= (longest + CLOCK_MARGIN).as_millis() as u64))
    }
}

/// No usable KeyPackage of a client is left. Apps show this text to users, and also receive it as the stored
/// reason of a failed change. It must not reveal whether the person is unknown or has blocked the caller.
pub(super) fn no_key_package() -> Error {
    let message = "there is no such person, or they cannot receive invitations now; check the name, or try again after they have been online";
    CallError::refused(Code::ResourceExhausted, Reason::KeyPackagesExhausted, message).into()
}

/// Deletes the private keys of KeyPackages that expired long enough ago.
fn forget_unusable(provider: &Provider, now: u64) -> Result<(), Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("deleting an old KeyPackage", e);
    for bundle in provider.key_packages() {
        if now > kept_until(bundle.key_package().life_time()) {
            let reference = bundle.key_package().hash_ref(provider.crypto()).map_err(|e| failed(&e))?;
            provider.storage().delete_key_package(&reference).map_err(|e| failed(&e))?;
        }
    }
    Ok(())
}
