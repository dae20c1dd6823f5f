//! Waiting for a condition: with a limit, and with what was last seen in the error.

use std::fmt::Display;
use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

/// Between two looks. Short against everything that is waited for, long against the cost of a look.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Between two looks that start programs, at most.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Looks until `look` answers `Ok`, at most for `limit`.
///
/// # Errors
/// The time is up; the error says what was awaited and what `look` said last.
pub async fn until<T, E: Display>(
    condition: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Result<T, E>,
) -> anyhow::Result<T> {
    poll(condition, timeout, check, |_| POLL_INTERVAL).await
}

/// The same with a look that starts a program, as kubectl. It rests for as long as it took: else it would keep a core from what is waited for.
///
/// # Errors
/// As `until`.
pub async fn until_slow<T, E: Display>(
    condition: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Result<T, E>,
) -> anyhow::Result<T> {
    let interval = |elapsed: Duration| elapsed.clamp(POLL_INTERVAL, MAX_POLL_INTERVAL);
    poll(condition, timeout, check, interval).await
}

/// `pause` says how long to wait behind a look that took so long.
async fn poll<T, E: Display>(
    condition: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<T, E>,
    interval: impl Fn(Duration) -> Duration,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    let mut last = "nothing yet".to_owned();
    loop {
        let start = Instant::now();
        match tokio::time::timeout_at(deadline, check()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last = format!("{error:#}"),
            Err(_) => {
                bail!(
                    "{condition}: not within {timeout:?}; a look did not end, before that: {last}"
                )
            }
        }
        if Instant::now() >= deadline {
            bail!("{condition}: not within {timeout:?}; last seen: {last}");
        }
        tokio::time::sleep(interval(start.elapsed())).await;
    }
}

/// `Ok` where a condition holds; else what was seen, for `until`.
///
/// # Errors
/// The condition does not hold.
pub fn ensure(condition: bool, observed: impl Display) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(observed.to_string())
    }
}
