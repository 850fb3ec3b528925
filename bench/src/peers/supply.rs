//! The commits and messages of the real path, prepared once for all rounds.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;

use super::Plan;
use crate::{
    limits::{COMMITS_PREPARED, MESSAGES_PREPARED, PREPARED_EACH_MIN, PREPARED_MAX, SIZES_IN_FLIGHT},
    mls::{Chain, Chains, Path, Signatures, Wanted},
    progress::Progress,
    systems::{System, Work},
};

type ByNumber = BTreeMap<usize, Vec<Arc<Chain>>>;

/// A chain for each client.
#[derive(Default)]
pub(super) struct Supply {
    /// By system and level. Systems that do the same work share their chains.
    chains: BTreeMap<(System, usize), Vec<Arc<Chain>>>,
    /// By members.
    pub(super) sizes: ByNumber,
    /// What `floor-commits` checks, and the length of what it appends.
    pub(super) floor: Option<(Arc<Signatures>, usize)>,
}

impl Supply {
    /// Prepares what the systems of the plan need.
    pub(super) async fn prepare(plan: &Plan, progress: &Progress) -> anyhow::Result<Self> {
        let (chains, mut supply) = (Chains::new(Path::Real, progress), Self::default());
        let seconds = (plan.window.warm_up + plan.window.measured).as_secs_f64();
        let each = |(alone, most): (f64, f64), level: usize| {
            let rate = most.min(alone * (level as f64).sqrt());
            let all = ((rate * seconds) as usize).min(plan.prepared.unwrap_or(PREPARED_MAX));
            (all / level).max(PREPARED_EACH_MIN)
        };
        for level in plan.levels.iter().copied() {
            for system in plan.systems.iter().copied() {
                let (name, wanted) = match system.work() {
                    Some(Work::Commits) => {
                        ("at", Wanted::commits(plan.members, each(COMMITS_PREPARED, level)))
                    }
                    Some(Work::Messages | Work::StreamedMessages) => {
                        let (messages, message_bytes) = (each(MESSAGES_PREPARED, level), plan.bytes);
                        ("talk", Wanted { messages, message_bytes, ..Wanted::commits(plan.members, 0) })
                    }
                    None => continue,
                };
                let has_roles = system.is_messenger();
                let name = format!("{name}{}-{level}", if has_roles { "-roles" } else { "" });
                supply
                    .chains
                    .insert((system, level), chains.get(&name, level, Wanted { has_roles, ..wanted }).await?);
            }
        }
        for members in plan.sizes.iter().copied() {
            // Processor time needs no long window, and the commits of a large group take long to make.
            let commits = each(COMMITS_PREPARED, SIZES_IN_FLIGHT) / 2 / members.div_ceil(32);
            let wanted = Wanted::commits(members, commits.max(PREPARED_EACH_MIN));
            supply.sizes.insert(members, chains.get("size", SIZES_IN_FLIGHT, wanted).await?);
        }
        if plan.systems.contains(&System::FloorCommits) {
            let chain = chains.get("floor", 1, Wanted::commits(plan.members, 1)).await?.remove(0);
            supply.floor = Some((Arc::new(Signatures::like(&chain)?), chain.commit_bytes()));
        }
        Ok(supply)
    }

    /// The chains for this system at this level.
    pub(super) fn of(&self, system: System, level: usize) -> anyhow::Result<&[Arc<Chain>]> {
        Ok(self.chains.get(&(system, level)).context("nothing was prepared for this level")?)
    }
}
