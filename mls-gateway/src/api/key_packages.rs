//! KeyPackages: stored by their owner, handed out once in the whole cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::{
        ClaimKeyPackageRequest, ClaimKeyPackageResponse, ClaimKeyPackagesRequest, ClaimKeyPackagesResponse,
        ClaimedKeyPackage, OtherCipherSuite, UploadKeyPackagesRequest, UploadKeyPackagesResponse,
    },
    log::v1::{KeyPackage, KeyPackageInfo, Reason},
    ordering::v1::{
        ClaimKeyPackage, ClaimKeyPackages, GetKeyPackageStatusResponse, KeyPackagesClaimed,
        KeyPackagesUploaded, UploadKeyPackages, command,
    },
};
use futures::future::{join_all, try_join_all};
use group_log::{ClientId, account::Presented};
use tokio::time::timeout;

use super::Api;
use crate::{
    cluster::Final,
    directory::SiteDirectory,
    error::GatewayError,
    limits::{CLAIM_ID_BYTES, EXPLANATION_TIMEOUT},
    mls::{self, ParsedKeyPackage},
    quota::{Claim, ONE_TIME_RESERVE},
};

/// Where a claim gets one owner's KeyPackage from.
enum Source {
    /// The directory hands out the next one.
    Directory,
    /// The one-time ones that are left are for other claimers; this one gets the last resort, if there is one.
    LastResort { key_package: Option<KeyPackage>, one_time_left: u32 },
}

impl Api {
    pub(super) async fn upload(
        &self,
        device: &Presented,
        request: UploadKeyPackagesRequest,
    ) -> Result<UploadKeyPackagesResponse, GatewayError> {
        let (owner, got) = (&device.client, request.key_packages.len());
        if got == 0 && !request.replace {
            return Err(GatewayError::bad_field("key_packages", "at least one, or `replace`", got));
        }
        self.meter.submission(owner)?;
        let now = self.clock.now_ms() / 1000;
        let (mut key_packages, mut suites) = (Vec::with_capacity(got), BTreeSet::new());
        for bytes in request.key_packages {
            let parsed = mls::key_package(&bytes, now)?;
            if parsed.client.is_some_and(|client| client != owner.as_bytes()) {
                return Err(GatewayError::denied(
                    "only its owner can upload a KeyPackage, and its credential must contain the client's \
                     id: authenticate with the certificate or token of that client",
                ));
            }
            suites.insert((parsed.cipher_suite, parsed.signature_key));
            key_packages.push(KeyPackage {
                key_package_ref: parsed.key_package_ref,
                key_package: bytes,
                last_resort: parsed.last_resort,
            });
        }
        for (suite, key) in suites {
            // A device's existing groups need new KeyPackages, for example to add it again after a branch has lost.
            if let Err(refusal) = self.cipher_suites.check("key_packages", suite)
                && !self.directory.is_current_key(owner, &key).await?
            {
                return Err(refusal.into());
            }
        }
        let upload =
            UploadKeyPackages { client_id: owner.to_bytes(), key_packages, replace: request.replace };
        let KeyPackagesUploaded { one_time_left, has_last_resort } =
            self.directory.upload(device, upload).await?;
        self.meter.one_time_claims.renew(owner);
        Ok(UploadKeyPackagesResponse { one_time_left, has_last_resort })
    }

