//! HTTP/2 conformance: h2spec calls nghttpd through a pair of sidecars.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::peer;
use maille_tests::mesh::{self, Mesh, NAMESPACE};
use maille_tests::ports;
use maille_tests::process::{self, Process};
use maille_tests::sidecar::{Sidecar, SidecarSpec};

/// The number of cases in the pinned version of h2spec.
const CASES: u32 = 145;
/// Without the mesh, nghttpd passes 144.
const REQUIRED: u32 = 143;
/// h2spec skips some flow control cases if the response has only a few bytes.
const PAGE: [u8; 1_024] = [b'x'; 1_024];
/// A run takes seconds, and each failing case adds h2spec's timeout.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

/// Parses the summary line, such as `145 tests, 144 passed, 0 skipped, 1 failed`.
fn total_and_passed(report: &str) -> Option<(u32, u32)> {
    let (total, rest) = report.trim_end().lines().last()?.split_once(" tests, ")?;
    let (passed, _) = rest.split_once(" passed")?;
    Some((total.parse().ok()?, passed.parse().ok()?))
}

#[tokio::test]
async fn h2spec_passes_through_a_pair_of_sidecars() -> anyhow::Result<()> {
    let h2spec = peer("h2spec", "h2spec");
    let root = tempfile::tempdir()?;
    std::fs::write(root.path().join("index.html"), PAGE)?;
    let address = ports::free();
    let arguments = [
        "--no-tls".to_owned(),
        format!("--htdocs={}", root.path().display()),
        format!("--address={}", address.ip()),
        address.port().to_string(),
    ];
    let _nghttpd = Process::start(
        "nghttpd",
        root.path(),
        Path::new("/usr/sbin/nghttpd"),
        &arguments,
    )
    .context("run tests/setup system to install nghttpd")?;

    let mut mesh = Mesh::start("http2", &[]).await?;
    let plan = SidecarSpec::server(NAMESPACE, "web", "http2", address);
    let _server = Sidecar::start(&mesh.cluster, plan).await?;
    let listener = mesh.add_services("http2", &[("web", "web")]).await?[0];
    mesh::await_ok(listener).await?;

    let arguments = [
        format!("--host={}", listener.ip()),
        format!("--port={}", listener.port()),
    ];
    let run = process::run(&h2spec, &arguments, RUN_TIMEOUT).await?;
    let summary = run.stdout.rsplit("Failures:").next().unwrap_or_default();
    let (total, passed) = total_and_passed(summary)
        .with_context(|| format!("h2spec printed no summary:\n{}{}", run.stdout, run.stderr))?;
    ensure!(
        total == CASES && passed >= REQUIRED,
        "at least {REQUIRED} of {CASES} cases must pass:\n{summary}"
    );
    println!("{summary}");
    Ok(())
}
