//! The program behind `tests/run`, which starts it in the root of the repository.

mod process;
mod selector;
mod table;
mod tree;

mod history;
mod targets;

mod qualify;
mod status;
mod suite;

use std::process::ExitCode;

use clap::Parser;

use table::Table;

/// Runs the units of tests/units.yaml
#[derive(Debug, Parser)]
#[command(bin_name = "tests/run")]
enum Arguments {
    /// Run tests and print their output
    Test(suite::Options),
    /// Run the units that have not passed on this tree, at full length, and record the results
    Qualify(qualify::Options),
    /// List the results on this tree, and fail unless every unit has passed
    Status {
        /// Groups or units [default: all]
        names: Vec<String>,
    },
    /// Build all tests, and check that each has a unit and that each unit has tests
    Check,
}

fn main() -> ExitCode {
    // Returning the error would add a backtrace for those who want the backtraces of tests.
    if let Err(error) = run(Arguments::parse()) {
        eprintln!("tests/run: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let table = Table::load()?;
    match arguments {
        Arguments::Test(options) => suite::run(&table, &options),
        Arguments::Qualify(options) => qualify::run(&table, &options),
        Arguments::Status { names } => status::print(&table.select(&names)?),
        Arguments::Check => targets::check_all(&table),
    }
}