    pub(super) async fn claim(
        &self,
        claimer: ClientId,
        request: ClaimKeyPackageRequest,
    ) -> Result<ClaimKeyPackageResponse, GatewayError> {
        let owner = owner(&request.client_id)?;
        let claim_id = self.claim_id(request.claim_id)?;
        self.meter.claim(&claimer, 1)?;
        let claim = self.meter.one_time_claims.begin(&claimer, &owner, &claim_id, self.clock.now_ms());
        let answer = async {
            if let Source::LastResort { key_package, one_time_left } =
                self.source(&owner, &claimer, &claim, |_| true).await?
            {
                let message = "this client has claimed its share of that client's one-time KeyPackages, and there is none of last \
                               resort: ask that client to upload more";
                let exhausted =
                    || GatewayError::Refused(convert::refused(Reason::KeyPackagesExhausted, message, []));
                return Ok((Some(key_package.ok_or_else(exhausted)?), one_time_left));
            }
            let command =
                ClaimKeyPackage { client_id: owner.to_bytes(), claim_id, claimer: claimer.to_bytes() };
            match self.directory.submit(command::Command::ClaimKeyPackage(command)).await? {
                Final::KeyPackageClaimed(claimed) => Ok((claimed.key_package, claimed.one_time_left)),
                _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
            }
        };
        let copied = |site: &SiteDirectory| {
            let newest = site.last_resorts(&claimer, std::slice::from_ref(&owner), |_| true)?.pop()??;
            Some((Some(newest), 0))
        };
        let of_node = async {
            let newest = self.copied_last_resort(&owner, &claimer, |_| true).await?;
            Ok((Some(newest.ok_or_else(|| self.cluster.no_quorum())?), 0))
        };
        let answer = self.directory.read(&[owner.person()], answer, copied, of_node).await;
        settle(claim, answer.as_ref().map(|(key_package, _)| key_package.as_ref()));
        let (key_package, one_time_left) = answer?;
        Ok(ClaimKeyPackageResponse { key_package: key_package.map(with_current_reference), one_time_left })
    }

    pub(super) async fn claim_several(
        &self,
        claimer: ClientId,
        mut request: ClaimKeyPackagesRequest,
    ) -> Result<ClaimKeyPackagesResponse, GatewayError> {
        request.claim_id = self.claim_id(request.claim_id)?;
        let owners = request.client_ids.iter().map(|id| owner(id)).collect::<Result<Vec<_>, _>>()?;
        if owners.is_empty() || owners.iter().collect::<BTreeSet<_>>().len() < owners.len() {
            return Err(GatewayError::bad_field(
                "client_ids",
                "at least one client, and each once",
                owners.len(),
            ));
        }
        self.meter.claim(&claimer, owners.len())?;
        let now_ms = self.clock.now_ms();
        let begin = |owner| self.meter.one_time_claims.begin(&claimer, owner, &request.claim_id, now_ms);
        let claims: Vec<_> = owners.iter().map(begin).collect();
        let people: Vec<_> = owners.iter().map(ClientId::person).collect();
        let ask = self.claim_begun(&claimer, &owners, &claims, &request);
        let copied = |site: &SiteDirectory| {
            Some(of_last_resorts(&owners, site.last_resorts(&claimer, &owners, |info| fits(&request, info))?))
        };
        let of_node = async {
            let mut reads = Vec::new();
            for owner in &owners {
                reads.push(self.copied_last_resort(owner, &claimer, |info| fits(&request, info)));
            }
            Ok(of_last_resorts(&owners, try_join_all(reads).await?))
        };
        let answer = self
            .directory
            .read(&people, ask, copied, of_node)
            .await
            .map(|answer| in_order(answer, &owners, &request));
        for (owner, claim) in owners.iter().zip(claims) {
            let got = answer
                .as_ref()
                .map(|answer| answer.claimed.iter().find(|of| of.client_id == owner.as_bytes()));
            settle(claim, got.map(|of| of.and_then(|of| of.key_package.as_ref())));
        }
        let mut answer = answer?;
        if !request.cipher_suites.is_empty() {
            let mut reads = Vec::new();
            for owner in owners.iter().filter(|owner| answer.without.contains(&owner.to_bytes())) {
                reads.push(self.other_cipher_suite(owner, &claimer, &request.cipher_suites));
            }
            answer.other_cipher_suites = join_all(reads).await.into_iter().flatten().collect();
        }
        Ok(answer)
    }

