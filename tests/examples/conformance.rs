//! `make conformance`: runs the Gateway API mesh conformance suite against Maille, in a local
//! Kubernetes cluster. Fails if any test fails.
#![allow(clippy::print_stdout, reason = "prints the result of each test")]

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use maille_tests::kubernetes::{Crds, Image, Kubernetes, server_pod};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true";
/// The output of `tests/peers/fetch conformance`.
const SUITE_DIR: &str = "target/peers/conformance";
/// The image that the suite's manifests name.
const ECHO_IMAGE: &str = "registry.k8s.io/gateway-api/echo-advanced:v1.5.1";
/// Namespaces in which the suite waits for pods that only its gateway manifests create.
const GATEWAY_NAMESPACES: [&str; 2] = [
    "gateway-conformance-app-backend",
    "gateway-conformance-web-backend",
];
/// The supported features beyond the core of the profiles.
const FEATURES: [&str; 14] = [
    "MeshClusterIPMatching",
    "MeshConsumerRoute",
    "MeshHTTPRouteBackendRequestHeaderModification",
    "MeshHTTPRouteNamedRouteRule",
    "MeshHTTPRouteQueryParamMatching",
    "MeshHTTPRouteRedirectPath",
    "MeshHTTPRouteRedirectPort",
    "MeshHTTPRouteRewritePath",
    "MeshHTTPRouteSchemeRedirect",
    // The suite does not class these as mesh features, but some of its mesh tests require them.
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteParentRefPort",
    "HTTPRouteResponseHeaderModification",
];
const ARGUMENTS: [&str; 9] = [
    "-test.run=^TestConformance$",
    // Report each test as it finishes, rather than all at the end.
    "-test.v=test2json",
    "--conformance-profiles=MESH-HTTP,MESH-GRPC",
    "--namespace-labels=maille.dev/inject=enabled",
    // The suite writes no report without all of these.
    "--organization=maille",
    "--project=maille",
    "--url=https://maille.dev",
    "--contact=https://maille.dev",
    concat!("--version=", env!("CARGO_PKG_VERSION")),
];

fn main() -> anyhow::Result<()> {
    println!("Starting a single-node Kubernetes cluster, isolated in its own namespaces.");
    Kubernetes::run_until(interrupted(), async |cluster| {
        prepare(cluster).await?;
        run_suite(cluster).await
    })
}

/// Turns Ctrl-C into an error, because an interrupted run has not passed.
async fn interrupted() -> std::io::Result<()> {
    tokio::signal::ctrl_c().await?;
    Err(ErrorKind::Interrupted.into())
}

async fn prepare(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.load_product().await?;
    cluster
        .load_image(&echo_archive(cluster.directory())?)
        .await?;
    cluster.install_crds(Crds::GatewayApi).await?;
    let manifests = cluster.maille(&["install", VALUES]).await?;
    cluster.apply(&manifests).await?;
    cluster.maille(&["check"]).await?;
    for namespace in GATEWAY_NAMESPACES {
        cluster.kubectl(&["create", "namespace", namespace]).await?;
        let pod = vec![server_pod("idle")];
        cluster.apply_in(namespace, pod).await?;
    }
    Ok(())
}

/// Builds the image archive of the suite's echo application, which comes from Istio.
fn echo_archive(directory: &Path) -> anyhow::Result<PathBuf> {
    let peer = repository(SUITE_DIR);
    Image::new(ECHO_IMAGE, &["/usr/bin/server"])
        .file(&peer.join("server"), "usr/bin/server")
        .file(&peer.join("client"), "usr/bin/client")
        .file(&peer.join("cert.crt"), "cert.crt")
        .file(&peer.join("cert.key"), "cert.key")
        .archive(&directory.join("images"))
}

/// Runs the suite. Like every process started from here, it runs in the node's network.
async fn run_suite(cluster: &Kubernetes) -> anyhow::Result<()> {
    let (report, log) = (
        repository("target/conformance.yaml"),
        repository("target/conformance.log"),
    );
    let mut log_file = File::create(&log)?;
    // An aborted suite writes no report, and a stale one would be mistaken for it.
    if report.exists() {
        std::fs::remove_file(&report)?;
    }
    let mut suite = Command::new(repository(SUITE_DIR).join("suite"))
        .args(ARGUMENTS)
        .arg(format!("--supported-features={}", FEATURES.join(",")))
        .arg(format!("--report-output={}", report.display()))
        .args(std::env::args_os().skip(1))
        .env("KUBECONFIG", cluster.kubeconfig())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("starting the suite")?;
    let stdout = suite.stdout.take().context("stdout is piped")?;
    let mut lines = BufReader::new(stdout).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        log_file.write_all(&line)?;
        log_file.write_all(b"\n")?;
        if let Some((result, test)) = parse_result(&String::from_utf8_lossy(&line)) {
            println!("{result} {test}");
        }
    }
    let status = suite.wait().await?;
    if report.exists() {
        println!("The report is {}.", report.display());
    }
    ensure!(status.success(), "some tests failed; see {}", log.display());
    Ok(())
}

/// Parses the result of a mesh test, or of a failed subtest, from a line of output.
fn parse_result(line: &str) -> Option<(&str, &str)> {
    let (_, rest) = line.split_once("\u{16}--- ")?;
    let (result, test) = rest.split_once(": TestConformance/")?;
    let is_reported = test.starts_with("Mesh") && (result == "FAIL" || !test.contains('/'));
    is_reported.then_some((result, test))
}
