//! What a client is to a group by its name, and how refusals of the membership rules (`group_log::membership`) reach it.

use std::collections::BTreeSet;

use concordat_proto::{
    convert::refused,
    log::v1::{Reason, WelcomeRecipient},
};
use group_log::{
    ClientId,
    membership::{Act, Denial, Evidence, Recipient},
    person::devices_in,
};

use crate::{error::GatewayError, metrics};

/// What a client is to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// It, or another device of its person, was in the group.
    Former(Tenure),
    /// Nothing shows that its person ever was in the group.
    Stranger,
}

/// The entries by which a former member came in and was removed. The default if they are not known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub since: u64,
    pub until: u64,
}

impl Tenure {
    /// Whether the entry after the one with this number is among them or between them.
    pub(crate) fn covers_next(self, seq: u64) -> bool {
        (self.since..=self.until).contains(&seq.saturating_add(1))
    }
}

impl Standing {
    /// The error for a client of this standing. A former member learns how far it may read.
    pub(crate) fn refusal(self, denial: Denial) -> GatewayError {
        match (self, denial) {
            (Self::Former(Tenure { until, .. }), Denial::Stranger) if until > 0 => {
                metrics::refusal("not_a_member");
                GatewayError::Removed { until }
            }
            _ => denial.into(),
        }
    }
}

impl From<Denial> for GatewayError {
    fn from(denial: Denial) -> Self {
        metrics::refusal(match denial {
            Denial::Private => {
                let facts = [("handshakes", "public".to_owned())];
                return GatewayError::Refused(refused(Reason::WrongMessageType, denial, facts));
            }
            Denial::Stranger | Denial::GroupInfoWasSeen | Denial::NoJoinRequests => "not_a_member",
            _ => "denied",
        });
        GatewayError::denied(denial.to_string())
    }
}

/// Whether a device of this client's person is among the members.
pub(crate) fn has_person(members: &BTreeSet<ClientId>, client: &ClientId) -> bool {
    devices_in(members, &client.person()).next().is_some()
}

/// Whether a handshake puts roles into the GroupContext.
pub(crate) fn sets_roles(evidence: &Evidence) -> bool {
    let Evidence::Verified(effect) = evidence else { return false };
    effect.proposals.iter().any(|of| matches!(&of.act, Act::SetExtensions(new) if new.roles.is_some()))
}

/// Copies, so that a roster does not keep the request.
pub(crate) fn recipients(wire: &[WelcomeRecipient]) -> Result<Vec<Recipient>, Denial> {
    let recipient = |to: &WelcomeRecipient| {
        let client = ClientId::new(to.client_id.to_vec()).map_err(|_| Denial::Recipient)?;
        Ok(Recipient { client, reference: to.key_package_ref.clone() })
    };
    wire.iter().map(recipient).collect()
}
