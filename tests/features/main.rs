//! Checks that this package enables every feature that the workspace's tests do.

use std::collections::BTreeSet;
use std::process::Command;

/// The packages without a library, on which no other can depend.
const PROGRAMS: [&str; 2] = ["bare-relay", "maille-test-runner"];

/// Returns each crate that a selection needs, with its features.
fn features(selection: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", selection, "--prefix=none", "--format={p} {f}"])
        .output()
        .expect("cargo has built this test");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text
        .lines()
        .filter(|it| !it.is_empty() && !PROGRAMS.iter().any(|name| it.starts_with(name)));
    lines
        .map(|it| it.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn every_selection_with_this_package_has_the_same_features() {
    let (all, own) = (
        features("--workspace"),
        features("--package=maille-features"),
    );
    let missing = Vec::from_iter(all.difference(&own));
    assert!(
        missing.is_empty(),
        "add these to tests/features/Cargo.toml: {missing:#?}"
    );
}
