//! When a transfer of a file is continued after a failure.

use std::time::Duration;

use super::CallError;

/// With their pauses they take half a minute.
const ATTEMPTS_WITHOUT_PROGRESS: u32 = 5;
/// How long a transfer waits for the person's rate to allow it.
const QUEUED_MAX: Duration = Duration::from_secs(600);
const PAUSE_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Retries {
    /// `None` until the store has begun a transfer that can be continued.
    done: Option<usize>,
    failures: u32,
    queued: Duration,
}

impl Retries {
    pub(super) fn bytes_done(&self) -> Option<usize> {
        self.done
    }

    /// So many bytes have arrived. Only a new record counts as progress, so that every transfer ends.
    pub(super) fn reached(&mut self, bytes: usize) {
        if Some(bytes) > self.done {
            (self.done, self.failures) = (Some(bytes), 0);
        }
    }

    /// `None` if the transfer fails with this error.
    pub(super) fn pause_after(&mut self, error: &CallError) -> Option<Duration> {
        match error.store_cause() {
            Some("RATE_LIMITED") => {
                let pause = error.retry_after.unwrap_or_default().max(PAUSE_MIN);
                self.queued = self.queued.saturating_add(pause);
                (self.queued <= QUEUED_MAX).then_some(pause)
            }
            None | Some("INTERRUPTED")
                if self.done.is_some() && self.failures < ATTEMPTS_WITHOUT_PROGRESS =>
            {
                self.failures += 1;
                Some(PAUSE_MIN * (1 << (self.failures - 1)))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use tonic::Code;

    use super::*;

    fn seconds(retries: &mut Retries, error: &CallError) -> Vec<u64> {
        iter::from_fn(|| retries.pause_after(error)).map(|pause| pause.as_secs()).collect()
    }

    #[test]
    fn a_transfer_continues_for_as_long_as_it_advances() {
        let (mut retries, cut) = (Retries::default(), CallError::lost("cut"));
        assert!(seconds(&mut retries, &cut).is_empty(), "an offline device is told at once");
        for bytes in 0..100 {
            retries.reached(bytes);
            assert_eq!(seconds(&mut retries, &cut), [1, 2, 4, 8, 16]);
        }
        for bytes in [99, 0, 99] {
            retries.reached(bytes);
            assert!(seconds(&mut retries, &cut).is_empty());
        }
    }

    #[test]
    fn only_the_rate_limit_is_waited_for() {
        let refusal = |cause| CallError::of_store(Code::Aborted, cause, "");
        let mut retries = Retries::default();
        retries.reached(1);
        for cause in ["DELETED", "QUOTA", "PENDING", "DEVICE_REVOKED"] {
            assert!(seconds(&mut retries, &refusal(cause)).is_empty());
        }
        assert_eq!(seconds(&mut retries, &refusal("RATE_LIMITED")), [1; 600]);
    }
}
