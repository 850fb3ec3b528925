//! In WebAssembly: one thread, on which tasks run only while the hosting program calls [`run`]. So it knows what belongs together, and stores
//! all that they have written before it passes on anything that they have said.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::{
    executor::{LocalPool, LocalSpawner},
    future::{Either, select},
    task::LocalSpawnExt,
};
pub use web_time::Instant;

/// After so many polls in one [`run`] the host gets its turn and timers expire, even if tasks keep waking one another.
const POLLS_PER_RUN: u32 = 10_000;

thread_local! {
    static TASKS: (RefCell<LocalPool>, LocalSpawner) = {
        let pool = LocalPool::new();
        let spawner = pool.spawner();
        (RefCell::new(pool), spawner)
    };
    static TIMERS: RefCell<BTreeMap<(Instant, u64), Waker>> = RefCell::default();
    static LAST_TIMER: Cell<u64> = const { Cell::new(0) };
    static POLLS_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// Runs all tasks until each of them waits, for a bounded number of polls.
/// Returns after how long to call this again, unless something else comes first.
pub fn run() -> Option<Duration> {
    let not_due = (Instant::now(), u64::MAX);
    let due = TIMERS.with_borrow_mut(|timers| {
        let later = timers.split_off(&not_due);
        std::mem::replace(timers, later)
    });
    due.into_values().for_each(Waker::wake);
    POLLS_LEFT.set(POLLS_PER_RUN);
    TASKS.with(|(pool, _)| pool.borrow_mut().run_until_stalled());
    TIMERS.with_borrow(|timers| {
        timers.keys().next().map(|(at, _)| at.saturating_duration_since(Instant::now()))
    })
}

/// Runs `work` to its end, in the background.
pub fn spawn(work: impl Future<Output = ()> + 'static) {
    let (mut work, mut next_run) = (Box::pin(work), None);
    let bounded = poll_fn(move |context| match POLLS_LEFT.get().checked_sub(1) {
        Some(left) => {
            POLLS_LEFT.set(left);
            work.as_mut().poll(context)
        }
        None => Pin::new(next_run.insert(yield_now())).poll(context),
    });
    // The pool lives as long as the thread.
    let _ = TASKS.with(|(_, spawner)| spawner.spawn_local(bounded));
}

/// Does what takes its time.
pub fn block<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// A pause. It lasts at least until the next [`run`], so that no loop keeps the host waiting.
#[derive(Debug)]
pub struct Sleep {
    timer: (Instant, u64),
    is_set: bool,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        TIMERS.with_borrow_mut(|timers| {
            if self.is_set && !timers.contains_key(&self.timer) {
                return Poll::Ready(());
            }
            timers.insert(self.timer, context.waker().clone());
            self.is_set = true;
            Poll::Pending
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        TIMERS.with_borrow_mut(|timers| timers.remove(&self.timer));
    }
}

/// Pauses until `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    LAST_TIMER.set(LAST_TIMER.get() + 1);
    Sleep { timer: (deadline, LAST_TIMER.get()), is_set: false }
}

/// Pauses.
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration)
}

/// Lets the host do its work.
pub fn yield_now() -> Sleep {
    sleep(Duration::ZERO)
}

/// The time was over.
#[derive(Debug)]
pub struct Elapsed;

/// Waits for `work`, until `deadline` at most.
pub async fn timeout_at<T>(deadline: Instant, work: impl Future<Output = T>) -> Result<T, Elapsed> {
    match select(pin!(work), sleep_until(deadline)).await {
        Either::Left((done, _)) => Ok(done),
        Either::Right(_) => Err(Elapsed),
    }
}

/// Waits for `work`, for `duration` at most.
pub async fn timeout<T>(duration: Duration, work: impl Future<Output = T>) -> Result<T, Elapsed> {
    timeout_at(Instant::now() + duration, work).await
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn a_task_that_never_rests_keeps_neither_the_host_nor_its_timeout_waiting() {
        let (mut polls, is_over) = (0, Rc::new(Cell::new(false)));
        let restless = poll_fn(move |context| {
            polls += 1;
            assert!(polls <= 2 * POLLS_PER_RUN, "the host never gets its turn");
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        });
        let told = Rc::clone(&is_over);
        spawn(async move { told.set(timeout(Duration::ZERO, restless).await.is_err()) });
        assert_eq!((run(), is_over.get()), (Some(Duration::ZERO), false));
        assert_eq!((run(), is_over.get()), (None, true));
    }
}
