//! Polls for a condition with a timeout, and reports the last observed state on failure.

use std::fmt::Display;
use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

/// Short compared with any awaited event, and long compared with the cost of a check.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest interval between checks that spawn a process.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls `check` until it returns `Ok`, for at most `timeout`.
///
/// On a timeout, the error names the condition and includes the last error of `check`.
pub async fn until<T, E: Display>(
    condition: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Result<T, E>,
) -> anyhow::Result<T> {
    poll(condition, timeout, check, |_| POLL_INTERVAL).await
}

/// Like `until`, for checks that spawn a process such as kubectl. Sleeps for as long as each check
/// took, so that polling does not take a core from the system under test.
pub async fn until_slow<T, E: Display>(
    condition: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Result<T, E>,
) -> anyhow::Result<T> {
    let interval = |elapsed: Duration| elapsed.clamp(POLL_INTERVAL, MAX_POLL_INTERVAL);
    poll(condition, timeout, check, interval).await
}

/// `interval` maps the duration of a check to the delay before the next one.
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
                bail!("{condition}: timed out after {timeout:?} during a check; last seen: {last}")
            }
        }
        if Instant::now() >= deadline {
            bail!("{condition}: timed out after {timeout:?}; last seen: {last}");
        }
        tokio::time::sleep(interval(start.elapsed())).await;
    }
}

/// Returns `Ok` if the condition holds, and otherwise the observed state as an error for `until`.
pub fn ensure(condition: bool, observed: impl Display) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(observed.to_string())
    }
}
