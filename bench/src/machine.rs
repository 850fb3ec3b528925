//! What the figures were taken on.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Serialize;

use crate::limits::{DISK_SAMPLES, WAKE_SAMPLES};

/// How many threads can run at once.
pub(crate) fn processors() -> usize {
    thread::available_parallelism().map_or(1, Into::into)
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Machine {
    pub(crate) processor: String,
    pub(crate) cores: usize,
    /// Those of its instructions that hashing and encryption use, by their names in /proc/cpuinfo.
    pub(crate) instructions: Vec<String>,
    pub(crate) memory_bytes: u64,
    pub(crate) kernel: String,
    pub(crate) operating_system: String,
    /// Of the folder that holds the servers' data.
    pub(crate) file_system: String,
    pub(crate) disk: Disk,
    /// From waking a thread to its running on another core, in microseconds: median. None if there is one core.
    pub(crate) wake_p50_us: Option<f64>,
}

/// What a sync costs on the disk that holds the data, in microseconds.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Disk {
    /// fdatasync after 1 KiB was added to the end of a file: median.
    pub(crate) append_p50_us: f64,
    /// fdatasync after 1 KiB was added to the end of a file: 99th percentile.
    pub(crate) append_p99_us: f64,
    /// fdatasync after 1 KiB was written over what was there: median.
    pub(crate) overwrite_p50_us: f64,
}

impl Disk {
    /// [`Disk::append_p50_us`] as a duration.
    pub(crate) fn append_p50(&self) -> Duration {
        Duration::from_secs_f64(self.append_p50_us / 1e6)
    }
}

impl Machine {
    /// Looks at the machine and measures the disk below `data`.
    pub(crate) fn look(data: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(data).with_context(|| format!("creating {}", data.display()))?;
        let file_system = file_system(data)?;
        if ["tmpfs", "ramfs"].contains(&file_system.as_str()) {
            let path = data.display();
            bail!("{path} is in memory ({file_system}): choose a folder on a disk with --data-dir");
        }
        Ok(Self {
            processor: field("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown".into()),
            cores: std::thread::available_parallelism()?.get(),
            instructions: instructions(),
            memory_bytes: memory_bytes().unwrap_or(0),
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned(),
            operating_system: operating_system(),
            file_system,
            disk: Disk::measure(data)?,
            wake_p50_us: p50_us()?,
        })
    }
}

impl Machine {
    /// The processor in a line.
    pub(crate) fn says(&self) -> String {
        let has = |names: &[&str]| self.instructions.iter().any(|name| names.contains(&name.as_str()));
        let sha = if has(&SHA) { "with" } else { "without" };
        let (processor, cores, all) = (&self.processor, self.cores, self.instructions.join(" "));
        format!("{processor}, {cores} cores, {sha} instructions for SHA-256 ({all})")
    }
}

/// Instructions for SHA-256, on x86 and on ARM.
const SHA: [&str; 2] = ["sha_ni", "sha2"];

fn instructions() -> Vec<String> {
    let all =
        field("/proc/cpuinfo", "flags").or_else(|| field("/proc/cpuinfo", "Features")).unwrap_or_default();
    let used = |name: &&str| SHA.contains(name) || ["aes", "avx2", "avx512f", "asimd"].contains(name);
    all.split(' ').filter(used).map(str::to_owned).collect()
}

impl Disk {
    /// Syncs [`DISK_SAMPLES`] times in each way.
    pub(crate) fn measure(data: &Path) -> anyhow::Result<Self> {
        let file =
            tempfile::tempfile_in(data).with_context(|| format!("creating a file in {}", data.display()))?;
        let append = sorted(sync_times(&file, |i| i as u64 * 1024)?);
        let overwrite = sorted(sync_times(&file, |i| (i % 64) as u64 * 1024)?);
        let at = |times: &[f64], q: f64| times[((times.len() - 1) as f64 * q) as usize];
        Ok(Self {
            append_p50_us: at(&append, 0.5),
            append_p99_us: at(&append, 0.99),
            overwrite_p50_us: at(&overwrite, 0.5),
        })
    }
}

