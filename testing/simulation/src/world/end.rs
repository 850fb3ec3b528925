//! Ends processes, damages their disks, and restarts those that have ended.

use std::{collections::BTreeMap, fs, io, sync::Arc, time::Duration};

use testbed::wait::until;
use tokio::time::sleep;

use super::{API_PORT, End, Process, World, gateway_address};
use crate::machine::{Host, Room, copy_disk};

/// How often it is looked whether a node has ended by itself.
const SUPERVISED_EVERY: Duration = Duration::from_millis(500);
/// A node that was asked to stop has done so after this time.
const STOPPED_WITHIN: Duration = Duration::from_secs(120);
/// A node whose power is to fail syncs its log within this time, or it fails anyway.
const SYNCED_WITHIN: Duration = Duration::from_millis(500);

impl World {
    /// Ends a node's process and flips a byte in one of the files of its log or its database. An operator has to put another one in its place.
    pub fn damage_node(&self, id: u64, luck: u64) -> anyhow::Result<()> {
        self.end_node(id, End::Killed)?;
        let mut nodes = self.nodes.lock();
        let Some(process) = nodes.get_mut(&id) else { return Ok(()) };
        let mut files = Vec::new();
        for folder in ["log", "db"] {
            for entry in fs::read_dir(process.dir.join(folder)).into_iter().flatten() {
                let path = entry?.path();
                let kind = path.extension().unwrap_or_default();
                if ["segment", "sst"].iter().any(|damaged| kind == *damaged) {
                    files.push(path);
                }
            }
        }
        files.sort();
        let luck = usize::try_from(luck)?;
        let Some(path) = files.get(luck % files.len().max(1)) else { return Ok(()) };
        let mut bytes = fs::read(path)?;
        let at = luck / files.len() % bytes.len().max(1);
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << (luck % 8);
        }
        fs::write(path, bytes)?;
        process.damaged = true;
        tracing::info!(node = id, ?path, at, "a byte was flipped");
        Ok(())
    }

    /// Restarts the machine of a node whose disk has dropped a write. An operator has to put another one in its place.
    pub async fn reboot_damaged(&self, id: u64) -> anyhow::Result<()> {
        self.stop_node(id).await?;
        if let Some(process) = self.nodes.lock().get_mut(&id).filter(|process| !process.is_up) {
            let next = process.dir.with_extension("rebooted");
            copy_disk(&process.dir, &next, true)?;
            (process.dir, process.damaged) = (next, true);
        }
        Ok(self.start_again(id)?)
    }

    /// Ends a node's process at once. It can be started again.
    pub fn end_node(&self, id: u64, how: End) -> io::Result<()> {
        self.end(&mut self.nodes.lock(), id, "node", how)
    }

    /// Lets a node lose its power in the middle of a sync. It can be started again.
    pub async fn lose_power(&self, id: u64) -> io::Result<()> {
        let Some(host) = self.host(id) else { return Ok(()) };
        self.is_ailing(id, true);
        host.end_at_sync();
        let _ = until(format!("node {id} to sync"), SYNCED_WITHIN, || host.is_over().then_some(())).await;
        self.is_ailing(id, false);
        if self.host(id) == Some(host) { self.end_node(id, End::PowerLost) } else { Ok(()) }
    }

    /// Ends a gateway's process at once, and its disk is gone. Another one takes its place, and an operator gives the lost one up.
    pub async fn lose_gateway(&self, number: u64) -> anyhow::Result<()> {
        if !self.is_gateway_up(number) {
            return Ok(());
        }
        let before = self.gateways.lock().get(&number).and_then(|process| process.gateway.get().copied());
        self.end_gateway(number, End::DiskLost)?;
        self.lost.lock().insert(number);
        self.start_gateway(number)?;
        let Some(lost) = before else { return Ok(()) };
        self.change("evict a gateway", 0, async |admin| admin.evict_gateway(lost).await).await
    }

    /// Addresses of the gateways that have lost their disk once.
    pub fn lost_gateways(&self) -> Vec<String> {
        self.lost.lock().iter().map(|number| gateway_address(*number, API_PORT)).collect()
    }

    /// Ends a gateway's process at once. It can be started again.
    pub fn end_gateway(&self, number: u64, how: End) -> io::Result<()> {
        self.end(&mut self.gateways.lock(), number, "gateway", how)
    }

    fn end(&self, processes: &mut BTreeMap<u64, Process>, id: u64, name: &str, how: End) -> io::Result<()> {
        let Some(process) = processes.get_mut(&id).filter(|process| process.is_up) else { return Ok(()) };
        process.is_up = false;
        process.host.halt();
        self.wire.left(process.party, how != End::Killed);
        let next = self.dir.join(format!("{name}-{id}-{}", process.lives + 1));
        if how == End::DiskLost {
            process.gateway = Arc::default();
        } else if process.dir.exists() {
            copy_disk(&process.dir, &next, how == End::PowerLost)?;
        }
        process.dir = next;
        Ok(())
    }

    /// Starts nodes again that have ended by themselves, for good, as whatever runs them does.
    pub async fn supervise(&self) -> anyhow::Result<()> {
        loop {
            let ended = |(id, process): (&u64, &Process)| {
                let has_ended = process.host.is_over() || process.failed.is_cancelled();
                (process.is_up && has_ended && !process.damaged).then_some(*id)
            };
            let ended: Vec<u64> = self.nodes.lock().iter().filter_map(ended).collect();
            for id in ended.into_iter().filter(|id| !self.ailing.lock().contains(id)) {
                self.stop_node(id).await?;
                self.start_again(id)?;
            }
            sleep(SUPERVISED_EVERY).await;
        }
    }

    /// Another one may have done so already, or the node may have left for good.
    pub fn start_again(&self, id: u64) -> io::Result<()> {
        if self.has_node(id) && !self.is_up(id) { self.start_node(id) } else { Ok(()) }
    }

    /// Something is wrong with a node's disk from now on, or not any more.
    pub fn is_ailing(&self, id: u64, is_ailing: bool) {
        let mut ailing = self.ailing.lock();
        if is_ailing { _ = ailing.insert(id) } else { _ = ailing.remove(&id) }
    }

    /// A host's disk is as usual.
    pub fn mend_disk(&self, host: Host) {
        host.set_room(Room::Enough);
        host.set_disk(self.common.sync_takes, self.common.syncs);
    }

    /// Asks a node to stop, and waits until it has, or has ended itself.
    pub async fn stop_node(&self, id: u64) -> anyhow::Result<()> {
        let (host, stopped) = match self.nodes.lock().get_mut(&id).filter(|process| process.is_up) {
            Some(process) => {
                process.stop.cancel();
                (process.host, process.stopped.clone())
            }
            None => return Ok(()),
        };
        let ended = || (stopped.is_cancelled() || host.is_over()).then_some(());
        until(format!("node {id} to stop"), STOPPED_WITHIN, ended).await?;
        match self.nodes.lock().get_mut(&id).filter(|process| process.host == host) {
            Some(process) if !host.is_over() => process.is_up = false,
            // Somebody else may have started it again.
            _ => {}
        }
        if host.is_over() && self.host(id) == Some(host) {
            self.end_node(id, End::Killed)?;
        }
        Ok(())
    }
}
