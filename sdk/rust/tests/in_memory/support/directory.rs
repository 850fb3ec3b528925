//! Everybody's KeyPackages, as gateways hand them out.

use std::collections::HashMap;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        ClaimKeyPackageRequest, ClaimKeyPackageResponse, ClaimKeyPackagesRequest, ClaimKeyPackagesResponse,
        ClaimedKeyPackage, GetKeyPackageStatusResponse, UploadKeyPackagesRequest, UploadKeyPackagesResponse,
    },
    log::v1::{KeyPackage, Reason},
};
use group_log::{ClientId, key_package::KeyPackage as About};
use mls_client::CallError;
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

type Answer<T> = Result<T, CallError>;

#[derive(Default)]
pub(crate) struct Directory {
    stored: HashMap<Bytes, Vec<KeyPackage>>,
    claims: HashMap<(Bytes, Bytes), KeyPackage>,
    /// Only knows claims for one client.
    pub(crate) is_old: bool,
}

impl Directory {
    pub(crate) fn upload(
        &mut self,
        client: &ClientId,
        request: UploadKeyPackagesRequest,
    ) -> Answer<UploadKeyPackagesResponse> {
        let stored = self.stored.entry(client.to_bytes()).or_default();
        if request.replace {
            stored.clear();
        }
        for key_package in request.key_packages {
            let last_resort = About::read(&key_package).map_err(|_| refusal(Reason::Malformed))?.last_resort;
            let key_package_ref = Bytes::copy_from_slice(&Sha256::digest(&key_package));
            if stored.iter().any(|kp| kp.key_package_ref == key_package_ref) {
                continue;
            }
            if last_resort {
                stored.retain(|kp| !kp.last_resort);
            }
            stored.push(KeyPackage { key_package_ref, key_package, last_resort });
        }
        let GetKeyPackageStatusResponse { one_time_left, has_last_resort } = self.status(client);
        Ok(UploadKeyPackagesResponse { one_time_left, has_last_resort })
    }

    pub(crate) fn claim(&mut self, request: ClaimKeyPackagesRequest) -> Answer<ClaimKeyPackagesResponse> {
        if self.is_old {
            return Err(Status::unimplemented("an older gateway").into());
        }
        Ok(self.hand_out(&request))
    }

    pub(crate) fn claim_one(&mut self, request: ClaimKeyPackageRequest) -> Answer<ClaimKeyPackageResponse> {
        let ClaimKeyPackageRequest { client_id, claim_id } = request;
        let claim = ClaimKeyPackagesRequest { client_ids: vec![client_id], claim_id, ..Default::default() };
        let claimed = self.hand_out(&claim).claimed.pop();
        let claimed = claimed.ok_or_else(|| refusal(Reason::KeyPackagesExhausted))?;
        let owner = ClientId::new(claimed.client_id).unwrap();
        let one_time_left = self.status(&owner).one_time_left;
        Ok(ClaimKeyPackageResponse { key_package: claimed.key_package, one_time_left })
    }

    fn hand_out(&mut self, request: &ClaimKeyPackagesRequest) -> ClaimKeyPackagesResponse {
        let fits = |kp: &&KeyPackage| {
            let suite = About::read(&kp.key_package).unwrap().cipher_suite.into();
            request.cipher_suites.is_empty() || request.cipher_suites.contains(&suite)
        };
        let mut answer = ClaimKeyPackagesResponse::default();
        for client_id in request.client_ids.iter().cloned() {
            let stored = self.stored.get(&client_id).into_iter().flatten();
            let claimed = self.claims.get(&(client_id.clone(), request.claim_id.clone())).cloned();
            match claimed.or_else(|| stored.filter(fits).min_by_key(|kp| kp.last_resort).cloned()) {
                Some(claimed) => {
                    answer.claimed.push(ClaimedKeyPackage { client_id, key_package: Some(claimed) });
                }
                None => answer.without.push(client_id),
            }
        }
        if request.all_or_none && !answer.without.is_empty() {
            answer.claimed.clear();
        }
        for ClaimedKeyPackage { client_id, key_package } in &answer.claimed {
            let claimed = key_package.clone().unwrap();
            let stored = self.stored.entry(client_id.clone()).or_default();
            stored.retain(|kp| kp.last_resort || kp.key_package_ref != claimed.key_package_ref);
            self.claims.insert((client_id.clone(), request.claim_id.clone()), claimed);
        }
        answer
    }

    pub(crate) fn status(&self, client: &ClientId) -> GetKeyPackageStatusResponse {
        let stored = self.stored.get(client.as_bytes()).map_or(&[][..], Vec::as_slice);
        GetKeyPackageStatusResponse {
            one_time_left: stored.iter().filter(|kp| !kp.last_resort).count() as u32,
            has_last_resort: stored.iter().any(|kp| kp.last_resort),
        }
    }
}

fn refusal(reason: Reason) -> CallError {
    CallError::refused(Code::FailedPrecondition, reason, "refused by the directory in memory")
}
