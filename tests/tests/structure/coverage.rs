//! Rules that leave no test outside the qualification. `tests/run check` checks the table itself.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::Context;
use maille_tests::binaries::repository;
use serde::Deserialize;
use serde_json::Value;

fn read_yaml(path: &str) -> anyhow::Result<Value> {
    Ok(serde_saphyr::from_slice(&std::fs::read(repository(path))?)?)
}

#[test]
fn the_workflow_qualifies_every_group() -> anyhow::Result<()> {
    let table = read_yaml("tests/units.yaml")?;
    let groups = table.as_array().context("the table is not a list")?;
    let groups = BTreeSet::from_iter(groups.iter().filter_map(|group| group["group"].as_str()));

    let workflow = read_yaml(".github/workflows/ci.yml")?;
    let matrix = &workflow["jobs"]["qualify"]["strategy"]["matrix"]["group"];
    assert_eq!(BTreeSet::<&str>::deserialize(matrix)?, groups);
    Ok(())
}

/// Compiling these a second time, as tests, would take minutes.
#[test]
fn no_program_or_benchmark_holds_a_test() -> anyhow::Result<()> {
    let search = r"grep -rlE '#\[(tokio::)?test' */src/main.rs */examples */fuzz tests/benches tests/relay tests/runner/src";
    let output = Command::new("sh")
        .args(["-c", search])
        .current_dir(repository(""))
        .output()?;
    let found = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert_eq!(found, "", "move these tests to a library or a test target");
    Ok(())
}
