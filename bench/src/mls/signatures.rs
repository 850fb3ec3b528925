//! The signatures that a gateway has to check for a key update, and nothing else: those of the commit, the new leaf and the GroupInfo.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use openmls::prelude::OpenMlsCrypto;
use openmls_rust_crypto::RustCrypto;

use super::{Chain, SUITE};
use crate::{limits::SIGNATURE_SAMPLES, machine::processors};

/// What is signed of a leaf with a short name.
const LEAF_BYTES: usize = 160;

/// Signed texts as long as those of a chain's commits.
pub(crate) struct Signatures {
    crypto: RustCrypto,
    key: Vec<u8>,
    signed: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Signatures {
    pub(crate) fn like(chain: &Chain) -> anyhow::Result<Self> {
        let (crypto, scheme) = (RustCrypto::default(), SUITE.signature_algorithm());
        let made = chain.commits.last().context("a chain without commits")?;
        let (secret, key) = crypto.signature_key_gen(scheme)?;
        let mut signed = Vec::new();
        for bytes in [made.request.message.len(), LEAF_BYTES, made.group_info_bytes] {
            let text = vec![7; bytes];
            let signature = crypto.sign(scheme, &text, &secret)?;
            signed.push((text, signature));
        }
        Ok(Self { crypto, key, signed })
    }

    /// Checks all three, one by one.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        for (text, signature) in &self.signed {
            self.crypto.verify_signature(SUITE.signature_algorithm(), text, &self.key, signature)?;
        }
        Ok(())
    }

    /// The median time of [`Signatures::check`] while all processors are at it, as they are all busy under load.
    pub(crate) fn time(&self) -> anyhow::Result<Duration> {
        let sample = |_| {
            let begun = Instant::now();
            self.check().map(|()| begun.elapsed())
        };
        let samples = || (0..SIGNATURE_SAMPLES).map(sample).collect::<anyhow::Result<Vec<_>>>();
        let mut took = Vec::new();
        thread::scope(|scope| {
            for thread in (0..processors()).map(|_| scope.spawn(samples)).collect::<Vec<_>>() {
                took.extend(thread.join().map_err(|_| anyhow!("checking a signature panicked"))??);
            }
            anyhow::Ok(())
        })?;
        took.sort_unstable();
        Ok(took[took.len() / 2])
    }
}
