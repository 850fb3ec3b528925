//! What input costs in memory, by an allocator that counts. It counts for the whole process, so these tests are a program of their own and
//! take turns.
#![allow(unreachable_pub, reason = "modules of one test program")]
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod calls;
mod fuzz;
mod hostile;
mod mls;
#[allow(dead_code, unused_imports, reason = "shared with the test program `gateway`")]
#[path = "../gateway/support/mod.rs"]
mod support;

use peak_alloc::PeakAlloc;
use tokio::sync::Mutex;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;
/// Held by the test that runs.
static ALONE: Mutex<()> = Mutex::const_new(());

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Memory from a moment on.
struct Gauge(usize);

impl Gauge {
    fn start() -> Self {
        ALLOCATOR.reset_peak_usage();
        Self(ALLOCATOR.current_usage())
    }

    /// The most that was allocated at once, in bytes.
    fn peak(&self) -> usize {
        ALLOCATOR.peak_usage().saturating_sub(self.0)
    }

    /// What dropping `value` frees, in bytes.
    fn freed_by<T>(value: T) -> usize {
        let before = ALLOCATOR.current_usage();
        drop(value);
        before.saturating_sub(ALLOCATOR.current_usage())
    }

    /// What is allocated now, in bytes.
    fn held(&self) -> usize {
        ALLOCATOR.current_usage().saturating_sub(self.0)
    }
}
