//! Runs `maille dev --envoy --check`: the demo, in network namespaces with native and Envoy
//! sidecars, verifies the README's claims by counting at the applications.
#![allow(
    clippy::print_stderr,
    reason = "the demo's output belongs in the test's output"
)]

use std::process::Command;

use maille_tests::binaries::Binaries;
use maille_tests::tier;
use serde_json::Value;

/// Two client kinds by two server kinds by seven protocols, plus route weights for each pair with
/// an Envoy. Then proxyless gRPC with each kind and with itself, plus its route weights.
const MATRIX_CHECKS: usize = 2 * 2 * 7 + 3 + (2 * 2 + 1) + 1;
/// Fewer leader kills, a shorter outage and fewer requests than the defaults.
const SHORT_RUN: &[&str] = &["--kills=5", "--outage=10", "--rate=50", "--requests=50"];

#[test]
fn the_demo_passes_its_checks() {
    let binaries = Binaries::get();
    let envoy = format!("--envoy={}", binaries.envoy().display());
    let output = Command::new(binaries.cli())
        .args(["dev", &envoy, "--check", "-o", "json"])
        .args(tier::short_or_full(SHORT_RUN, &[]))
        .output()
        .expect("the CLI can be started");
    let stderr = String::from_utf8_lossy(&output.stderr);
    eprintln!("{stderr}");
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("cannot parse the report ({error}); stderr: {stderr}"));
    let checks = report["checks"].as_array().expect("a report lists checks");
    let failed: Vec<&Value> = checks
        .iter()
        .filter(|check| check["passed"] != true)
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
    let name = |check: &Value| check["name"].as_str().map(str::to_owned);
    let names = checks.iter().filter_map(name);
    assert!(names.clone().any(|name| name == "avoids-failing-replica"));
    let matrix = names.filter(|name| name.starts_with("matrix-")).count();
    assert_eq!(matrix, MATRIX_CHECKS, "{checks:#?}");
    for check in checks {
        let skipped = &check["detail"]["skipped"];
        assert!(
            skipped.is_null(),
            "{} was skipped: {skipped}",
            check["name"]
        );
        eprintln!("{}: {}", check["name"], check["detail"]);
    }
}
