//! Every check has a test that makes it fail.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::process;
use serde::Deserialize;

const LIST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Deserialize)]
struct Check {
    name: String,
    scope: String,
}

/// Returns the code of all files below a directory, without comments and white space.
fn code(directory: &Path) -> anyhow::Result<String> {
    let mut source = String::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            source += &code(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path)?;
            let lines = text.lines().filter(|line| !line.trim().starts_with("//"));
            source.extend(lines.flat_map(str::split_whitespace));
        }
    }
    Ok(source)
}

#[tokio::test]
async fn every_check_has_a_test_that_makes_it_fail() -> anyhow::Result<()> {
    let arguments = ["check", "--list", "-ojson"];
    let listed = process::run(&Binaries::get().cli(), &arguments, LIST_TIMEOUT).await?;
    let mut checks: Vec<Check> = serde_json::from_str(&listed.stdout)?;
    ensure!(!checks.is_empty(), "{listed:?}");
    let suite = |name: &str| code(&repository("tests/tests").join(name));
    let (on_hosts, on_kubernetes) = (suite("mesh")? + &suite("upgrades")?, suite("kubernetes")?);
    checks.retain(|check| {
        // Two checks are named `clocks`; their scopes tell them apart.
        let tests = if check.scope == "mesh" {
            &on_hosts
        } else {
            &on_kubernetes
        };
        let is_called = |method: &str| tests.contains(&format!(".{method}(\"{}\",", check.name));
        !is_called("fails") && !is_called("warns")
    });
    ensure!(
        checks.is_empty(),
        "add a test that breaks what each of these checks verifies, and then calls \
         `Checker::fails` or `Checker::warns`: {checks:#?}"
    );
    Ok(())
}
