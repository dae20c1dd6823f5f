//! `tests/run qualify`: runs one unit after another, and records each result at once.

use std::fs::File;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::history::{Attempt, DIRECTORY, History};
use crate::process::{Deadline, Outcome, shell};
use crate::selector::Selector;
use crate::table::{FULL_LENGTH, Part, Table};
use crate::targets::{self, BINARIES};
use crate::tree;

/// A unit that has never passed starts while a third of the time limit is left.
const UNKNOWN_DURATION_DIVISOR: u32 = 3;
/// With these variables, a test would run other binaries or fewer cases, or accept any result.
const OVERRIDES: [&str; 7] = [
    BINARIES,
    "LIFECYCLE_SEQUENCES",
    "LIFECYCLE_STEPS",
    "MAILLE_INGRESS_SETS",
    "PROPTEST_CASES",
    "UPDATE_COUNTS",
    "UPDATE_DOCS",
];

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Groups or units [default: all]
    names: Vec<String>,
    /// Stop after this time, and start no unit that is expected to end later
    #[arg(long, value_parser = parse_minutes)]
    minutes: Option<Duration>,
    /// Also run the units that have passed
    #[arg(long)]
    again: bool,
}

fn parse_minutes(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse::<f64>()? * 60.0)?)
}

struct Qualification<'a> {
    table: &'a Table,
    tree: String,
    history: History,
    deadline: Deadline,
}

pub(crate) fn run(table: &Table, options: &Options) -> anyhow::Result<()> {
    for name in OVERRIDES {
        ensure!(
            std::env::var_os(name).is_none(),
            "{name} changes what the tests check; unset it"
        );
    }
    let units = table.select(&options.names)?;
    let tree = tree::hash()?;
    std::fs::create_dir_all(format!("{DIRECTORY}/{tree}"))?;
    let lock = File::open(DIRECTORY)?;
    lock.try_lock()
        .context("another qualification is running; wait for it")?;

    let history = History::load()?;
    let mut parts = Vec::from_iter(units.iter().flat_map(|unit| unit.parts()));
    parts.retain(|part| options.again || !history.has_passed(&part.name, &tree));
    // Units that keep failing must not use up the time of every run. After an edit, those that
    // have never passed tell the most.
    parts.sort_by_key(|part| {
        let attempts = history.on_tree(&part.name, &tree).count();
        (attempts, history.last_pass(&part.name).is_some())
    });

    let limit = options.minutes.unwrap_or(Duration::MAX);
    let mut qualification = Qualification {
        table,
        tree,
        history,
        deadline: Deadline::after(limit)?,
    };
    let mut failed = Vec::new();
    let mut unfinished = 0;
    for part in &parts {
        match qualification.attempt(part, limit)? {
            Some(Outcome::Passed) => {}
            Some(Outcome::Failed) => failed.push(part.name.as_str()),
            Some(Outcome::Interrupted) | None => unfinished += 1,
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    ensure!(
        unfinished == 0,
        "units left: {unfinished}; run `make qualify` again, with more MINUTES if none finished"
    );
    println!("qualify: every selected unit has passed on this tree");
    Ok(())
}

/// Removes the pods of an interrupted test, which would disturb later ones.
fn remove_clusters() -> std::io::Result<()> {
    let program = std::env::current_exe()?.with_file_name("examples/remove-clusters");
    // It is built with the binaries, before any cluster can start.
    if program.exists() {
        Command::new(program).status()?;
    }
    Ok(())
}

impl Qualification<'_> {
    /// Prepares and runs a part. Returns `None` if too little of the time limit is left for it.
    fn attempt(&mut self, part: &Part<'_>, limit: Duration) -> anyhow::Result<Option<Outcome>> {
        let Part { name, unit, .. } = part;
        let expected =
            self.history
                .expected_duration(name, &self.tree, limit / UNKNOWN_DURATION_DIVISOR);
        let has_time = || expected < self.deadline.remaining();
        if !has_time() {
            if expected >= limit / 2 {
                println!(
                    "qualify: {name} is skipped, because it took {} s",
                    expected.as_secs()
                );
            }
            return Ok(None);
        }
        let number = self.history.on_tree(name, &self.tree).count() + 1;
        let file_name = name.replace(['/', '#'], "-");
        let log_path = format!("{DIRECTORY}/{}/{file_name}.{number}.log", self.tree);
        let log = File::create(&log_path)?;
        println!("qualify: {name} starts, and writes {log_path}");

        // Builds and downloads keep their own caches, so they resume without a record.
        let needed = unit.tests.iter().map(Selector::target).collect();
        let mut preparation = vec![shell(&unit.preparation().join("\n"))];
        preparation.extend(targets::build_commands(&needed));
        let mut outcome = self.run_all(part, preparation, &log)?;
        let start = Instant::now();
        if outcome == Outcome::Passed {
            if !has_time() {
                println!("qualify: {name} is prepared for the next run");
                return Ok(None);
            }
            let mut commands = Vec::from_iter(unit.command.as_deref().map(shell));
            for executable in targets::load(self.table, &needed)? {
                commands.extend(executable.command(unit.class, |test| test.unit.name == unit.name));
            }
            outcome = self.run_all(part, commands, &log)?;
        }
        let duration = start.elapsed();
        if outcome != Outcome::Passed {
            remove_clusters()?;
        }

        ensure!(
            tree::hash()? == self.tree,
            "files changed while {name} ran, so its result is discarded; see `git status`"
        );
        println!(
            "qualify: {name}: {outcome:?} after {} s",
            duration.as_secs()
        );
        self.history.record(Attempt {
            part: name.clone(),
            tree: self.tree.clone(),
            commit: tree::commit()?,
            outcome,
            duration,
            log: log_path,
        })?;
        Ok(Some(outcome))
    }

    /// Runs commands in order, and continues after a failure.
    fn run_all(
        &self,
        part: &Part<'_>,
        commands: Vec<Command>,
        log: &File,
    ) -> anyhow::Result<Outcome> {
        let mut outcome = Outcome::Passed;
        for mut command in commands {
            // With `CI`, no test may skip itself.
            command.env("CI", "true").env(FULL_LENGTH, "1");
            command.envs(&part.variables);
            command.stdout(log.try_clone()?).stderr(log.try_clone()?);
            match self.deadline.run(&mut command)? {
                Outcome::Passed => {}
                Outcome::Failed => outcome = Outcome::Failed,
                Outcome::Interrupted if outcome == Outcome::Failed => break,
                Outcome::Interrupted => return Ok(Outcome::Interrupted),
            }
        }
        Ok(outcome)
    }
}