fn sync_times(file: &File, offset: impl Fn(usize) -> u64) -> anyhow::Result<Vec<f64>> {
    let bytes = [7; 1024];
    (0..DISK_SAMPLES)
        .map(|i| {
            file.write_all_at(&bytes, offset(i))?;
            let begin = Instant::now();
            file.sync_data()?;
            Ok(begin.elapsed().as_secs_f64() * 1e6)
        })
        .collect()
}

fn sorted(mut times: Vec<f64>) -> Vec<f64> {
    times.sort_by(f64::total_cmp);
    times
}

fn field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

fn memory_bytes() -> Option<u64> {
    let kib: u64 = field("/proc/meminfo", "MemTotal")?.strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

fn operating_system() -> String {
    let text = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or_else(|| "unknown".into(), |name| name.trim_matches('"').to_owned())
}

/// The type of the file system that holds `path`: of the mount point with the longest name that leads to it.
fn file_system(path: &Path) -> anyhow::Result<String> {
    let path = path.canonicalize().with_context(|| format!("looking at {}", path.display()))?;
    let mounts = fs::read_to_string("/proc/self/mounts").context("reading /proc/self/mounts")?;
    let found = mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            Some((fields.next()?, fields.next()?))
        })
        .filter(|(mount, _)| path.starts_with(mount))
        .max_by_key(|(mount, _)| mount.len());
    Ok(found.map_or("unknown", |(_, kind)| kind).to_owned())
}

/// From waking a thread to its running on another core while the machine is otherwise idle, in microseconds: median. None if this
/// process may use one core only.
///
/// This happens at the hops of a commit: a core that has halted wakes up first, and on some virtual machines that takes longer than
/// everything that the hop is for.
fn p50_us() -> anyhow::Result<Option<f64>> {
    let allowed = sched_getaffinity(None).context("asking for the cores of this process")?;
    let mut cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core));
    let (Some(one), Some(another)) = (cores.next(), cores.next()) else { return Ok(None) };
    let turn = AtomicU32::new(0);
    // In a thread of its own, since it stays on one core from here on.
    let asked = thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let this = thread::current();
            stay_on(another)?;
            // Whoever is spawned stays on the same core.
            let answering = scope.spawn(|| answer(&turn, this));
            let moved = stay_on(one);
            let times = ask(&turn, answering.thread());
            moved.map(|()| times)
        });
        asking.join()
    });
    let mut times =
        asked.ok().context("a thread that was to be woken has panicked")?.context("staying on one core")?;
    times.sort_by(f64::total_cmp);
    Ok(times.get(times.len() / 2).copied())
}

fn stay_on(core: usize) -> rustix::io::Result<()> {
    let mut only = CpuSet::new();
    only.set(core);
    sched_setaffinity(None, &only)
}

/// Half of the time there and back, for each sample.
fn ask(turn: &AtomicU32, other: &thread::Thread) -> Vec<f64> {
    let once = |sample| {
        let begin = Instant::now();
        turn.store(2 * sample + 1, Ordering::Release);
        other.unpark();
        await_turn(turn, 2 * sample + 2);
        begin.elapsed().as_secs_f64() * 1e6 / 2.0
    };
    (0..WAKE_SAMPLES).map(once).collect()
}

fn answer(turn: &AtomicU32, other: thread::Thread) {
    for sample in 0..WAKE_SAMPLES {
        await_turn(turn, 2 * sample + 1);
        turn.store(2 * sample + 2, Ordering::Release);
        other.unpark();
    }
}

fn await_turn(turn: &AtomicU32, of: u32) {
    while turn.load(Ordering::Acquire) != of {
        thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_on_another_core_is_woken_and_answers_every_time() {
        let time = p50_us().unwrap();
        assert!(time.is_none_or(|time| time > 0.0), "{time:?} us");
    }
}
