//! `make conformance`: runs Gateway API's conformance suite for gateways and meshes against Maille,
//! in a local Kubernetes cluster. Fails if any test fails.
#![allow(clippy::print_stdout, reason = "prints the result of each test")]

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use maille_tests::kubernetes::{Image, Kubernetes};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true";
/// The output of `tests/peers/fetch conformance`.
const SUITE_DIR: &str = "target/peers/conformance";
/// The option that runs only the gateway profiles, with backends outside the mesh.
const UNMESHED_OPTION: &str = "--unmeshed-backends";
/// The option that runs only the mesh profiles, with the node daemon instead of sidecars.
const NODE_OPTION: &str = "--node-mode";
/// The image that the suite's mesh manifests name.
const MESH_ECHO_IMAGE: &str = "registry.k8s.io/gateway-api/echo-advanced:v1.5.1";
/// The images that its gateway manifests name. Only the UDP tests call CoreDNS, but its pod must be
/// ready, so it runs the echo server too.
const GATEWAY_IMAGES: [&str; 4] = [
    "registry.k8s.io/gateway-api/echo-basic:v1.5.1",
    "registry.k8s.io/gateway-api/echo-basic:v1.6.0-dev.2",
    "registry.k8s.io/gateway-api/echo-basic:v1.6.0-dev.3",
    "registry.k8s.io/coredns/coredns:v1.12.2",
];
/// The range of static Gateway addresses. kube-proxy serves an address only if it has a route.
const STATIC_RANGE: &str = "203.0.113.0/24";
/// The mesh features. The gateway features are those that the GatewayClass claims in its status.
const MESH_FEATURES: [&str; 9] = [
    "MeshClusterIPMatching",
    "MeshConsumerRoute",
    "MeshHTTPRouteBackendRequestHeaderModification",
    "MeshHTTPRouteNamedRouteRule",
    "MeshHTTPRouteQueryParamMatching",
    "MeshHTTPRouteRedirectPath",
    "MeshHTTPRouteRedirectPort",
    "MeshHTTPRouteRewritePath",
    "MeshHTTPRouteSchemeRedirect",
];
const GATEWAY_PROFILES: &str = "GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP";
const ARGUMENTS: [&str; 11] = [
    "-test.run=^TestConformance$",
    // Report each test as it finishes, rather than all at the end.
    "-test.v=test2json",
    "--gateway-class=maille",
    "--usable-address=203.0.113.10",
    "--unusable-address=198.51.100.10",
    // The cluster is discarded anyway.
    "--cleanup-base-resources=false",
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
        let result = run_suite(cluster).await;
        if result.is_err() {
            save_controller_logs(cluster).await?;
        }
        result
    })
}

/// Turns Ctrl-C into an error, because an interrupted run has not passed.
async fn interrupted() -> std::io::Result<()> {
    tokio::signal::ctrl_c().await?;
    Err(ErrorKind::Interrupted.into())
}

async fn prepare(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.load_product().await?;
    let images = cluster.directory().join("images");
    cluster.load_image(&mesh_echo_archive(&images)?).await?;
    let echo = repository(SUITE_DIR).join("echo-basic");
    for reference in GATEWAY_IMAGES {
        let image = Image::new(reference, &["/echo-basic"]).file(&echo, "echo-basic");
        cluster.load_image(&image.archive(&images)?).await?;
    }
    let route = ["route", "add", STATIC_RANGE, "dev", "node0"];
    let output = cluster.on_node(Path::new("ip"), &route).await?;
    ensure!(output.code == Some(0), "ip route: {}", output.stderr);
    // The retry tests need the experimental channel.
    let crds = format!("--filename={}/crds", repository(SUITE_DIR).display());
    cluster.kubectl(&["apply", "--server-side", &crds]).await?;
    let wait = ["wait", "--for=condition=Established", "crd", "--all"];
    cluster.kubectl(&wait).await?;
    let gateways =
        format!("--set=gateways.enabled=true,gateways.externalIPRanges={{{STATIC_RANGE}}}");
    let node = format!("--set=node.enabled={}", has_option(NODE_OPTION));
    let manifests = cluster
        .maille(&["install", VALUES, &gateways, &node])
        .await?;
    cluster.apply(&manifests).await?;
    if has_option(NODE_OPTION) {
        cluster.install_node_daemon("log.level=info").await?;
    }
    cluster.maille(&["check"]).await.map(drop)
}

