//! Whether a group's log is kept in its region: by what the nodes answer, and by the bytes on their disks.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

use group_log::{
    Content, GroupId,
    fork::{Item, LogEntry},
};
use service_kit::status::reason;

use super::agreed_log;
use crate::{Cluster, secrets::Secrets};

/// The end of a message is its authentication tag. Its beginning has the group id, which is not kept in one region.
const TAIL_BYTES: usize = 16;

/// Files are read in such blocks, to pass quickly over the zeros of reserved space.
const BLOCK_BYTES: usize = 1 << 16;

/// A piece of each message, commit and Welcome of a log.
pub struct Traces(Secrets);

impl Traces {
    pub fn of(log: &[LogEntry]) -> Self {
        let mut secrets = Secrets::new();
        for entry in log {
            let own = match &entry.item {
                Item::Content(content) => Some(content),
                Item::Mark(_) => None,
            };
            for content in own.into_iter().chain(entry.bodies.iter().map(|body| &body.content)) {
                let messages = match content {
                    Content::Application { message } | Content::Proposal { message } => vec![message],
                    Content::Commit(commit) => vec![&commit.message, &commit.welcome],
                    _ => Vec::new(),
                };
                for message in messages {
                    secrets.add("the log", &message[message.len().saturating_sub(TAIL_BYTES)..]);
                }
            }
        }
        Self(secrets)
    }

    /// Whether any of them is in this file, or in a file below this folder.
    pub fn are_in(&self, path: &Path) -> io::Result<bool> {
        if !path.is_dir() {
            return Ok(!self.0.find(&without_zeros(path)?).is_empty());
        }
        for entry in fs::read_dir(path)? {
            match self.are_in(&entry?.path()) {
                Ok(true) => return Ok(true),
                // A running node deletes files.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(false)
    }
}

fn without_zeros(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let (mut block, zeros) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    loop {
        match file.read(&mut block)? {
            0 => return Ok(bytes),
            read if block[..read] != zeros[..read] => bytes.extend_from_slice(&block[..read]),
            _ => {}
        }
    }
}

/// Checks that all running nodes of `cell` hold the same log of `group`, and that no other running node serves it or has a piece of it on
/// its disk. Returns what is wrong.
pub async fn check_residency(cluster: &Cluster, group: &GroupId, cell: &str) -> anyhow::Result<Vec<String>> {
    let running = cluster.nodes().into_iter().filter(|node| node.service().is_running());
    let (inside, outside): (Vec<_>, Vec<_>) = running.partition(|node| node.cell() == cell);
    let client = cluster.ordering_client()?;
    let members: Vec<_> = inside.iter().map(|node| node.member()).collect();
    let logs = client.read_whole(&members, std::slice::from_ref(group)).await?;
    let traces = match agreed_log(&logs, group) {
        Ok(log) => Traces::of(log),
        Err(why) => return Ok(vec![format!("in {cell}, {why}")]),
    };
    let mut wrong = Vec::new();
    // Shows that the search finds a log where there is one.
    for node in &inside {
        if !traces.are_in(node.data_dir())? {
            wrong.push(format!("the log is not on the disk of node {} of {cell}", node.id()));
        }
    }
    for node in &outside {
        let name = format!("node {} of {}", node.id(), node.cell());
        if traces.are_in(node.data_dir())? {
            wrong.push(format!("a piece of the log is on the disk of {name}"));
        }
        match client.head(node.address(), group, false).await {
            Err(status) if reason(&status).as_deref() == Some("WRONG_SHARD") => {}
            other => wrong.push(format!("{name} answered {other:?} instead of WRONG_SHARD")),
        }
    }
    Ok(wrong)
}
