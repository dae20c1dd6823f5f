//! The benchmark `commands` has a row or a reason for every command, dashboard page and webhook.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::help::Help;
use serde::Deserialize;

const ROWS: &str = "tests/benches/commands/rows.yaml";

#[derive(Deserialize)]
struct Table {
    one: Vec<Row>,
    all: Vec<Row>,
    unmeasured: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Row {
    run: String,
    prints: Option<String>,
    each: Option<String>,
}

#[test]
fn every_operation_has_a_row_or_a_reason() -> anyhow::Result<()> {
    let operations = operations()?;
    let table: Table = serde_saphyr::from_str(&std::fs::read_to_string(repository(ROWS))?)?;
    let mut measured = BTreeSet::new();
    for row in table.one.iter().chain(&table.all) {
        if let Some(operation) = operation_of(&row.run, &operations) {
            let is_checked = row.prints.is_some() || row.each.is_some();
            ensure!(is_checked, "`{}` does not check its output", row.run);
            measured.insert(operation.clone());
        }
    }
    let unmeasured = BTreeSet::from_iter(operations.difference(&measured));
    let explained = BTreeSet::from_iter(table.unmeasured.keys());
    let missing = Vec::from_iter(unmeasured.difference(&explained));
    ensure!(missing.is_empty(), "{ROWS} lacks {missing:?}");
    let stale = Vec::from_iter(explained.difference(&unmeasured));
    ensure!(stale.is_empty(), "{ROWS} needs no reason for {stale:?}");
    Ok(())
}

/// Returns the longest operation with which a row starts: `maille authz suggest -A` does not
/// measure `maille authz`.
fn operation_of<'a>(run: &str, operations: &'a BTreeSet<String>) -> Option<&'a String> {
    let run = run.replace('?', " ") + " ";
    let mut longest_first = operations.iter().rev();
    longest_first.find(|operation| run.starts_with(&format!("{operation} ")))
}

fn operations() -> anyhow::Result<BTreeSet<String>> {
    let mut operations = BTreeSet::new();
    for help in Help::tree(&Binaries::get().cli())? {
        let usage = help.text.lines().find(|line| line.starts_with("Usage:"));
        let needs_subcommand = usage.is_some_and(|line| line.ends_with("<COMMAND>"));
        if !needs_subcommand {
            operations.insert(help.command);
        }
    }
    // The dashboard and the webhook cannot list their paths, so read the arms that match them.
    for path in literals_of_arms("cli/dashboard/src/location.rs", "Self::")? {
        operations.insert(format!("page {path}"));
    }
    for path in literals_of_arms("controller/admission/src/server.rs", "\"/")? {
        operations.insert(format!("webhook {path}"));
    }
    Ok(operations)
}

/// Returns the first string literal of each match arm that starts with `start`.
fn literals_of_arms(file: &str, start: &str) -> anyhow::Result<Vec<String>> {
    let source = std::fs::read_to_string(repository(file))?;
    let mut literals = Vec::new();
    for line in source.lines() {
        if line.trim_start().starts_with(start) && line.contains("=>") {
            literals.extend(line.split('"').nth(1).map(str::to_owned));
        }
    }
    ensure!(!literals.is_empty(), "{file} no longer has the paths");
    Ok(literals)
}
