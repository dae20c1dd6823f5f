//! `make conformance-multicluster`: pairs two default installations of Maille in two local
//! Kubernetes clusters with the same addresses, and runs the conformance suite of the Multi-Cluster
//! Services API against them. Fails if any test fails.
#![allow(clippy::print_stdout, reason = "prints its progress")]

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use maille_tests::kubernetes::{Crds, Image, Kubernetes, NODE_ADDRESS};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::oneshot;

const VALUES: &str =
    "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,gateways.enabled=true";
/// The output of `tests/peers/fetch multicluster`.
const SUITE_DIR: &str = "target/peers/multicluster";
/// The required tests, and the optional ones for DNS and connectivity. The mesh publishes no
/// EndpointSlices, without which DNS has no records for a headless import.
const LABELS: &str = "Required || Connectivity || (DNS && ClusterIP)";
/// The port of each gateway.
const PEERING_PORT: u16 = 15443;
/// The port at which the first cluster's node reaches the second API server.
const OTHER_API_PORT: u16 = 16443;
/// The images that the suite names. All need only a shell, socat, nc and nslookup.
const IMAGES: [&str; 2] = [
    "docker.io/alpine/socat:1.7.4.4",
    "docker.io/nicolaka/netshoot:v0.15",
];
const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: peering, namespace: default}
spec:
  gatewayClassName: maille
  listeners: [{name: mesh, port: 15443, protocol: maille.dev/peering}]
";
/// Adds the suite's namespaces to the mesh.
const ENROLMENT: &str = r#"
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: enrol}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [namespaces]}]
  matchConditions: [{name: suite, expression: "object.metadata.name.startsWith('mcs-conformance')"}]
  reinvocationPolicy: Never
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: "Object{metadata: Object.metadata{labels: {'maille.dev/inject': 'enabled'}}}"
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: enrol}
spec: {policyName: enrol}
"#;

/// What one cluster needs to know of the other.
struct Neighbour {
    holder_pid: u32,
    gateway: SocketAddr,
    kubeconfig: PathBuf,
}

fn main() -> anyhow::Result<()> {
    println!("Starting two single-node Kubernetes clusters, isolated in their own namespaces.");
    let ((to_east, from_west), (to_west, from_east)) = (oneshot::channel(), oneshot::channel());
    let (invite, invitation) = oneshot::channel();
    // Closes when the suite has finished.
    let (running, finished) = oneshot::channel::<()>();
    let east = std::thread::spawn(move || {
        let stop = async { finished.await.or(Ok(())) };
        Kubernetes::run_until(stop, async |cluster| {
            join(cluster, "east.test", to_west, from_west).await?;
            let created = cluster
                .maille(&["peering", "invite", &gateway_flag()])
                .await?;
            invite.send(created).ok();
            std::future::pending().await
        })
    });
    let result = Kubernetes::run_until(interrupted(), async |cluster| {
        let east = join(cluster, "west.test", to_east, from_east).await?;
        let invitation = invitation.await.context("the second cluster has failed")?;
        let accept = ["peering", "accept", invitation.trim(), &gateway_flag()];
        print!("{}", cluster.maille(&accept).await?);
        run_suite(cluster, &east).await
    });
    drop(running);
    let other = east
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    other.and(result)
}

/// Turns Ctrl-C into an error, because an interrupted run has not passed.
async fn interrupted() -> std::io::Result<()> {
    tokio::signal::ctrl_c().await?;
    Err(ErrorKind::Interrupted.into())
}

/// Each cluster reaches the other's gateway through a relay on its own node.
fn gateway_flag() -> String {
    format!("--gateway={NODE_ADDRESS}:{PEERING_PORT}")
}

/// Prepares a cluster, and connects its network to the other's gateway.
async fn join(
    cluster: &mut Kubernetes,
    trust_domain: &str,
    to_other: oneshot::Sender<Neighbour>,
    from_other: oneshot::Receiver<Neighbour>,
) -> anyhow::Result<Neighbour> {
    prepare(cluster).await?;
    let gateway = install(cluster, trust_domain).await?;
    let own = Neighbour {
        holder_pid: cluster.holder_pid(),
        gateway,
        kubeconfig: cluster.kubeconfig(),
    };
    to_other.send(own).ok();
    let other = from_other.await.context("the other cluster has failed")?;
    cluster
        .relay(PEERING_PORT, other.holder_pid, other.gateway)
        .await?;
    Ok(other)
}

