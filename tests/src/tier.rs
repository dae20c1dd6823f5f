//! What distinguishes the test tiers: the length of long runs, and whether a test may be skipped.

use std::fmt::Display;
use std::io::Write;

/// Returns `full` under `make qualify`, which sets `MAILLE_TEST_FULL`, and `short` otherwise.
pub fn short_or_full<T>(short: T, full: T) -> T {
    if std::env::var_os("MAILLE_TEST_FULL").is_some() {
        full
    } else {
        short
    }
}

/// Reports that the current test cannot run on this machine, for example without root.
///
/// # Panics
/// If `CI` is `true`: there, no test may be skipped.
pub fn skip(reason: impl Display) {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "cannot skip a test in CI: {reason}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test harness hides what `eprintln!` prints in a test that passes.
    writeln!(std::io::stderr(), "SKIPPED {test}: {reason}").ok();
}

/// Returns the seed in the environment variable `name`, else a random one, and prints it.
pub fn seed(name: &str) -> u64 {
    let from_env = std::env::var(name).ok().and_then(|text| text.parse().ok());
    let seed = from_env.unwrap_or_else(rand::random);
    eprintln!("{name}={seed}");
    seed
}
