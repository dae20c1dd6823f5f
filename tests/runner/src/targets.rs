//! Builds cargo's test targets, lists their tests, and assigns each test to its unit.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::ensure;
use serde::Deserialize;

use crate::process::output;
use crate::table::{self, Class, Table, Tier, Unit};

/// The table's name for the unit tests of all libraries.
pub(crate) const LIBRARIES: &str = "lib";
/// Tests in a module of this name are too long for CI.
const FULL_TIER_MODULE: &str = "full_tier";
/// The directory of the binaries under test.
pub(crate) const BINARIES: &str = "MAILLE_BIN";
/// The number of tests that an executable runs at a time.
pub(crate) const THREADS: &str = "RUST_TEST_THREADS";
/// With the whole workspace selected, features always unify alike, and nothing is compiled twice.
const BUILD_ARGUMENTS: [&str; 3] = ["test", "--workspace", "--no-run"];

/// The part of cargo's message `compiler-artifact` that describes an executable.
#[derive(Debug, Deserialize)]
struct Artifact {
    executable: PathBuf,
    manifest_path: PathBuf,
    target: CargoTarget,
    profile: CargoProfile,
}

#[derive(Debug, Deserialize)]
struct CargoTarget {
    name: String,
    kind: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct CargoProfile {
    test: bool,
}

#[derive(Debug)]
pub(crate) struct Executable<'a> {
    artifact: Artifact,
    tests: Vec<Test<'a>>,
}

#[derive(Debug)]
pub(crate) struct Test<'a> {
    pub(crate) path: String,
    pub(crate) unit: &'a Unit,
}

/// Starts to build the unit tests of the libraries, at the lowest priority.
pub(crate) fn start_building_libraries() -> std::io::Result<Child> {
    let mut command = Command::new("nice");
    command.args(["-n", "19", "cargo"]).args(BUILD_ARGUMENTS);
    command.arg("--lib").spawn()
}

/// Returns the commands that build test targets.
pub(crate) fn build_commands(targets: &BTreeSet<&str>) -> Vec<Command> {
    let cargo = |selection| {
        let mut command = Command::new("cargo");
        command.args(BUILD_ARGUMENTS).arg(selection);
        command
    };
    let mut commands = Vec::new();
    if targets.contains(LIBRARIES) {
        commands.push(cargo("--lib"));
    }
    let others = Vec::from_iter(targets.iter().filter(|target| **target != LIBRARIES));
    if !others.is_empty() {
        // These reuse the optimized libraries of the binaries.
        let mut command = cargo("--profile=dev");
        command.args(others.iter().map(|target| format!("--test={target}")));
        commands.push(command);
    }
    commands
}

/// Builds test targets. Fails unless their tests and the table agree.
pub(crate) fn load<'a>(
    table: &'a Table,
    targets: &BTreeSet<&str>,
) -> anyhow::Result<Vec<Executable<'a>>> {
    let mut unused = Vec::from_iter(table.selectors());
    unused.retain(|(_, selector)| targets.contains(selector.target()));
    let mut executables = Vec::new();
    let mut errors = Vec::new();
    for artifact in build(targets)? {
        let target = artifact.target();
        let mut tests = Vec::new();
        for path in artifact.list_tests()? {
            let mut selectors = table.selectors();
            let owner = selectors.find(|(_, selector)| selector.matches(target, &path));
            let Some((unit, selector)) = owner else {
                errors.push(format!("no unit covers {target}::{path}"));
                continue;
            };
            unused.retain(|(other_unit, other)| other_unit.name != unit.name || *other != selector);
            if unit.tier == Tier::Ci && path.split("::").any(|name| name == FULL_TIER_MODULE) {
                errors.push(format!("{} would run {target}::{path} in CI", unit.name));
            }
            tests.push(Test { path, unit });
        }
        executables.push(Executable { artifact, tests });
    }
    for (unit, selector) in unused {
        errors.push(format!("{selector} selects nothing for {}", unit.name));
    }
    ensure!(
        errors.is_empty(),
        "correct {}:\n{}",
        table::FILE,
        errors.join("\n")
    );
    Ok(executables)
}

/// Checks the targets that the table names, and all others.
pub(crate) fn check_all(table: &Table) -> anyhow::Result<()> {
    let named = table.selectors().map(|(_, selector)| selector.target());
    load(table, &named.chain([LIBRARIES, "*"]).collect()).map(drop)
}

fn build(targets: &BTreeSet<&str>) -> anyhow::Result<Vec<Artifact>> {
    let mut artifacts = Vec::new();
    for mut command in build_commands(targets) {
        let messages = output(command.arg("--message-format=json-render-diagnostics"))?;
        artifacts.extend(messages.lines().flat_map(serde_json::from_str::<Artifact>));
    }
    artifacts.retain(|artifact| artifact.profile.test);
    artifacts.sort_by(|a, b| a.executable.cmp(&b.executable));
    Ok(artifacts)
}

impl Artifact {
    fn target(&self) -> &str {
        if self.target.kind == ["test"] {
            &self.target.name
        } else {
            LIBRARIES
        }
    }

    fn list_tests(&self) -> anyhow::Result<Vec<String>> {
        let listing = output(Command::new(&self.executable).arg("--list"))?;
        let paths = listing
            .lines()
            .filter_map(|line| line.strip_suffix(": test"));
        Ok(paths.map(str::to_owned).collect())
    }
}

impl Executable<'_> {
    pub(crate) fn name(&self) -> &str {
        &self.artifact.target.name
    }

    /// Returns the name by which the table selects this executable.
    pub(crate) fn target(&self) -> &str {
        self.artifact.target()
    }

    /// Returns a command for the selected tests of a class, if there are any. It does not use
    /// cargo, so a build can run beside it.
    pub(crate) fn command(
        &self,
        class: Class,
        is_selected: impl Fn(&Test<'_>) -> bool,
    ) -> Option<Command> {
        let mut tests = Vec::from_iter(&self.tests);
        tests.retain(|test| test.unit.class == class && is_selected(test));
        if tests.is_empty() {
            return None;
        }
        let package_directory = self.artifact.manifest_path.with_file_name("");
        let mut command = Command::new(&self.artifact.executable);
        command
            .current_dir(&package_directory)
            .env("CARGO_MANIFEST_DIR", package_directory)
            .env(THREADS, class.threads().to_string())
            .env("RUSTC_BOOTSTRAP", "1")
            .args(["-Zunstable-options", "--report-time"])
            .args(["--include-ignored", "--exact"])
            .args(tests.iter().map(|test| &test.path));
        // Otherwise the tests call cargo, which would rebuild everything with RUSTC_BOOTSTRAP.
        let mut directories = self.artifact.executable.ancestors();
        if std::env::var_os(BINARIES).is_none()
            && let Some(profile_directory) = directories.find(|it| it.ends_with("debug"))
        {
            command.env(BINARIES, profile_directory);
        }
        Some(command)
    }
}
