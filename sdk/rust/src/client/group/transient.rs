//! Transient messages, such as typing indicators. They use no key of the secret tree, because most members
//! never receive them. Each is signed by its sender, and encrypted under a key that is exported from the
//! current epoch (RFC 9420 section 8.5).

use concordat_proto::gateway::v1::{self as pb, SendTransientRequest};
use group_log::GroupId;
use openmls::prelude::{LeafNodeIndex, MlsGroup};
use openmls_traits::{crypto::OpenMlsCrypto, signatures::Signer};
use tokio::sync::broadcast;
use zeroize::Zeroizing;

use super::{GroupDriver, revoked::is_for_due_leaf};
use crate::{
    client::{Client, Inbox, Retries, Update, UpdateEvent},
    error::Error,
    groups::common::{
        identity::{Identity, client_id_of},
        work::Work,
    },
    intents::{Goal, RevokedMembers, StoredIntent},
    limits::MAX_TRANSIENT_BODY_BYTES,
};

const LABEL: &str = "concordat transient v1";
const SALT_BYTES: usize = 16;

/// A transient message from another member.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transient {
    /// The group.
    pub group: GroupId,
    /// The identity in the signer's credential.
    pub sender: Vec<u8>,
    /// The message content.
    pub body: Vec<u8>,
}

// Message content must not end up in a log.
impl std::fmt::Debug for Transient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transient({} bytes)", self.body.len())
    }
}

impl Client {
    /// Sends a transient message to the members that are running now and are in the same epoch. The message
    /// is sent once, is not stored, and may be lost.
    ///
    /// It is discarded while this client has a pending removal, so that the removed member cannot read it.
    /// Revoked members are removed first.
    pub async fn send_transient(&self, group: &GroupId, body: &[u8]) -> Result<(), Error> {
        self.driver(group).send_transient(body).await
    }

    /// Subscribes to the transient messages that a running client receives from now on.
    pub fn transients(&self) -> broadcast::Receiver<Transient> {
        self.inner.publisher.transients.subscribe()
    }
}

impl GroupDriver<'_> {
    async fn send_transient(&self, body: &[u8]) -> Result<(), Error> {
        if body.len() > MAX_TRANSIENT_BODY_BYTES {
            return Err(Error::TooLong { limit: MAX_TRANSIENT_BODY_BYTES, got: body.len() });
        }
        let has_removals = |work: &mut Work<'_>| {
            let removes =
                work.record.pending.as_ref().is_some_and(|pending| !pending.intent.remove.is_empty());
            let is_owed = work
                .record
                .fork
                .as_ref()
                .is_some_and(|fork| !fork.owed.is_empty() || !fork.repairs.remove.is_empty());
            Ok(removes || is_owed || work.intents.open().any(StoredIntent::holds_messages))
        };
        if self.with(has_removals)? {
            return Ok(());
        }
        match self.send_transient_once(body).await {
            Err(Error::Call(error)) if is_for_due_leaf(&error) => {
                self.note_revoked();
                self.send_transient_once(body).await
            }
            sent => sent,
        }
    }

    async fn send_transient_once(&self, body: &[u8]) -> Result<(), Error> {
        if self.revoked_members() != RevokedMembers::Absent {
            self.client.context(Retries::Never).driver(self.group).drive(Goal::NoRevoked).await?;
        }
        // No commit checks it, because nothing is stored.
        self.with_store(|store| store.check_owner())?;
        let salt = self.rng().bytes::<SALT_BYTES>();
        let message = self.look(|mls| seal(self.crypto().as_ref(), mls, self.me(), salt, body))??.into();
        self.transport()
            .send_transient(SendTransientRequest {
                group_id: self.group.to_bytes(),
                message,
                refuse_if_due: true,
            })
            .await?;
        Ok(())
    }
}

impl Inbox<'_> {
    pub(crate) fn receive_transient(&self, heard: &pb::Transient) {
        let Some(group) = GroupId::new(heard.group_id.clone())
            .ok()
            .filter(|_| self.client.inner.publisher.wants_transients())
        else {
            return;
        };
        if let Ok(Some(body)) = self.driver(&group).look(|mls| open(self.crypto().as_ref(), mls, heard)) {
            let transient = Transient { group: group.clone(), sender: heard.author.to_vec(), body };
            self.publish(Update::of(Some((&group).into()), UpdateEvent::Transient(transient)));
        }
    }
}

/// The nonce and the key of one message, one after the other.
fn secret(crypto: &impl OpenMlsCrypto, mls: &MlsGroup, salt: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
    let length = mls.ciphersuite().aead_nonce_length() + mls.ciphersuite().aead_key_length();
    mls.export_secret(crypto, LABEL, salt, length)
        .map(Zeroizing::new)
        .map_err(|e| Error::mls("exporting a secret", e))
}

fn signed(mls: &MlsGroup, salt: &[u8], body: &[u8]) -> Vec<u8> {
    [LABEL.as_bytes(), mls.epoch_authenticator().as_slice(), salt, body].concat()
}

/// Returns the salt, followed by the encryption of the sender's leaf index, the signature's length, the
/// signature and the body.
fn seal(
    crypto: &impl OpenMlsCrypto,
    mls: &MlsGroup,
    me: &Identity,
    salt: [u8; SALT_BYTES],
    body: &[u8],
) -> Result<Vec<u8>, Error> {
    let failed = |e: &dyn std::fmt::Debug| Error::mls("encrypting a transient message", format!("{e:?}"));
    let signature = me.signer().sign(&signed(mls, &salt, body)).map_err(|e| failed(&e))?;
    let length = u16::try_from(signature.len()).map_err(|e| failed(&e))?;
    let plain =
        [&mls.own_leaf_index().u32().to_be_bytes()[..], &length.to_be_bytes(), &signature, body].concat();
    let (suite, secret) = (mls.ciphersuite(), secret(crypto, mls, &salt)?);
    let (nonce, key) = secret.split_at(suite.aead_nonce_length());
    let sealed =
        crypto.aead_encrypt(suite.aead_algorithm(), key, &plain, nonce, &[]).map_err(|e| failed(&e))?;
    Ok([&salt[..], &sealed].concat())
}

/// `None` unless the client that the gateway names has signed the message in this state.
fn open(crypto: &impl OpenMlsCrypto, mls: &MlsGroup, heard: &pb::Transient) -> Option<Vec<u8>> {
    let (salt, sealed) = heard
        .message
        .split_at_checked(SALT_BYTES)
        .filter(|_| heard.message.len() <= group_log::limits::MAX_TRANSIENT_BYTES)?;
    let (suite, secret) = (mls.ciphersuite(), secret(crypto, mls, salt).ok()?);
    let (nonce, key) = secret.split_at(suite.aead_nonce_length());
    let plain = crypto.aead_decrypt(suite.aead_algorithm(), key, sealed, nonce, &[]).ok()?;
    let (leaf, rest) = plain.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (signature, body) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    let sender = mls.member_at(LeafNodeIndex::new(u32::from_be_bytes(*leaf)))?;
    crypto
        .verify_signature(
            suite.signature_algorithm(),
            &signed(mls, salt, body),
            &sender.signature_key,
            signature,
        )
        .ok()?;
    (heard.author == client_id_of(&sender.credential)).then(|| body.to_vec())
}