    /// Explains why a claim has found no KeyPackage. It shows no more than a claim for any suite would, so nothing to a blocked claimer.
    async fn other_cipher_suite(
        &self,
        owner: &ClientId,
        claimer: &ClientId,
        wanted: &[u32],
    ) -> Option<OtherCipherSuite> {
        let copied = self
            .directory
            .copy()
            .and_then(|site| site.last_resorts(claimer, std::slice::from_ref(owner), |_| true)?.pop());
        let cipher_suite = match copied {
            Some(newest) => {
                group_log::key_package::KeyPackage::read(&newest?.key_package).ok()?.cipher_suite.into()
            }
            None => {
                let status = timeout(
                    EXPLANATION_TIMEOUT,
                    self.cluster.reader.key_package_status(owner, claimer, false),
                );
                status.await.ok()?.ok()?.key_packages.last()?.cipher_suite
            }
        };
        (!wanted.contains(&cipher_suite))
            .then(|| OtherCipherSuite { client_id: owner.to_bytes(), cipher_suite })
    }

    async fn claim_begun(
        &self,
        claimer: &ClientId,
        owners: &[ClientId],
        claims: &[Claim<'_>],
        request: &ClaimKeyPackagesRequest,
    ) -> Result<ClaimKeyPackagesResponse, GatewayError> {
        let ClaimKeyPackagesRequest { claim_id, cipher_suites, version, all_or_none, .. } = request.clone();
        let mut sources = Vec::new();
        for (owner, claim) in owners.iter().zip(claims) {
            sources.push(self.source(owner, claimer, claim, |info| fits(request, info)));
        }
        let (mut answer, mut client_ids) = (ClaimKeyPackagesResponse::default(), Vec::new());
        for (owner, source) in owners.iter().zip(try_join_all(sources).await?) {
            let client_id = owner.to_bytes();
            match source {
                Source::Directory => client_ids.push(client_id),
                Source::LastResort { key_package: None, .. } => answer.without.push(client_id),
                Source::LastResort { key_package, .. } => {
                    answer.claimed.push(ClaimedKeyPackage { client_id, key_package })
                }
            }
        }
        if !client_ids.is_empty() && (answer.without.is_empty() || !all_or_none) {
            let claimer = claimer.to_bytes();
            let command =
                ClaimKeyPackages { client_ids, claim_id, claimer, cipher_suites, version, all_or_none };
            let Final::KeyPackagesClaimed(KeyPackagesClaimed { claimed, without }) =
                self.directory.submit(command::Command::ClaimKeyPackages(command)).await?
            else {
                return Err(GatewayError::Protocol("an outcome that does not match the command"));
            };
            let claimed = claimed
                .into_iter()
                .map(|of| ClaimedKeyPackage { client_id: of.client_id, key_package: of.key_package });
            answer.claimed.extend(claimed);
            answer.without.extend(without);
        }
        Ok(answer)
    }

    /// Decides whether a claim may take one of the owner's one-time KeyPackages that `fits`.
    async fn source(
        &self,
        owner: &ClientId,
        claimer: &ClientId,
        claim: &Claim<'_>,
        fits: impl Fn(&KeyPackageInfo) -> bool,
    ) -> Result<Source, GatewayError> {
        let Some(under_way) = claim.beyond_allowance else { return Ok(Source::Directory) };
        let status = match self.directory.key_package_status(owner, claimer).await {
            // The owner is another operator's client.
            Err(error) if error.reason() == Reason::PermissionDenied => {
                return Ok(Source::LastResort { key_package: None, one_time_left: 0 });
            }
            status => status?,
        };
        let (one_time, key_package) = fitting(&status, fits);
        // Without one-time ones there is nothing to protect, and an older node, which shows no last resort, still hands it out.
        if one_time > ONE_TIME_RESERVE + under_way || (one_time == 0 && key_package.is_none()) {
            return Ok(Source::Directory);
        }
        Ok(Source::LastResort { key_package, one_time_left: status.one_time_left })
    }

    /// The owner's KeyPackage of last resort in a node's copy of the directory. A copy never hands out a one-time KeyPackage, because the
    /// directory may give the same one to another claim.
    async fn copied_last_resort(
        &self,
        owner: &ClientId,
        claimer: &ClientId,
        fits: impl Fn(&KeyPackageInfo) -> bool,
    ) -> Result<Option<KeyPackage>, GatewayError> {
        let status = match self.cluster.reader.key_package_status(owner, claimer, false).await {
            // The owner is another operator's client.
            Err(error) if error.reason() == Reason::PermissionDenied => return Err(self.cluster.no_quorum()),
            status => status?,
        };
        match fitting(&status, fits) {
            (1.., None) => Err(self.cluster.no_quorum()),
            (_, last_resort) => Ok(last_resort),
        }
    }

    fn claim_id(&self, given: Bytes) -> Result<Bytes, GatewayError> {
        match given.len() {
            0 => Ok(Bytes::copy_from_slice(&self.rng.bytes::<CLAIM_ID_BYTES>())),
            CLAIM_ID_BYTES => Ok(given),
            got => Err(GatewayError::bad_field("claim_id", format!("{CLAIM_ID_BYTES} bytes or empty"), got)),
        }
    }

    /// What the directory has of a client.
    pub(super) async fn key_packages(
        &self,
        owner: &ClientId,
    ) -> Result<GetKeyPackageStatusResponse, GatewayError> {
        self.meter.read(owner)?;
        self.directory.key_package_status(owner, owner).await
    }
}

/// How many one-time KeyPackages fit, and the newest one of last resort that does.
fn fitting(
    status: &GetKeyPackageStatusResponse,
    fits: impl Fn(&KeyPackageInfo) -> bool,
) -> (usize, Option<KeyPackage>) {
    let fitting = || status.key_packages.iter().filter(|info| fits(info));
    let newest = fitting().rfind(|info| info.last_resort).map(|info| &info.key_package_ref);
    let last_resort = status.last_resorts.iter().find(|of| Some(&of.key_package_ref) == newest).cloned();
    (fitting().filter(|info| !info.last_resort).count(), last_resort)
}

/// The answer to a claim, from each owner's KeyPackage of last resort.
fn of_last_resorts(owners: &[ClientId], last_resorts: Vec<Option<KeyPackage>>) -> ClaimKeyPackagesResponse {
    let mut answer = ClaimKeyPackagesResponse::default();
    for (owner, newest) in owners.iter().zip(last_resorts) {
        match newest {
            None => answer.without.push(owner.to_bytes()),
            key_package => {
                answer.claimed.push(ClaimedKeyPackage { client_id: owner.to_bytes(), key_package })
            }
        }
    }
    answer
}

fn fits(request: &ClaimKeyPackagesRequest, info: &KeyPackageInfo) -> bool {
    (request.version == 0 || request.version == info.version)
        && (request.cipher_suites.is_empty() || request.cipher_suites.contains(&info.cipher_suite))
}

/// The answer in the order of the request.
fn in_order(
    mut answer: ClaimKeyPackagesResponse,
    owners: &[ClientId],
    request: &ClaimKeyPackagesRequest,
) -> ClaimKeyPackagesResponse {
    if request.all_or_none && !answer.without.is_empty() {
        answer.claimed.clear();
    }
    let place = |client_id: &Bytes| owners.iter().position(|owner| owner.as_bytes() == client_id);
    answer.claimed.sort_by_cached_key(|of| place(&of.client_id));
    answer.without.sort_by_cached_key(place);
    answer
        .claimed
        .iter_mut()
        .for_each(|of| of.key_package = of.key_package.take().map(with_current_reference));
    answer
}

/// A copy, which is remembered longer than the request.
fn owner(client_id: &[u8]) -> Result<ClientId, GatewayError> {
    convert::client_id("client_id", Bytes::copy_from_slice(client_id)).map_err(GatewayError::bad_wire)
}

/// Ends a claim. It counts against the claimer's allowance if it took a one-time KeyPackage, or may have.
fn settle(claim: Claim<'_>, got: Result<Option<&KeyPackage>, &GatewayError>) {
    let may_have_taken = match got {
        Ok(key_package) => key_package.is_some_and(|key_package| !key_package.last_resort),
        Err(error) => error.reason() == Reason::OutcomeUnknown,
    };
    if !may_have_taken {
        claim.took_none();
    }
}

/// The reference that is stored may be from a gateway that did not know the hash of the cipher suite.
fn with_current_reference(mut package: KeyPackage) -> KeyPackage {
    package.key_package_ref =
        ParsedKeyPackage::reference(&package.key_package).unwrap_or(package.key_package_ref);
    package
}
