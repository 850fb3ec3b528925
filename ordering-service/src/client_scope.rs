//! For which clients a gateway may speak. Gateways authenticate their clients; where they belong to several operators, each can be held to its
//! own.

use std::{str::FromStr, sync::Arc};

use concordat_proto::{
    log::v1::{Reason, Refused},
    ordering::v1::command::Command,
};
use group_log::person::{is_like, is_misleading, person_of};
use serde::{Deserialize, Serialize};
use service_kit::{net::PeerInfo, tls::Role};
use tonic::Extensions;

use crate::{
    command::{Principal, Spec},
    refusals::refused,
};

/// Stands for any characters in the ids of clients, and for all gateways that are named nowhere.
const ANY: &str = "*";

/// `GATEWAY=CLIENTS`: the gateway of this name speaks for clients whose ids are like this, and for their people's other devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ScopeRule {
    /// The gateway's name in its certificate.
    gateway: String,
    /// An id with at most one [`ANY`] in it.
    clients: String,
}

impl FromStr for ScopeRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().split_once('=') {
            Some((gateway, clients))
                if !gateway.is_empty() && !clients.is_empty() && clients.matches(ANY).count() <= 1 =>
            {
                Ok(Self { gateway: gateway.into(), clients: clients.into() })
            }
            _ => Err(format!(
                "expected GATEWAY=CLIENTS with at most one `*` in CLIENTS, such as west=*@west.example or east=east/*; got {text:?}"
            )),
        }
    }
}

impl TryFrom<String> for ScopeRule {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ScopeRule> for String {
    fn from(rule: ScopeRule) -> Self {
        format!("{}={}", rule.gateway, rule.clients)
    }
}

impl ScopeRule {
    fn covers(&self, client: &[u8]) -> bool {
        !is_misleading(client) && is_like(client, &self.clients)
    }
}

/// The clients that one caller speaks for. Clones are cheap.
#[derive(Debug, Clone)]
pub(crate) struct ClientScope(Option<Arc<[ScopeRule]>>);

impl ClientScope {
    /// Everybody's.
    pub(crate) fn for_all() -> Self {
        Self(None)
    }

    /// What `rules` say about the gateway that sent a request with these extensions. Without rules everybody speaks for all clients. With
    /// some, a gateway that none of them names has those for `*`, and speaks for nobody if there are none.
    pub(crate) fn of(rules: &[ScopeRule], extensions: &Extensions) -> Self {
        let identity = extensions.get::<PeerInfo>().and_then(|info| info.identity.as_deref());
        let Some(Role::Gateway(name)) = identity.map(|identity| &identity.role) else { return Self(None) };
        if rules.is_empty() {
            return Self(None);
        }
        let of = |name: &str| rules.iter().filter(|rule| rule.gateway == name).cloned().collect::<Arc<[_]>>();
        let own = of(name);
        Self(Some(if own.is_empty() { of(ANY) } else { own }))
    }

    /// Whether the caller speaks for a client.
    pub(crate) fn check(&self, client: &[u8]) -> Result<(), Refused> {
        match &self.0 {
            Some(rules) if !rules.iter().any(|rule| rule.covers(person_of(client))) => {
                let message = "this gateway is not authorized to act for this client: use a gateway of the \
                    client's operator, or ask the operators of the nodes (gateway_clients)";
                Err(refused(Reason::PermissionDenied, message))
            }
            _ => Ok(()),
        }
    }

    /// Whether the caller speaks for all clients of another gateway.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let Some(own) = &self.0 else { return true };
        let has = |clients: &str| own.iter().any(|rule| is_like(clients.as_bytes(), &rule.clients));
        other.0.as_ref().map_or(has(ANY), |rules| rules.iter().all(|rule| has(&rule.clients)))
    }

    /// The scope of a gateway with this one rule.
    #[cfg(test)]
    pub(crate) fn with_rule(rule: &str) -> Self {
        Self(Some([rule.parse().unwrap()].into()))
    }

