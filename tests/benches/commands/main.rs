//! The CPU time and memory of every command, dashboard page and webhook, in a mesh of a usual size
//! and in one ten times as large. It fails if ten times the objects cost more than 15 times as
//! much, or an operation on one object more than twice. `rows.yaml` defines the operations.
//!
//! Run it with `make bench ARGS=commands`. `ROWS=describe,page,!why` selects rows by parts of their
//! names. `LAYOUT` selects one table, and `APPLICATIONS` sets the usual size.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod estate;
mod row;
mod sidecar;
mod meter;
mod testbed;
mod measure;
mod report;

use anyhow::{Context, ensure};
use maille_tests::proc_stats;

use crate::estate::{Estate, GROUP, Layout};
use crate::measure::{Cost, Runner};
use crate::row::{Row, Scope};
use crate::testbed::Testbed;

/// At half this size, fixed costs hide most quadratic ones.
const APPLICATIONS: usize = 200;
const GROWTH: usize = 10;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    proc_stats::raise_open_files()?;
    let rows = row::load(&std::env::var("ROWS").unwrap_or_default())?;
    let size = std::env::var("APPLICATIONS").map_or(Ok(APPLICATIONS), |text| text.parse());
    let size = size.context("APPLICATIONS must be a number")?;
    let is_valid = size > 0 && size.is_multiple_of(GROUP);
    ensure!(is_valid, "APPLICATIONS must be a multiple of {GROUP}");
    let mut layouts = Layout::ALL.to_vec();
    if let Ok(name) = std::env::var("LAYOUT") {
        layouts.retain(|layout| layout.name() == name);
        let names = Layout::ALL.map(Layout::name);
        ensure!(!layouts.is_empty(), "LAYOUT must be one of {names:?}");
    }

    let mut failures = Vec::new();
    for layout in layouts {
        let is_for_layout = |row: &Row| layout != Layout::OldSidecars || row.with_old_sidecars;
        let rows = Vec::from_iter(rows.iter().filter(|(_, row)| is_for_layout(row)));
        if !rows.is_empty() {
            failures.extend(compare(&rows, Estate { size, layout }).await?);
        }
    }
    ensure!(failures.is_empty(), "\n{}", failures.join("\n"));
    Ok(())
}

/// Prints the table for an estate and a larger one, and returns the failures.
async fn compare(rows: &[&(Scope, Row)], estate: Estate) -> anyhow::Result<Vec<String>> {
    let larger = Estate {
        size: estate.size * GROWTH,
        ..estate
    };
    let layout = estate.layout.name();
    println!(
        "\n{layout}: medians with {} and {} applications, and their ratio",
        estate.size, larger.size
    );
    let mut small = Runner::new(Testbed::start(estate).await?).await?;
    let mut large = Runner::new(Testbed::start(larger).await?).await?;
    report::print_titles();
    let mut failures = Vec::new();
    for (scope, row) in rows {
        let name = row.name();
        let problems = match measure(&mut small, &mut large, row, scope.runs()).await {
            Ok([small, large]) => report::print_row(&name, *scope, &small, &large),
            Err(error) => vec![format!("{error:#}")],
        };
        for problem in problems {
            failures.push(format!("{layout}: {name}: {problem}"));
        }
        for runner in [&mut small, &mut large] {
            let checked = runner.testbed.check_sidecars();
            checked.with_context(|| format!("after {name}, and these failures: {failures:#?}"))?;
        }
    }
    Ok(failures)
}

/// Returns the cost of each run at both sizes. They take turns, so that a change of the machine's
/// speed affects both.
async fn measure(
    small: &mut Runner,
    large: &mut Runner,
    row: &Row,
    runs: usize,
) -> anyhow::Result<[Vec<Cost>; 2]> {
    let mut costs = [Vec::new(), Vec::new()];
    for _ in 0..runs {
        costs[0].push(small.measure(row).await?);
        costs[1].push(large.measure(row).await?);
    }
    Ok(costs)
}