/// Returns the features that the GatewayClass claims, so that no claim goes untested.
async fn gateway_features(cluster: &Kubernetes) -> anyhow::Result<Vec<String>> {
    let class = "gatewayclass/maille";
    for condition in ["--for=create", "--for=condition=Accepted"] {
        cluster.kubectl(&["wait", condition, class]).await?;
    }
    let format = "--output=jsonpath={.status.supportedFeatures[*].name}";
    let names = cluster.kubectl(&["get", class, format]).await?;
    Ok(names.split_whitespace().map(str::to_owned).collect())
}

/// Returns the suite's profiles and features, followed by the user's own options.
async fn suite_options(cluster: &Kubernetes) -> anyhow::Result<Vec<String>> {
    let is_own = |option: &String| [UNMESHED_OPTION, NODE_OPTION].contains(&&**option);
    let extra = std::env::args().skip(1).filter(|option| !is_own(option));
    let mut features = gateway_features(cluster).await?;
    let (mut profiles, mut options) = (Vec::new(), Vec::new());
    let mut label = "maille.dev/sidecar=node";
    if has_option(NODE_OPTION) {
        options.push("-test.run=^TestConformance$/^Mesh".to_owned());
    } else {
        profiles.push(GATEWAY_PROFILES);
        label = "maille.dev/inject=enabled";
    }
    if !has_option(UNMESHED_OPTION) {
        features.extend(MESH_FEATURES.map(str::to_owned));
        profiles.push("MESH-HTTP,MESH-GRPC");
        options.push(format!("--namespace-labels={label}"));
    }
    options.push(format!("--conformance-profiles={}", profiles.join(",")));
    options.push(format!("--supported-features={}", features.join(",")));
    options.extend(extra);
    Ok(options)
}

fn has_option(name: &str) -> bool {
    std::env::args().any(|option| option == name)
}

async fn save_controller_logs(cluster: &Kubernetes) -> anyhow::Result<()> {
    let pods = "--selector=app.kubernetes.io/name=maille-controller";
    let command = ["logs", "-n", "maille-system", pods, "--tail=-1", "--prefix"];
    let file = repository("target/conformance-controllers.log");
    std::fs::write(&file, cluster.kubectl(&command).await?)?;
    println!("The controllers' logs are in {}.", file.display());
    Ok(())
}

/// Builds the image archive of the mesh tests' echo application, which comes from Istio.
fn mesh_echo_archive(directory: &Path) -> anyhow::Result<PathBuf> {
    let peer = repository(SUITE_DIR);
    Image::new(MESH_ECHO_IMAGE, &["/usr/bin/server"])
        .file(&peer.join("server"), "usr/bin/server")
        .file(&peer.join("client"), "usr/bin/client")
        .file(&peer.join("cert.crt"), "cert.crt")
        .file(&peer.join("cert.key"), "cert.key")
        .archive(directory)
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
        .arg(format!("--report-output={}", report.display()))
        .args(suite_options(cluster).await?)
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

/// Parses the result of a test, or of a failed subtest, from a line of output.
fn parse_result(line: &str) -> Option<(&str, &str)> {
    let (_, rest) = line.split_once("\u{16}--- ")?;
    let (result, test) = rest.split_once(": TestConformance/")?;
    let is_reported = result == "FAIL" || !test.contains('/');
    is_reported.then_some((result, test))
}
