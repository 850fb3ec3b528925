//! The simulated machines: hosts with threads that take turns, clocks and disks. `machine/turns.c` says how that works.

use std::{fs, io, os::fd::AsRawFd, os::unix::fs::MetadataExt, path::Path, process, time::Duration};

/// A simulated host, for as long as it runs: one that is started again is another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(i32);

/// What is left on a host's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    /// Enough.
    Enough,
    /// Nothing that counts as free, and still something to write to.
    Reserve,
    /// Nothing: writes to the log fail.
    Nothing,
}

/// What becomes of a host's syncs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syncs {
    /// They do what they should.
    Sound,
    /// They fail with an error.
    Fail,
    /// They say that they have succeeded, and have done nothing.
    Lie,
    /// The next one says so, and no later one makes up for it.
    LieOnce,
}

#[allow(unsafe_code)]
// SAFETY: none of these functions takes or gives an address, and their parameters are as in `machine/turns.c` and `machine/disk.c`.
unsafe extern "C" {
    safe fn machine_begin(seed: u64);
    safe fn machine_boot(has_disk: i32) -> i32;
    safe fn machine_enter(host: i32);
    safe fn machine_halt(host: i32);
    safe fn machine_is_over(host: i32) -> i32;
    safe fn machine_freeze(host: i32, nanoseconds: i64);
    safe fn machine_stand_still(nanoseconds: i64);
    safe fn machine_set_clock(host: i32, ahead: i64, ppm: i32);
    safe fn machine_end_at_sync(host: i32);
    safe fn machine_set_disk(host: i32, sync_takes: i64, syncs: i32);
    safe fn machine_set_room(host: i32, room: i32);
    safe fn machine_room(host: i32) -> i32;
    safe fn machine_now() -> i64;
    safe fn machine_draw() -> u64;
    safe fn machine_note(what: u64);
    safe fn machine_seen() -> u64;
    safe fn machine_memory() -> u64;
    safe fn machine_allocations(host: i32) -> u64;
    safe fn machine_here() -> i32;
    safe fn machine_exit(status: i32);
    safe fn machine_fix_addresses() -> i32;
    safe fn machine_lose_unsynced(file: u64, copy: i32, luck: u64);
}

/// From now on everything follows from `seed`. The calling thread is on a host of its own.
pub fn begin(seed: u64) {
    machine_begin(seed);
}

/// Since the beginning.
pub fn now() -> Duration {
    Duration::from_nanos(machine_now().unsigned_abs())
}

/// So much time passes in which nothing runs on any host, as when virtual machines are paused.
pub fn stand_still(how_long: Duration) {
    machine_stand_still(nanoseconds(how_long));
}

/// Something happened that two runs with one seed have in common.
pub fn note(what: u64) {
    machine_note(what);
}

/// Stands for everything that has happened so far: who ran when, and everything that was noted.
pub fn seen() -> u64 {
    machine_seen()
}

/// Bytes that all hosts together have allocated.
pub fn memory() -> u64 {
    machine_memory()
}

/// Ends the process at once. Threads of hosts that are over could not be waited for.
pub fn exit(status: i32) -> ! {
    machine_exit(status);
    process::abort()
}

/// Programs that this process starts have everything at the same addresses each time. False if that is so already, or if the system does not
/// allow it.
pub fn fix_addresses() -> bool {
    machine_fix_addresses() != 0
}

impl Host {
    /// A new host. What is written there can be lost if it `has_disk`.
    pub fn boot(has_disk: bool) -> Self {
        Self(machine_boot(has_disk.into()))
    }

    /// The host of the calling thread. The simulation has begun.
    pub fn here() -> Self {
        Self(machine_here())
    }

    /// How often its threads have allocated memory: a measure of their work.
    pub fn allocations(self) -> u64 {
        machine_allocations(self.0)
    }

    /// The calling thread is on this host from now on, and so are all that it starts.
    pub fn enter(self) {
        machine_enter(self.0);
    }

    /// No thread of this host ever runs again.
    pub fn halt(self) {
        machine_halt(self.0);
    }

    /// It was halted, or its process has aborted itself.
    pub fn is_over(self) -> bool {
        machine_is_over(self.0) != 0
    }

    /// It stands still for a while.
    pub fn freeze(self, how_long: Duration) {
        machine_freeze(self.0, nanoseconds(how_long));
    }

    /// Its time of day is `ahead_ms` ahead from now on, and its clock is too fast by so many parts per million.
    pub fn set_clock(self, ahead_ms: i64, ppm: i32) {
        machine_set_clock(self.0, ahead_ms * 1_000_000, ppm);
    }

    /// It is over in the middle of one of its next syncs.
    pub fn end_at_sync(self) {
        machine_end_at_sync(self.0);
    }

    /// What its disk is like.
    pub fn set_disk(self, sync_takes: Duration, syncs: Syncs) {
        machine_set_disk(self.0, nanoseconds(sync_takes), syncs as i32);
    }

    /// How much room there is on its disk.
    pub fn set_room(self, room: Room) {
        machine_set_room(self.0, room as i32);
    }

    /// Whether its system would say that there is room on its disk.
    pub fn has_room(self) -> bool {
        machine_room(self.0) == Room::Enough as i32
    }
}

fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Copies a folder of a host that is over: as it was written, or as a power failure leaves it.
pub fn copy_disk(from: &Path, to: &Path, power_failed: bool) -> io::Result<()> {
    let luck = power_failed.then(|| machine_draw());
    copy_folder(from, to, luck)
}

fn copy_folder(from: &Path, to: &Path, luck: Option<u64>) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let (path, copy) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_folder(&path, &copy, luck)?;
            continue;
        }
        match (fs::copy(&path, &copy), luck) {
            (Ok(_), Some(luck)) => {
                let opened = fs::OpenOptions::new().write(true).open(&copy)?;
                // Files of one kind fare alike.
                let kind = path.extension().unwrap_or_default().as_encoded_bytes();
                let luck = luck ^ u64::from(crc32fast::hash(kind));
                machine_lose_unsynced(fs::metadata(&path)?.ino(), opened.as_raw_fd(), luck);
            }
            (Ok(_), None) => {}
            (Err(error), _) => return Err(error),
        }
    }
    Ok(())
}
