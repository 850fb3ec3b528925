//! Whether access control is on: one call, made by a member and by everybody who must be refused.

use std::collections::BTreeSet;

use concordat_certs::TokenSigner;
use concordat_proto::gateway::v1::{GetHeadRequest, gateway_client::GatewayClient};
use group_log::GroupId;
use tonic::{Code, Extensions, Request, metadata::MetadataMap};

use crate::{
    Cluster,
    cluster::{AUDIENCE, LIFETIME_SECONDS, bearer},
    limits::READY_DEADLINE,
    wait::eventually,
};

/// Asks every gateway for the head of `group`: as `member`, without a token, with a token of an unknown issuer, as a stranger, and as each
/// of `outsiders`, who were removed or never added. Returns what was answered wrongly.
pub async fn check_access(
    cluster: &Cluster,
    group: &GroupId,
    member: &[u8],
    outsiders: &BTreeSet<&[u8]>,
) -> anyhow::Result<Vec<String>> {
    let dialer = cluster.client_dialer()?;
    let forged = TokenSigner::new()?.sign(&String::from_utf8_lossy(member), AUDIENCE, LIFETIME_SECONDS)?;
    let mut callers = vec![
        ("a member".to_owned(), dialer.metadata(member), Code::Ok),
        ("a caller without a token".to_owned(), MetadataMap::new(), Code::Unauthenticated),
        ("a caller with a forged token".to_owned(), bearer(&forged), Code::Unauthenticated),
    ];
    callers.extend(outsiders.iter().copied().chain([&b"a stranger"[..]]).map(|client| {
        (String::from_utf8_lossy(client).into_owned(), dialer.metadata(client), Code::PermissionDenied)
    }));
    let message = GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
    let mut wrong = Vec::new();
    for gateway in cluster.gateways() {
        let (name, calls) = (gateway.service().name(), GatewayClient::new(dialer.channel(gateway.address())));
        for (who, metadata, expected) in &callers {
            let got = eventually(format!("an answer of {name} to {who}"), READY_DEADLINE, async || {
                let request = Request::from_parts(metadata.clone(), Extensions::default(), message.clone());
                let code =
                    calls.clone().get_head(request).await.map_or_else(|status| status.code(), |_| Code::Ok);
                // During an election there is no answer yet.
                (code != Code::Unavailable).then_some(code)
            })
            .await?;
            if got != *expected {
                wrong.push(format!("{name} answered {who} with {got:?} instead of {expected:?}"));
            }
        }
    }
    Ok(wrong)
}