async fn prepare(cluster: &mut Kubernetes) -> anyhow::Result<()> {
    let flags = [
        ("feature-gates", "MutatingAdmissionPolicy=true"),
        (
            "runtime-config",
            "admissionregistration.k8s.io/v1beta1=true",
        ),
    ];
    cluster.restart_api_server(&flags).await?;
    cluster.apply(ENROLMENT).await?;
    cluster.load_product().await?;
    for reference in IMAGES {
        // Busybox's shell would prefer its own nc, which lacks the suite's options.
        let image = Image::new(reference, &["/usr/bin/env"])
            .busybox(Path::new("/bin/busybox"))?
            .program(Path::new("/usr/bin/env"), "usr/bin/env")?
            .program(Path::new("/bin/dash"), "usr/bin/sh")?
            .program(Path::new("/bin/nc.openbsd"), "usr/bin/nc")?
            .program(Path::new("/usr/bin/socat"), "usr/bin/socat")?;
        cluster
            .load_image(&image.archive(&cluster.directory().join("images"))?)
            .await?;
    }
    let crds = format!("--filename={}/crds", repository(SUITE_DIR).display());
    cluster.kubectl(&["apply", "--server-side", &crds]).await?;
    cluster.install_crds(Crds::GatewayApi).await?;
    cluster
        .serve_clusterset_dns(&repository(SUITE_DIR).join("coredns"))
        .await
}

/// Installs the mesh with a gateway, changes its trust domain, and returns the gateway's address.
async fn install(cluster: &Kubernetes, trust_domain: &str) -> anyhow::Result<SocketAddr> {
    cluster
        .apply(&cluster.maille(&["install", VALUES]).await?)
        .await?;
    cluster.maille(&["check"]).await?;
    cluster.apply(GATEWAY).await?;
    let address = [
        "get",
        "service",
        "peering-maille",
        "--output=jsonpath={.spec.clusterIP}",
    ];
    let timeout = Duration::from_secs(60);
    let address = wait::until_slow("the gateway has a Service", timeout, async || {
        cluster.kubectl(&address).await
    })
    .await?;
    cluster
        .await_rollout("default", "deployment/peering-maille")
        .await?;
    print!(
        "{}",
        cluster
            .maille(&["ca", "change-trust-domain", trust_domain])
            .await?
    );
    Ok(SocketAddr::new(address.parse()?, PEERING_PORT))
}

/// Writes a kubeconfig with the contexts `west` and `east`.
async fn combine_kubeconfigs(cluster: &Kubernetes, east: &Neighbour) -> anyhow::Result<PathBuf> {
    let api_server = SocketAddr::new(NODE_ADDRESS.parse()?, 6443);
    cluster
        .relay(OTHER_API_PORT, east.holder_pid, api_server)
        .await?;
    let (mut clusters, mut users, mut contexts) = (Vec::new(), Vec::new(), Vec::new());
    let sides = [
        ("west", cluster.kubeconfig(), api_server.port()),
        ("east", east.kubeconfig.clone(), OTHER_API_PORT),
    ];
    for (name, file, port) in sides {
        let config: Value = serde_json::from_slice(&std::fs::read(file)?)?;
        let mut server = config["clusters"][0]["cluster"].clone();
        server["server"] = json!(format!("https://{NODE_ADDRESS}:{port}"));
        clusters.push(json!({"name": name, "cluster": server}));
        users.push(json!({"name": name, "user": config["users"][0]["user"]}));
        contexts.push(json!({"name": name, "context": {"cluster": name, "user": name}}));
    }
    let file = cluster.directory().join("both.json");
    let config = json!({"apiVersion": "v1", "kind": "Config", "clusters": clusters, "users": users, "contexts": contexts});
    std::fs::write(&file, config.to_string())?;
    Ok(file)
}

/// Runs the suite in the first cluster's network. It writes its reports to its directory.
async fn run_suite(cluster: &Kubernetes, east: &Neighbour) -> anyhow::Result<()> {
    let kubeconfig = combine_kubeconfigs(cluster, east).await?;
    let status = Command::new(repository(SUITE_DIR).join("suite"))
        .current_dir(repository(SUITE_DIR))
        .arg(format!("--kubeconfig={}", kubeconfig.display()))
        .arg(format!("--ginkgo.label-filter={LABELS}"))
        .args(["--contexts=west,east", "--ginkgo.no-color"])
        .args(std::env::args().skip(1))
        .kill_on_drop(true)
        .status();
    let status = status.await.context("starting the suite")?;
    ensure!(status.success(), "some tests failed");
    println!("The report is {SUITE_DIR}/report.html.");
    Ok(())
}