    /// Whether the caller may submit a command: it speaks for all of its clients, and the command is not reserved for nodes.
    pub(crate) fn check_command(&self, command: &Command) -> Result<(), Refused> {
        match Spec::of(command).principal {
            Principal::Node => {
                let message =
                    "only nodes of the cluster may issue this command: use the operator API instead";
                Err(refused(Reason::PermissionDenied, message))
            }
            Principal::Gateway => Ok(()),
            Principal::Clients(some, more) => some.iter().chain(more).try_for_each(|id| self.check(id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use concordat_proto::ordering::v1::{
        AckWelcomes, ForgetWakeup, GroupSubmission, NoteWakeups, RegisterWakeup, ReportCommit, TakeWakeups,
        UploadKeyPackages,
    };
    use service_kit::tls::PeerIdentity;

    use super::*;

    fn scope(rules: &[&str], gateway: &str) -> ClientScope {
        let rules: Vec<ScopeRule> = rules.iter().map(|rule| rule.parse().expect("a rule")).collect();
        let identity =
            PeerIdentity { domain: "d".into(), role: Role::Gateway(gateway.into()), expires_at: 0 };
        let mut extensions = Extensions::new();
        extensions.insert(PeerInfo { identity: Some(Arc::new(identity)), ..PeerInfo::default() });
        ClientScope::of(&rules, &extensions)
    }

    #[test]
    fn a_gateway_speaks_for_the_clients_of_its_operator_only() {
        let rules = ["west=*@west.example", "west=guest", "east=east/*"];
        let (west, east) = (scope(&rules, "west"), scope(&rules, "east"));
        for (client, by_west, by_east) in [
            (&b"ann@west.example"[..], true, false),
            (b"guest", true, false),
            (b"east/bob", false, true),
            (b"ann@west.example.org", false, false),
            (b"guests", false, false),
            (b"ann@west.example;device=phone", true, false),
            (b"east/bob;device=phone@west.example", false, false),
            (b"\xff@west.example", true, false),
            (b"", false, false),
        ] {
            assert_eq!((west.check(client).is_ok(), east.check(client).is_ok()), (by_west, by_east));
        }
        assert!(scope(&["a=xy*yz"], "a").check(b"xyz").is_err(), "the ends do not overlap");
    }

    #[test]
    fn without_rules_all_speak_for_all_and_with_some_the_others_need_one() {
        assert!(scope(&[], "west").check(b"ann").is_ok());
        assert!(scope(&["east=*"], "west").check(b"ann").is_err());
        assert!(scope(&["east=e*", "*=a*"], "west").check(b"ann").is_ok());
        assert!(scope(&["east=e*", "*=a*"], "east").check(b"ann").is_err());
    }

    #[test]
    fn every_command_in_the_name_of_a_client_is_looked_at() {
        let west = scope(&["west=w*"], "west");
        let commands = |client: &'static [u8]| {
            let client = Bytes::from_static(client);
            vec![
                Command::Group(GroupSubmission { author: client.clone(), ..Default::default() }),
                Command::UploadKeyPackages(UploadKeyPackages {
                    client_id: client.clone(),
                    ..Default::default()
                }),
                Command::AckWelcomes(AckWelcomes { client_id: client.clone(), position: 1 }),
                Command::ReportCommit(ReportCommit { client_id: client.clone(), ..Default::default() }),
                Command::RegisterWakeup(RegisterWakeup { client_id: client.clone(), subscription: None }),
                Command::ForgetWakeup(ForgetWakeup { client_id: client.clone(), ..Default::default() }),
                Command::TakeWakeups(TakeWakeups {
                    client_ids: vec![client.clone()],
                    others: vec![Bytes::from_static(b"else")],
                    ..Default::default()
                }),
                Command::NoteWakeups(NoteWakeups { woken: vec![client.clone()], ..Default::default() }),
                Command::NoteWakeups(NoteWakeups { came: vec![client.clone()], ..Default::default() }),
                Command::ClaimKeyPackages(concordat_proto::ordering::v1::ClaimKeyPackages {
                    client_ids: vec![Bytes::from_static(b"else")],
                    claimer: client.clone(),
                    ..Default::default()
                }),
                Command::ClaimKeyPackage(concordat_proto::ordering::v1::ClaimKeyPackage {
                    // Whoever is added may be anybody's client.
                    client_id: Bytes::from_static(b"else"),
                    claimer: client,
                    ..Default::default()
                }),
            ]
        };
        assert!(commands(b"will").iter().all(|command| west.check_command(command).is_ok()));
        assert!(commands(b"ann").iter().all(|command| west.check_command(command).is_err()));
    }

    #[test]
    fn rules_are_read_as_documented() {
        let rule: ScopeRule = " west=*@west.example".parse().expect("a rule");
        assert_eq!(String::from(rule.clone()), "west=*@west.example");
        assert_eq!(ScopeRule::try_from("west=*@west.example".to_owned()), Ok(rule));
        for bad in ["", "west", "west=", "=x", "west=*a*"] {
            assert!(bad.parse::<ScopeRule>().is_err(), "{bad}");
        }
    }
}
