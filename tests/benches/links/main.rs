//! Benchmark of the connections between two sidecars: small requests beside a bulk transfer on a
//! lossy link, and two workers against one. Run it as root with `make bench ARGS=links`.
//!
//! `CASES` limits the run to the rows whose names contain one of its comma-separated words.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use maille_tests::hosts::{run_in_netns, start_network};

mod loss;
mod workers;

fn main() {
    run_in_netns(async {
        let cluster = start_network().await?;
        let rows = workers::run(&cluster).await? + loss::run(&cluster).await?;
        anyhow::ensure!(rows > 0, "CASES selects no row; try `workers` or `loss`");
        Ok(())
    });
}

fn is_selected(row: &str) -> bool {
    let words = std::env::var("CASES").unwrap_or_default();
    words.split(',').any(|word| row.contains(word))
}
