//! The runner, on a small repository of its own.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use tempfile::TempDir;

/// The only variables that the runner inherits.
const TOOLCHAIN: [&str; 5] = [
    "PATH",
    "HOME",
    "CARGO_HOME",
    "RUSTUP_HOME",
    "RUSTUP_TOOLCHAIN",
];

struct Repository(TempDir);

impl Repository {
    /// Creates a crate whose table has the group `g`, with these units.
    fn with_units(units: &str) -> Result<Self> {
        let repository = Self(tempfile::tempdir()?);
        repository.shell("git init -q && mkdir src tests target && touch src/lib.rs")?;
        repository.write(".gitignore", "/target\n/Cargo.lock\n")?;
        repository.write(
            "Cargo.toml",
            "[package]\nname = 'a'\nedition = '2024'\n[workspace]",
        )?;
        repository.write(
            "rust-toolchain.toml",
            include_str!("../../../rust-toolchain.toml"),
        )?;
        repository.set_units(units)?;
        repository.commit()?;
        Ok(repository)
    }

    fn set_units(&self, units: &str) -> Result<()> {
        self.write(
            "tests/units.yaml",
            &format!("[{{group: g, units: [{units}]}}]"),
        )
    }

    fn write(&self, path: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.0.path().join(path), text)?)
    }

    fn shell(&self, script: &str) -> Result<String> {
        let mut shell = Command::new("sh");
        let output = shell.args(["-ec", script]).current_dir(&self.0).output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    fn commit(&self) -> Result<String> {
        self.shell(
            "export GIT_CONFIG_GLOBAL=/dev/null
            git add . && git -c user.name=test -c user.email=test@example.com commit -qm test
            git rev-parse --short=8 HEAD",
        )
    }

    /// Returns the runner's output, with single spaces.
    fn run(&self, arguments: &str, should_pass: bool, expected: &str) -> Result<String> {
        let output = Command::new(env!("CARGO_BIN_EXE_maille-test-runner"))
            .args(arguments.split(' '))
            .current_dir(&self.0)
            .env_clear()
            .envs(std::env::vars().filter(|(name, _)| TOOLCHAIN.contains(&name.as_str())))
            .stdin(Stdio::null())
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        ensure!(
            output.status.success() == should_pass && words.contains(expected),
            "{arguments}: expected `{expected}`, got {}:\n{text}",
            output.status
        );
        Ok(words)
    }

    fn passes(&self, arguments: &str, expected: &str) -> Result<String> {
        self.run(arguments, true, expected)
    }

    fn fails(&self, arguments: &str, expected: &str) -> Result<String> {
        self.run(arguments, false, expected)
    }
}

