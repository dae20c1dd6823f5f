//! `tests/run test`: runs tests, and records nothing.
//!
//! The units of one target and class share a process, which keeps its threads busy and builds the
//! container images once. The unit tests of the libraries run last, so that they compile in the
//! time that the other tests leave idle.

use std::collections::BTreeSet;
use std::io;
use std::panic::resume_unwind;
use std::process::Command;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::ensure;

use crate::process::shell;
use crate::selector::Selector;
use crate::table::{self, Class, FULL_LENGTH, Table, Tier, Unit};
use crate::targets::{self, Executable, LIBRARIES, THREADS};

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
    let has_libraries = needed.remove(LIBRARIES);
    let executables = targets::load(table, &needed)?;
    let mut steps = test_steps(&units, &options.only, &executables);
    if options.only.is_empty() {
        steps.extend(units.iter().copied().filter_map(Step::for_script));
    }

    let meanwhile = options.meanwhile.as_deref();
    let meanwhile = meanwhile.map(|script| shell(script).spawn()).transpose()?;
    let build = has_libraries.then(targets::start_building_libraries);
    let build = build.transpose()?;
    let mut results = run_steps(steps, 1)?;
    if let Some(mut build) = build {
        // Loading repeats a failed build, and reports its errors.
        build.wait()?;
        let executables = targets::load(table, &BTreeSet::from([LIBRARIES]))?;
        let steps = test_steps(&units, &options.only, &executables);
        results.extend(run_libraries(steps)?);
    }

    let failed = results.iter().filter(|result| !result.has_passed);
    let mut failed = Vec::from_iter(failed.map(|result| result.label.as_str()));
    if let Some(mut script) = meanwhile
        && !script.wait()?.success()
    {
        failed.push("the script of --meanwhile");
    }
    ensure!(
        !results.is_empty(),
        "these units have no such test; see {}",
        table::FILE
    );
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// A script, or the selected tests of one executable and class.
struct Step {
    label: String,
    class: Class,
    command: Command,
}

struct StepResult {
    label: String,
    has_passed: bool,
}

impl Step {
    fn for_script(unit: &Unit) -> Option<Self> {
        Some(Self {
            label: unit.name.clone(),
            class: unit.class,
            command: shell(unit.command.as_ref()?),
        })
    }

    fn run(mut self) -> io::Result<StepResult> {
        let start = Instant::now();
        let has_passed = self.command.status()?.success();
        let outcome = if has_passed { "passed" } else { "FAILED" };
        let label = self.label;
        let seconds = start.elapsed().as_secs();
        println!("tests/run: {label} {outcome} in {seconds} s");
        Ok(StepResult { label, has_passed })
    }
}

fn test_steps(units: &[&Unit], only: &[Selector], executables: &[Executable<'_>]) -> Vec<Step> {
    let mut steps = Vec::new();
    for executable in executables {
        for class in Class::ALL {
            let command = executable.command(class, |test| {
                let matches = |path: &Selector| path.matches(executable.target(), &test.path);
                units.iter().any(|unit| unit.name == test.unit.name)
                    && (only.is_empty() || only.iter().any(matches))
            });
            steps.extend(command.map(|command| Step {
                label: format!("{} ({class:?})", executable.name()),
                class,
                command,
            }));
        }
    }
    steps
}

/// Runs two libraries at a time, with fewer threads each. Most end with one long test, which would
/// leave the other processors idle.
fn run_libraries(steps: Vec<Step>) -> io::Result<Vec<StepResult>> {
    let is_shared = |step: &Step| step.class == Class::Shared;
    let (mut shared, others): (Vec<Step>, Vec<Step>) = steps.into_iter().partition(is_shared);
    for step in &mut shared {
        step.command.env(THREADS, table::processors().to_string());
    }
    let mut results = run_steps(shared, 2)?;
    results.extend(run_steps(others, 1)?);
    Ok(results)
}

/// Runs steps in their order, `parallelism` at a time.
fn run_steps(steps: Vec<Step>, parallelism: usize) -> io::Result<Vec<StepResult>> {
    let queue = Mutex::new(steps.into_iter());
    let next = || queue.lock().ok()?.next();
    std::thread::scope(|scope| {
        let work = || Vec::from_iter(std::iter::from_fn(next).map(Step::run));
        let workers = Vec::from_iter((0..parallelism).map(|_| scope.spawn(work)));
        let results = workers.into_iter().map(|worker| worker.join());
        results
            .flat_map(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}
