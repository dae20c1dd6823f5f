//! Polling with a time limit.

use std::time::Duration;

use tokio::time::Instant;

/// Calls `probe` every `interval` until `is_done` accepts its result or `limit` has elapsed.
/// Returns the last result in both cases.
pub async fn poll_until<T>(
    limit: Duration,
    interval: Duration,
    mut probe: impl AsyncFnMut() -> T,
    is_done: impl Fn(&T) -> bool,
) -> T {
    let started = Instant::now();
    loop {
        let result = probe().await;
        if is_done(&result) || started.elapsed() >= limit {
            return result;
        }
        tokio::time::sleep(interval).await;
    }
}

/// Polls like [`poll_until`], but returns the first error immediately.
pub async fn try_poll_until<T, E>(
    limit: Duration,
    interval: Duration,
    probe: impl AsyncFnMut() -> Result<T, E>,
    is_done: impl Fn(&T) -> bool,
) -> Result<T, E> {
    let is_final = |result: &Result<T, E>| result.as_ref().map_or(true, &is_done);
    poll_until(limit, interval, probe, is_final).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polling_stops_when_done_on_an_error_or_at_the_limit() {
        let check = async |limit: u64, results: &[Result<u8, u8>], expected| {
            let mut results = results.iter().copied();
            let probe = async || results.next().expect("polled too often");
            let limit = Duration::from_secs(limit);
            let last = try_poll_until(limit, Duration::ZERO, probe, |value| *value == 2).await;
            assert_eq!(last, expected);
        };
        check(60, &[Ok(1), Ok(2)], Ok(2)).await;
        check(60, &[Ok(1), Err(7)], Err(7)).await;
        check(0, &[Ok(1)], Ok(1)).await;
    }
}
