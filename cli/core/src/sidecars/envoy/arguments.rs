//! Builds Envoy's command line. No IO.

use std::ffi::OsString;
use std::time::Duration;

/// The access log's flush interval. Envoy's default of 10 seconds is too slow for following a log.
const FLUSH_MILLIS: &str = "1000";

/// Returns the default arguments that the user has not overridden, followed by the user's.
pub fn arguments(
    bootstrap: &str,
    drain_time: Duration,
    concurrency: u32,
    user_args: &[OsString],
) -> Vec<OsString> {
    let names: Vec<String> = user_args
        .iter()
        .map(|arg| {
            let text = arg.to_string_lossy();
            text.split('=').next().unwrap_or_default().to_owned()
        })
        .collect();
    let is_unset = |flags: &[&str]| {
        !flags
            .iter()
            .any(|flag| names.iter().any(|name| name == flag))
    };
    let mut args: Vec<OsString> = vec!["--config-yaml".into(), bootstrap.into()];
    if is_unset(&["--drain-time-s"]) {
        args.extend([
            "--drain-time-s".into(),
            drain_time.as_secs().to_string().into(),
        ]);
    }
    if is_unset(&["--concurrency", "--cpuset-threads"]) {
        args.extend(["--concurrency".into(), concurrency.to_string().into()]);
    }
    if is_unset(&["--file-flush-interval-msec"]) {
        args.extend(["--file-flush-interval-msec".into(), FLUSH_MILLIS.into()]);
    }
    // Two Envoys on one host would otherwise attempt a hot restart with each other.
    if is_unset(&[
        "--base-id",
        "--use-dynamic-base-id",
        "--disable-hot-restart",
    ]) {
        args.push("--disable-hot-restart".into());
    }
    args.extend(user_args.iter().cloned());
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(user_args: &[&str], expected: &[&str]) {
        let user_args: Vec<OsString> = user_args.iter().map(OsString::from).collect();
        let found = arguments("{}", Duration::from_secs(10), 1, &user_args);
        assert_eq!(found[..2], ["--config-yaml", "{}"]);
        assert_eq!(found[2..], *expected, "{user_args:?}");
    }

    #[test]
    fn user_arguments_override_the_defaults() {
        check(
            &[],
            &[
                "--drain-time-s",
                "10",
                "--concurrency",
                "1",
                "--file-flush-interval-msec",
                "1000",
                "--disable-hot-restart",
            ],
        );
        check(
            &["--concurrency=4", "-l", "debug", "--base-id", "3"],
            &[
                "--drain-time-s",
                "10",
                "--file-flush-interval-msec",
                "1000",
                "--concurrency=4",
                "-l",
                "debug",
                "--base-id",
                "3",
            ],
        );
        check(
            &["--drain-time-s", "5"],
            &[
                "--concurrency",
                "1",
                "--file-flush-interval-msec",
                "1000",
                "--disable-hot-restart",
                "--drain-time-s",
                "5",
            ],
        );
    }
}
