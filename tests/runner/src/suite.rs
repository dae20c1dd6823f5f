//! `tests/run test`: runs tests, and records nothing.
//!
//! The units of one target and class share a process, which keeps its threads busy and builds the
//! container images once.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;

use crate::process::shell;
use crate::selector::Selector;
use crate::table::{self, Class, FULL_LENGTH, Table, Tier, Unit};
use crate::targets::{self, Executable};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Groups or units. A group includes its full tier only if MAILLE_TEST_FULL is set
    #[arg(required = true)]
    names: Vec<String>,
    /// Run only their tests in this target or module, such as mesh::routing
    #[arg(long, value_name = "PATH")]
    only: Vec<Selector>,
    /// Run this beside the tests, once they are built
    #[arg(long, value_name = "SCRIPT")]
    meanwhile: Option<String>,
}

pub(crate) fn run(table: &Table, options: &Options) -> anyhow::Result<()> {
    let is_full = std::env::var_os(FULL_LENGTH).is_some();
    let mut units = table.select(&options.names)?;
    units.retain(|unit| is_full || unit.tier == Tier::Ci || options.names.contains(&unit.name));
    ensure!(
        !units.is_empty(),
        "all these units are in the full tier; name them, or set {FULL_LENGTH}=1"
    );

    let mut prepared = BTreeSet::new();
    for script in units.iter().flat_map(|unit| unit.preparation()) {
        if prepared.insert(script.clone()) {
            ensure!(shell(&script).status()?.success(), "`{script}` failed");
        }
    }
    let mut needed = BTreeSet::from_iter(options.only.iter().map(Selector::target));
    if needed.is_empty() {
        needed.extend(
            units
                .iter()
                .flat_map(|unit| &unit.tests)
                .map(Selector::target),
        );
    }
    let steps = steps(&units, &options.only, &targets::load(table, &needed)?);
    ensure!(
        !steps.is_empty(),
        "these units have no such test; see {}",
        table::FILE
    );

    let meanwhile = options.meanwhile.as_deref();
    let meanwhile = meanwhile.map(|script| shell(script).spawn()).transpose()?;
    let mut failed = Vec::new();
    for (label, mut command) in steps {
        let start = Instant::now();
        let has_passed = command.status()?.success();
        let outcome = if has_passed { "passed" } else { "FAILED" };
        println!(
            "tests/run: {label} {outcome} in {} s",
            start.elapsed().as_secs()
        );
        if !has_passed {
            failed.push(label);
        }
    }
    if let Some(mut script) = meanwhile
        && !script.wait()?.success()
    {
        failed.push("the script of --meanwhile".to_owned());
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// Returns the commands to run, with their labels.
fn steps(
    units: &[&Unit],
    only: &[Selector],
    executables: &[Executable<'_>],
) -> Vec<(String, Command)> {
    let mut steps = Vec::new();
    for executable in executables {
        for class in Class::ALL {
            let command = executable.command(class, |test| {
                let matches = |path: &Selector| path.matches(executable.target(), &test.path);
                units.iter().any(|unit| unit.name == test.unit.name)
                    && (only.is_empty() || only.iter().any(matches))
            });
            if let Some(command) = command {
                steps.push((format!("{} ({class:?})", executable.name()), command));
            }
        }
    }
    for unit in units {
        if let Some(script) = &unit.command
            && only.is_empty()
        {
            steps.push((unit.name.clone(), shell(script)));
        }
    }
    steps
}
