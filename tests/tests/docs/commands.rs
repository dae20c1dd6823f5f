//! The README's quickstart and the host tutorial work as they are written, pasted as one block.

use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, repository};
use maille_tests::process::Process;
use maille_tests::tier;
use tokio::sync::Mutex;

use crate::page::Page;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Kills the background jobs of a script that fails or is stopped before its own clean-up.
const PRELUDE: &str = "trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT";

/// Both pages use the same fixed ports.
static PORTS: Mutex<()> = Mutex::const_new(());

#[tokio::test]
async fn the_quickstart_works() -> anyhow::Result<()> {
    let readme = Page::read(&repository("README.md"))?;
    let blocks = readme.blocks_in("sh");
    let blocks = blocks.filter(|block| block.section == "quickstart");
    let script: String = blocks.map(|block| block.text.as_str()).collect();
    for _ in 0..tier::short_or_full(1, 20) {
        check(&script, &["HTTP/1.0 200 OK", "shop/api  1/1     100.00%"]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_host_tutorial_works() -> anyhow::Result<()> {
    let tutorial = Page::read(&repository("docs/tutorials/one-machine.md"))?;
    let blocks = tutorial.blocks_in("sh");
    let script: String = blocks.map(|block| block.text.as_str()).collect();
    let expected = [
        "HTTP/1.0 200 OK",
        "shop/api  1/1     100.00%",
        "HTTP/1.1 403 Forbidden",
        "HTTP/1.0 200 OK",
    ];
    check(&script, &expected).await
}

/// Runs a script in which no command may fail, and expects these texts in its output, in order.
async fn check(script: &str, expected: &[&str]) -> anyhow::Result<()> {
    for tool in ["bash", "curl", "python3"] {
        if Command::new(tool).arg("--version").output().is_err() {
            tier::skip(format!("{tool} is not installed"));
            return Ok(());
        }
    }
    let _ports = PORTS.lock().await;
    for port in [4700, 8080, 9000] {
        let bound = TcpListener::bind(("127.0.0.1", port));
        bound.with_context(|| format!("the quickstart needs port {port}; stop what uses it"))?;
    }
    let directory = tempfile::tempdir()?;
    symlink(repository("docs"), directory.path().join("docs"))?;
    let script = format!("{PRELUDE}\ncd \"$1\"\nPATH=\"$2:$PATH\"\n{script}");
    let arguments: [&Path; 5] = [
        "-ec".as_ref(),
        script.as_ref(),
        "bash".as_ref(),
        directory.path(),
        Binaries::get().directory(),
    ];
    let mut shell = Process::start("shell", directory.path(), Path::new("bash"), &arguments)?;
    let Ok(status) = shell.wait_exit(TIMEOUT).await else {
        let output = shell.log();
        shell.stop(TIMEOUT).await?;
        anyhow::bail!("the commands hang:\n{output}");
    };
    let output = shell.log();
    ensure!(status.success(), "a command failed:\n{output}");
    ensure!(!output.contains("FAILED"), "a check failed:\n{output}");
    ensure!(
        !output.contains("has not reported"),
        "a check did not wait:\n{output}"
    );
    let mut rest = output.as_str();
    for text in expected {
        let found = rest.split_once(text);
        rest = found
            .with_context(|| format!("no `{text}` in:\n{output}"))?
            .1;
    }
    Ok(())
}