const TESTS: &str = "
    mod browser { #[test] fn opens() {} }
    mod browsers { #[test] fn differ() {} mod full_tier { #[test] #[ignore] fn fails() { panic!() } } }";
const LONG: &str = "{name: long, tier: full, tests: ['web::*::full_tier']}";

#[test]
fn the_table_and_the_tests_must_agree() -> Result<()> {
    let repository = Repository::with_units("")?;
    repository.write("tests/web.rs", TESTS)?;
    for (tests, error) in [
        ("web::browser", "no unit covers web::browsers::differ"),
        ("web, web::gone", "web::gone selects nothing for g/a"),
        ("web, web::browser", "web::browser selects nothing for g/a"),
        ("web, lib", "lib selects nothing for g/a"),
        ("web, gone", "no test target named `gone`"),
        ("", "g/a needs either `tests` or `command`"),
    ] {
        repository.set_units(&format!("{LONG}, {{name: a, tests: [{tests}]}}"))?;
        repository.fails("check", error)?;
    }
    repository.set_units("{name: a, tests: [web]}")?;
    repository.fails(
        "check",
        "g/a would run web::browsers::full_tier::fails in CI",
    )?;

    repository.set_units(&format!("{LONG}, {{name: a, tests: [web]}}"))?;
    repository.passes("check", "")?;
    repository.write("tests/new.rs", "#[test] fn added() {}")?;
    repository.fails("check", "no unit covers new::added")?;
    Ok(())
}

#[test]
fn only_the_qualification_runs_the_full_tier() -> Result<()> {
    let repository = Repository::with_units(&format!("{LONG}, {{name: a, tests: [web]}}"))?;
    repository.write("tests/web.rs", TESTS)?;
    repository.passes("test g", "2 passed")?;
    repository.passes("test g --only=web::browser", "1 passed")?;
    repository.fails("test g --only=web::gone", "no such test")?;
    repository.fails("test g --meanwhile=false", "failed: the script")?;
    repository.fails("test g/long", "0 passed; 1 failed")?;
    repository.fails("test h", "no group or unit is named h")?;
    repository.fails("qualify", "failed: g/long")?;
    repository.fails("status", "1 of 2 units")?;
    repository.passes("status g/a", "1 of 1 units")?;
    Ok(())
}

#[test]
fn libraries_and_other_targets_each_run_although_the_other_fails() -> Result<()> {
    let repository = Repository::with_units("{name: a, tests: [lib, web]}")?;
    let passing = "#[test] fn a() {}";
    let failing = "#[test] fn a() { panic!() }";
    for (library, other, error) in [
        (failing, passing, "failed: a (Shared)"),
        (passing, failing, "failed: web (Shared)"),
        (failing, failing, "failed: web (Shared), a (Shared)"),
        ("fn", passing, "could not compile `a`"),
    ] {
        repository.write("src/lib.rs", library)?;
        repository.write("tests/web.rs", other)?;
        repository.fails("test g", error)?;
    }
    repository.write("src/lib.rs", passing)?;
    repository.passes("test g --only=lib::a", "a (Shared) passed")?;
    repository.fails("test g --only=lib::gone", "no such test")?;
    Ok(())
}

#[test]
fn an_interrupted_run_resumes() -> Result<()> {
    for interruption in ["kill -INT $PPID; exec sleep 600", "kill -KILL $PPID"] {
        let repository = Repository::with_units(&format!(
            "{{name: a, command: 'echo $PART $CI >>target/ran', parts: [{{PART: one}}, {{PART: two}}]}},
            {{name: b, command: 'if mkdir target/once; then {interruption}; fi'}},
            {{name: c, command: 'echo last >>target/ran'}}"
        ))?;
        repository.fails("qualify", "g/b starts")?;
        repository.fails("status", "2 of 4 units")?;
        repository.shell("printf '\\n{\"part\":' >>target/qualify/attempts.jsonl")?;
        repository.passes("qualify", "g/b: Passed")?;
        repository.passes("status", "4 of 4 units")?;
        assert_eq!(
            repository.shell("cat target/ran")?,
            "one true\ntwo true\nlast"
        );
        repository.passes("qualify --again", "g/a#1: Passed")?;
    }
    Ok(())
}

#[test]
fn an_edit_invalidates_the_results_and_a_commit_does_not() -> Result<()> {
    let repository = Repository::with_units("{name: a, command: 'true'}")?;
    for edit in [
        "echo >>src/lib.rs",
        "touch z",
        "chmod +x z",
        "mv z y",
        "rm src/lib.rs",
    ] {
        repository.shell(edit)?;
        repository.fails("status", "not run")?;
        repository.passes("qualify", "g/a: Passed")?;
        repository.commit()?;
        repository.passes("status", "with edits")?;
    }
    repository.write("y", "first")?;
    let commit = repository.commit()?;
    repository.passes("qualify", "g/a: Passed")?;
    repository.write("y", "second")?;
    let status = repository.fails("status", &format!("g/a {commit}"))?;
    assert!(!status.contains("with edits"), "{status}");

    repository.set_units("{name: a, command: 'touch new'}")?;
    repository.fails("qualify", "its result is discarded")?;
    repository.shell("rm new")?;
    repository.fails("status", "not run")?;
    Ok(())
}

#[test]
fn a_run_stops_in_time_and_then_skips_the_unit_that_cannot_fit() -> Result<()> {
    let repository = Repository::with_units("{name: a, command: 'exec sleep 600'}")?;
    repository.fails("qualify --minutes=0.1", "g/a: Interrupted")?;
    let output = repository.fails("qualify --minutes=0.01", "g/a is skipped")?;
    assert!(!output.contains("starts"), "{output}");

    repository.set_units("{name: a, command: 'true'}")?;
    repository.passes("qualify --minutes=0.08", "g/a: Passed")?;
    Ok(())
}

#[test]
fn the_status_names_a_pass_after_a_failure() -> Result<()> {
    let unit = "{name: a, setup: ['test -e target/ready'], command: 'true'}";
    let repository = Repository::with_units(unit)?;
    repository.fails("qualify", "failed: g/a")?;
    repository.write("target/ready", "")?;
    repository.passes("qualify", "g/a: Passed")?;
    repository.passes("status", "passed after a failure: target/qualify/")?;
    Ok(())
}
