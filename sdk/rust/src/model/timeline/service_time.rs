//! Estimates the service's time from the device's clock, so that messages expire together on all devices.

use std::time::Duration;

use crate::limits::{CLOCK_TOLERANCE, MAX_CLOCK_OFFSET};

/// For how long an answer of the gateway holds, and how soon a failed request is repeated.
const ANSWER_LIFETIME: Duration = Duration::from_secs(3600);
const FAILURE_LIFETIME: Duration = Duration::from_secs(60);

/// What to add to the device's clock, after a call that began at `asked_ms` by that clock and took `round_trip`. The bound limits what a
/// dishonest gateway can do to expiry.
pub(crate) fn offset_ms(asked_ms: u64, round_trip: Duration, service_ms: u64) -> i64 {
    let offset = i128::from(service_ms) - i128::from(asked_ms) - round_trip.as_millis() as i128 / 2;
    let most = MAX_CLOCK_OFFSET.as_millis() as i128;
    let is_noise = offset.unsigned_abs() <= (CLOCK_TOLERANCE + round_trip / 2).as_millis();
    if is_noise { 0 } else { offset.clamp(-most, most) as i64 }
}

/// Whether the last request for the time still holds. It does not once the wall clock was set, or the device was suspended.
pub(crate) fn is_current(was_answered: bool, monotonic_since: Duration, wall_ms: (u64, u64)) -> bool {
    let drift = i128::from(wall_ms.1) - i128::from(wall_ms.0) - monotonic_since.as_millis() as i128;
    let lifetime = if was_answered { ANSWER_LIFETIME } else { FAILURE_LIFETIME };
    monotonic_since < lifetime && drift.unsigned_abs() <= CLOCK_TOLERANCE.as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_wrong_clock_is_corrected_up_to_the_bound_and_a_right_one_is_left_alone() {
        let (now, trip) = (1000 * HOUR_MS, Duration::from_millis(600));
        assert_eq!(offset_ms(now, trip, now + 700), 0);
        assert_eq!(offset_ms(now - HOUR_MS, trip, now + 300), 3_600_000);
        assert_eq!(offset_ms(now + HOUR_MS, trip, now + 300), -3_600_000);
        assert_eq!(offset_ms(now, trip, u64::MAX), MAX_CLOCK_OFFSET.as_millis() as i64);
    }

    #[test]
    fn the_time_is_requested_again_after_the_clock_was_set() {
        let minute = Duration::from_secs(60);
        assert!(is_current(true, minute, (HOUR_MS, HOUR_MS + 60_000)));
        assert!(!is_current(false, minute, (HOUR_MS, HOUR_MS + 60_000)));
        assert!(!is_current(true, minute, (HOUR_MS, 60_000)));
        assert!(!is_current(true, minute, (HOUR_MS, 2 * HOUR_MS)));
    }
}
