//! The controller's wall clock: the host's, unless that is far from the time of the other
//! controllers. Certificates and tokens are issued and verified by it, so one wrong clock neither
//! rejects valid ones nor creates expired ones.

use std::time::{Duration, Instant, SystemTime};

use parking_lot::RwLock;

/// Clocks that differ by at most this agree. Certificates are backdated by as much.
pub const TOLERANCE_MILLIS: u64 = 5 * 60 * 1000;
/// How long a reference stays in use. The monotonic clock stops while a host is suspended, and a
/// stale reference would then keep this controller from connecting to the others.
const REFERENCE_TTL: Duration = Duration::from_secs(60);

/// A process has one wall clock, which TLS verifiers and request handlers read alike.
static REFERENCE: RwLock<Option<TimeReference>> = RwLock::new(None);

/// The time on which most controllers agreed at some instant.
#[derive(Debug, Clone, Copy)]
struct TimeReference {
    at: Instant,
    millis: u64,
}

/// Returns this host's time in Unix milliseconds.
pub fn system_millis() -> u64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed();
    elapsed.unwrap_or_default().as_millis() as u64
}

/// Returns the controller's time in Unix milliseconds.
pub fn now_millis() -> u64 {
    corrected(system_millis())
}

/// Returns whether the host's clock is currently overruled.
pub fn is_corrected() -> bool {
    let system = system_millis();
    corrected(system) != system
}

fn corrected(system: u64) -> u64 {
    let reference = *REFERENCE.read();
    reference.map_or(system, |it| correct(system, it.millis, it.at.elapsed()))
}

/// Follows the time of the majority. `others` are the clocks of the other controllers that have
/// responded, and `total` counts all controllers. Returns whether there is a majority.
pub fn synchronize(others: &[u64], total: usize) -> bool {
    // While one controller is down, another's clock can still confirm the corrected time.
    let own = [system_millis(), now_millis()];
    let agreed = own
        .into_iter()
        .find_map(|own| majority_time(own, others, total));
    if let Some(millis) = agreed {
        let at = Instant::now();
        *REFERENCE.write() = Some(TimeReference { at, millis });
    }
    agreed.is_some()
}

/// Returns `system`, unless a reference of this `age` contradicts it.
fn correct(system: u64, reference: u64, age: Duration) -> u64 {
    let expected = reference + age.as_millis() as u64;
    let is_wrong = age < REFERENCE_TTL && system.abs_diff(expected) > TOLERANCE_MILLIS;
    if is_wrong { expected } else { system }
}

/// Returns a clock with which a majority agrees, and prefers `own`.
fn majority_time(own: u64, others: &[u64], total: usize) -> Option<u64> {
    let clocks = || others.iter().copied().chain([own]);
    let supporters = |time: u64| {
        clocks()
            .filter(|it| it.abs_diff(time) <= TOLERANCE_MILLIS)
            .count()
    };
    clocks().rfind(|time| supporters(*time) > total / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 12 * HOUR;

    #[test]
    fn only_a_majority_overrules_a_clock() {
        let check = |own, others: &[u64], total, expected| {
            assert_eq!(
                majority_time(own, others, total),
                expected,
                "{own} {others:?}"
            );
        };
        check(NOON + 9, &[NOON, NOON], 3, Some(NOON + 9));
        check(NOON + HOUR, &[NOON, NOON], 3, Some(NOON));
        check(NOON - HOUR, &[NOON, NOON], 3, Some(NOON));
        check(NOON, &[NOON - HOUR, NOON], 3, Some(NOON));
        check(NOON, &[NOON - HOUR], 3, None);
        check(NOON, &[NOON - HOUR, NOON + HOUR], 3, None);
        check(NOON + HOUR, &[], 1, Some(NOON + HOUR));
    }

    #[test]
    fn a_step_is_ignored_while_the_reference_is_fresh() {
        let second = Duration::from_secs(1);
        assert_eq!(correct(NOON + 7_000, NOON, second), NOON + 7_000);
        assert_eq!(correct(NOON + HOUR, NOON, second), NOON + 1_000);
        assert_eq!(correct(NOON - HOUR, NOON, second), NOON + 1_000);
        assert_eq!(correct(NOON + HOUR, NOON, REFERENCE_TTL), NOON + HOUR);
    }
}
