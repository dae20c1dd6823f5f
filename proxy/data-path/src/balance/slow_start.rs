//! Slow start: a new endpoint takes part in only some of the picks, so that it can warm up. A lower
//! weight would not do, because an idle endpoint wins every comparison of loads.

use super::EndpointState;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The part of its share with which an endpoint starts, as in Envoy.
const MIN_SHARE: f64 = 0.1;

/// Returns the members of `tier` that take part in one pick, which include a usable one if any is.
/// Shares are relative to the warmest of those, so that equally new endpoints get equal traffic.
pub(super) fn candidates<T>(
    endpoints: &[Arc<EndpointState<T>>],
    tier: &[usize],
    usable: impl Fn(usize) -> bool,
    window: Duration,
    now: Instant,
) -> Vec<usize> {
    let share = |index: usize| {
        let age = endpoints[index].added.map_or(window, |added| now - added);
        age.div_duration_f64(window).clamp(MIN_SHARE, 1.0)
    };
    let tier = tier.iter().copied();
    let shares = tier.clone().filter(|index| usable(*index)).map(share);
    let threshold = rand::random::<f64>() * shares.fold(0.0, f64::max);
    tier.filter(|index| share(*index) >= threshold).collect()
}
