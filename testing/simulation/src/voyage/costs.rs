//! What a voyage may cost: bytes on its lines, and work for each message.

use anyhow::ensure;

use super::{
    Kind, Voyage,
    plan::{BULK_BYTES, BULK_MESSAGES},
};
use crate::{machine::Host, wire::Traffic};

/// What MLS and the entry add to the body of a message, and what its id and its answer take.
pub(super) const MESSAGE_BYTES: usize = 350;
const ID_BYTES: usize = 150;
/// A commit with its GroupInfo, and the attempts of others that lose against it.
const COMMIT_BYTES: usize = 12_000;
/// What a gateway needs to connect, and for each second of a connection.
const CONNECT_BYTES: usize = 4_000;
const IDLE_BYTES: usize = 100;

/// The last quarter of a backlog may take so much of the work of the first, in percent.
const GROWTH_PERCENT: u64 = 125;

impl Voyage {
    /// What each line has carried since the departure.
    pub(super) fn traffic(&self) -> Vec<Traffic> {
        let since = |(line, before): (&super::Line, &Traffic)| self.world.wire().traffic(line.id) - *before;
        let in_port = self.record.lock().in_port.clone();
        self.lines.iter().zip(&in_port).map(since).collect()
    }

    /// A message crosses a line once: out of its site, and into every gateway of another one.
    pub(super) fn check_traffic(&self, commits: u64) -> anyhow::Result<()> {
        // The record has none of its groups and messages.
        if self.plan.kind == Kind::Newcomers {
            return Ok(());
        }
        let traffic = self.traffic();
        let record = self.record.lock();
        for (site, (plan, carried)) in self.plan.sites.iter().zip(traffic).enumerate() {
            let (mut own, mut foreign) = (0, 0);
            for (said, message) in record.conversation.said.iter().zip(&record.messages) {
                *(if message.site == Some(site) { &mut own } else { &mut foreign }) +=
                    said.body.len() + MESSAGE_BYTES;
            }
            // A member that changes sides brings along what it has read. After an eviction messages are sent again.
            if !record.moved.is_empty() || self.plan.kind.evicts() {
                (own, foreign) = (2 * own + foreign, 2 * foreign + own);
            }
            let gateways = plan.gateways.len();
            let mut allowed = Traffic { outbound: own * 5 / 4, inbound: gateways * foreign * 5 / 4 };
            let idle = gateways * self.calendar.now().as_secs() as usize * IDLE_BYTES;
            allowed.outbound += idle + commits as usize * COMMIT_BYTES;
            allowed.inbound +=
                idle + gateways * (commits as usize * COMMIT_BYTES + record.messages.len() * ID_BYTES);
            for (_, repeated) in record.interruptions.iter().filter(|(at, _)| *at == site) {
                allowed.outbound += gateways * CONNECT_BYTES + repeated.outbound;
                allowed.inbound += gateways * CONNECT_BYTES + repeated.inbound;
            }
            tracing::info!(site, own, foreign, ?carried, ?allowed, "traffic");
            ensure!(
                carried.outbound <= allowed.outbound && carried.inbound <= allowed.inbound,
                "the line of site {site} has carried {carried:?}, and {allowed:?} are enough"
            );
        }
        Ok(())
    }

    /// The allocations so far: of all clients together, and of each gateway by its number.
    pub(super) fn work(&self) -> Vec<u64> {
        let gateways = (1..=self.plan.gateways()).map(|number| self.world.gateway_host(number));
        [Some(Host::here())]
            .into_iter()
            .chain(gateways)
            .map(|host| host.map_or(0, Host::allocations))
            .collect()
    }

    /// A message takes no more work at the end of a long backlog than at its beginning.
    pub(super) fn check_work(&self) -> anyhow::Result<()> {
        if self.plan.kind != Kind::Drain {
            return Ok(());
        }
        let record = self.record.lock();
        let messages = record.conversation.said.iter().zip(&record.messages);
        let bulk: Vec<_> = messages
            .filter(|(said, _)| said.body.len() == BULK_BYTES)
            .map(|(_, message)| &message.work)
            .collect();
        ensure!(bulk.len() == BULK_MESSAGES, "{} of {BULK_MESSAGES} messages were sent", bulk.len());
        let quarter = BULK_MESSAGES / 4;
        for host in [0].into_iter().chain(self.plan.sites[0].gateways.iter().map(|number| *number as usize)) {
            let each = |from: usize| (bulk[from + quarter][host] - bulk[from][host]) / quarter as u64;
            let (first, last) = (each(0), each(BULK_MESSAGES - 1 - quarter));
            let who = if host == 0 { "the clients".into() } else { format!("gateway {host}") };
            tracing::info!(who, first, last, "allocations for a message");
            ensure!(
                first > 0 && 100 * last <= GROWTH_PERCENT * first,
                "a message takes {who} {first} allocations at the beginning of the backlog, and {last} at its end"
            );
        }
        Ok(())
    }
}
