//! Admin certificate roles: what each role allows, and that every denial is in the audit log.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::identity;
use maille_tests::mesh::service;
use maille_tests::process::{ProcessOutput, run};
use maille_tests::wait;
use maille_tests::xds_stream::{self, XdsStream};
use xds_api::maille::v1::CertifyRequest;
use xds_api::type_url::TypeUrl;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Issues an admin certificate and returns its directory.
pub(crate) async fn issue_certificate(
    cluster: &Cluster,
    name: &str,
    arguments: &[&str],
) -> anyhow::Result<PathBuf> {
    let directory = cluster.path().join(name);
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let endpoint = cluster.controllers[0].address("admin").to_string();
    let mut args = vec![
        "admin-certificate".to_owned(),
        "--secrets".into(),
        text(&cluster.path().join("secrets")),
        "--admin-dir".into(),
        text(&directory),
        "--admin-name".into(),
        name.to_owned(),
        "--endpoint".into(),
        endpoint,
    ];
    args.extend(arguments.iter().map(|&arg| arg.to_owned()));
    let output = run(&Binaries::get().controller(), &args, TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(directory)
}

async fn run_as(directory: &Path, arguments: &[&str]) -> anyhow::Result<ProcessOutput> {
    let directory = directory.to_string_lossy();
    let args: Vec<&str> = ["--admin", &directory]
        .into_iter()
        .chain(arguments.iter().copied())
        .collect();
    run(&Binaries::get().cli(), &args, TIMEOUT).await
}

fn expect_error(output: &ProcessOutput, expected: &str) -> anyhow::Result<()> {
    ensure!(
        output.code != Some(0) && output.stderr.contains(expected),
        "{expected}: {output:?}"
    );
    Ok(())
}

/// Checks that a CSR is denied if it names another identity than the join token grants.
async fn request_other_identity(cluster: &Cluster) -> anyhow::Result<()> {
    let csr = identity::csr_with_sans("spiffe://mesh.test/ns/shop/sa/app", "app.shop")?;
    let request = CertifyRequest {
        level: xds_api::node::LEVEL,
        csr: csr.into(),
        join_token: cluster.token("shop", "thief").await?,
        workload: "shop/thief".to_owned(),
        ..CertifyRequest::default()
    };
    let response = identity::certify(cluster.controllers[0].address("xds"), request).await?;
    let status = response.err().context("a certificate was issued")?;
    ensure!(status.code() == tonic::Code::PermissionDenied, "{status:?}");
    Ok(())
}

#[tokio::test]
async fn the_cli_names_its_mesh_if_a_kubeconfig_exists_too() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    for directory in [".config/maille", ".kube"] {
        std::fs::create_dir_all(home.path().join(directory))?;
    }
    std::fs::write(home.path().join(".kube/config"), "current-context: prod\n")?;
    let set = format!("HOME={}", home.path().display());
    let cli = Binaries::get().cli();
    let cli = cli.to_string_lossy();
    let unset = ["-uKUBECONFIG", "-uMAILLE_ADMIN", "-uMAILLE_SOCKET"];
    let args: Vec<&str> = unset.into_iter().chain([&*set, &*cli, "status"]).collect();
    let output = run(Path::new("env"), &args, TIMEOUT).await?;
    expect_error(&output, "using the mesh configured in")?;
    expect_error(&output, "--context prod")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_is_limited_to_its_role_and_denials_are_audited() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let file = cluster.path().join("service.yaml");
    std::fs::write(&file, format!("{:#}", service("app", "app", "http")))?;
    let file = file.to_str().context("the path is not UTF-8")?;
    let viewer = issue_certificate(&cluster, "vera", &["--role", "viewer"]).await?;
    let shop = ["--role", "editor", "--namespace", "shop"];
    let editor = issue_certificate(&cluster, "ed", &shop).await?;
    let elsewhere = ["--role", "editor", "--namespace", "other"];
    let other = issue_certificate(&cluster, "otto", &elsewhere).await?;

    expect_error(
        &run_as(&viewer, &["apply", "-f", file]).await?,
        "has the role viewer; this operation requires editor",
    )?;
    expect_error(
        &run_as(&other, &["apply", "-f", file]).await?,
        "has access to other, not to namespace shop",
    )?;
    let applied = run_as(&editor, &["apply", "-f", file]).await?;
    ensure!(applied.code == Some(0), "{applied:?}");
    let listed = run_as(&viewer, &["get", "services", "-A"]).await?;
    ensure!(listed.stdout.contains("app"), "{listed:?}");
    expect_error(
        &run_as(&editor, &["get", "services", "-A"]).await?,
        "not to all namespaces",
    )?;
    let token = ["token", "create", "--controller"];
    expect_error(
        &run_as(&editor, &token).await?,
        "this operation requires admin",
    )?;
    let backup = cluster.path().join("backup").to_string_lossy().into_owned();
    expect_error(
        &run_as(&viewer, &["snapshot", "save", &backup]).await?,
        "this operation requires admin",
    )?;

    let vera = "spiffe://mesh.test/admin/vera";
    let revoke = ["ca", "revoke", vera, "--reason", "laptop stolen"];
    let revoked = cluster.cli(&revoke).await?;
    ensure!(revoked.code == Some(0), "{revoked:?}");
    expect_error(
        &run_as(&viewer, &["get", "services", "-A"]).await?,
        "was revoked: laptop stolen",
    )?;

    // A denial on the xDS port: a workload claims another workload's node id.
    let stranger = identity::obtain(&cluster, "shop", "stranger")
        .await?
        .tls(b"h2")?;
    let xds = cluster.controllers[0].address("xds");
    let mut stream = XdsStream::open(stranger, xds).await?;
    let mut first = xds_stream::subscribe(TypeUrl::Listener, &["out/app.shop:80"]);
    first.node = Some(xds_stream::node("shop/app", "app"));
    stream.send(&first)?;
    let status = stream.closed().await;
    ensure!(status.code() == tonic::Code::PermissionDenied, "{status:?}");

    request_other_identity(&cluster).await?;

    let process = cluster.controllers[0]
        .process
        .as_ref()
        .context("the controller is not running")?;
    for (principal, expected) in [
        (vera, "this operation requires editor"),
        (vera, "laptop stolen"),
        ("spiffe://mesh.test/admin/otto", "not to namespace shop"),
        (
            "spiffe://mesh.test/ns/shop/sa/stranger",
            "does not match the identity",
        ),
        (
            "spiffe://mesh.test/ns/shop/sa/thief",
            "which is another identity",
        ),
    ] {
        let is_audited = |line: &str| {
            line.contains("audit: denied a request")
                && line.contains(principal)
                && line.contains(expected)
        };
        wait::until("the denial is in the audit log", TIMEOUT, async || {
            wait::ensure(process.log().lines().any(is_audited), process.tail())
        })
        .await
        .context(principal)?;
    }
    let health = cluster.controllers[0].address("health");
    let metrics = client::get(health, "/metrics").await?.body;
    let counted = |port: &str, count: u32| {
        metrics.contains(&format!("refusals_total{{port=\"{port}\"}} {count}\n"))
    };
    ensure!(counted("admin", 6) && counted("xds", 2), "{metrics}");
    Ok(())
}
