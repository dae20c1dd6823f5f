//! What an administrator's certificate lets its holder do, and that every refusal is on the record.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::identity;
use maille_tests::mesh::service;
use maille_tests::process::{Finished, run};
use maille_tests::wait;
use maille_tests::xds_stream::{self, Stream};
use xds_api::maille::v1::CertifyRequest;
use xds_api::type_url::TypeUrl;

const LIMIT: Duration = Duration::from_secs(60);

/// Makes a certificate with these arguments; answers its directory.
async fn grant(cluster: &Cluster, name: &str, arguments: &[&str]) -> anyhow::Result<PathBuf> {
    let directory = cluster.path().join(name);
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let endpoint = cluster.controllers[0].address("admin").to_string();
    let mut all = vec![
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
    all.extend(arguments.iter().map(|&one| one.to_owned()));
    let done = run(&Binaries::get().controller(), &all, LIMIT).await?;
    ensure!(done.code == Some(0), "{done:?}");
    Ok(directory)
}

async fn by(directory: &Path, arguments: &[&str]) -> anyhow::Result<Finished> {
    let directory = directory.to_string_lossy();
    let all: Vec<&str> = ["--admin", &directory]
        .into_iter()
        .chain(arguments.iter().copied())
        .collect();
    run(&Binaries::get().cli(), &all, LIMIT).await
}

fn refused(done: &Finished, words: &str) -> anyhow::Result<()> {
    ensure!(
        done.code != Some(0) && done.err.contains(words),
        "{words}: {done:?}"
    );
    Ok(())
}

/// A host's token grants one identity, and its request names another.
async fn certify_in_anothers_name(cluster: &Cluster) -> anyhow::Result<()> {
    let csr = identity::request_naming("spiffe://mesh.test/ns/shop/sa/app", "app.shop")?;
    let request = CertifyRequest {
        csr: csr.into(),
        join_token: cluster.token("shop", "thief").await?,
        workload: "shop/thief".to_owned(),
        ..CertifyRequest::default()
    };
    let answer = identity::certify(cluster.controllers[0].address("xds"), request).await?;
    let status = answer.err().context("it got a certificate")?;
    ensure!(status.code() == tonic::Code::PermissionDenied, "{status:?}");
    Ok(())
}

#[tokio::test]
async fn who_has_a_kubernetes_cluster_too_is_told_which_mesh_is_asked() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    for directory in [".config/maille", ".kube"] {
        std::fs::create_dir_all(home.path().join(directory))?;
    }
    std::fs::write(home.path().join(".kube/config"), "current-context: prod\n")?;
    let set = format!("HOME={}", home.path().display());
    let cli = Binaries::get().cli();
    let cli = cli.to_string_lossy();
    let unset = ["-uKUBECONFIG", "-uMAILLE_ADMIN", "-uMAILLE_SOCKET"];
    let all: Vec<&str> = unset.into_iter().chain([&*set, &*cli, "status"]).collect();
    let done = run(Path::new("env"), &all, LIMIT).await?;
    refused(&done, "using the mesh configured in")?;
    refused(&done, "--context prod")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_reaches_as_far_as_its_role_and_every_refusal_is_recorded()
-> anyhow::Result<()> {
    let cluster = Cluster::found(1).await?;
    let file = cluster.path().join("service.yaml");
    std::fs::write(&file, format!("{:#}", service("app", "app", "http")))?;
    let file = file.to_str().context("a path of the test's")?;
    let viewer = grant(&cluster, "vera", &["--role", "viewer"]).await?;
    let shop = ["--role", "editor", "--namespace", "shop"];
    let editor = grant(&cluster, "ed", &shop).await?;
    let elsewhere = ["--role", "editor", "--namespace", "other"];
    let other = grant(&cluster, "otto", &elsewhere).await?;

    refused(
        &by(&viewer, &["apply", "-f", file]).await?,
        "has the role viewer; this operation requires editor",
    )?;
    refused(
        &by(&other, &["apply", "-f", file]).await?,
        "has access to other, not to namespace shop",
    )?;
    let applied = by(&editor, &["apply", "-f", file]).await?;
    ensure!(applied.code == Some(0), "{applied:?}");
    let seen = by(&viewer, &["get", "services", "-A"]).await?;
    ensure!(seen.out.contains("app"), "{seen:?}");
    refused(
        &by(&editor, &["get", "services", "-A"]).await?,
        "not to all namespaces",
    )?;
    let token = ["token", "create", "--controller"];
    refused(&by(&editor, &token).await?, "this operation requires admin")?;
    let backup = cluster.path().join("backup").to_string_lossy().into_owned();
    refused(
        &by(&viewer, &["snapshot", "save", &backup]).await?,
        "this operation requires admin",
    )?;

    let vera = "spiffe://mesh.test/admin/vera";
    let revoke = ["ca", "revoke", vera, "--reason", "laptop stolen"];
    let revoked = cluster.cli(&revoke).await?;
    ensure!(revoked.code == Some(0), "{revoked:?}");
    refused(
        &by(&viewer, &["get", "services", "-A"]).await?,
        "was revoked: laptop stolen",
    )?;

    // And one at the other port: a workload that says that it is another.
    let stranger = identity::obtain(&cluster, "shop", "stranger")
        .await?
        .tls(b"h2")?;
    let xds = cluster.controllers[0].address("xds");
    let mut stream = Stream::open(stranger, xds).await?;
    let mut first = xds_stream::subscribe(TypeUrl::Listener, &["out/app.shop:80"]);
    first.node = Some(xds_stream::node("shop/app", "app"));
    stream.send(&first)?;
    let status = stream.ended().await;
    ensure!(status.code() == tonic::Code::PermissionDenied, "{status:?}");

    certify_in_anothers_name(&cluster).await?;

    let process = cluster.controllers[0].process.as_ref().context("it runs")?;
    for (who, words) in [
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
        let on_record = |line: &str| {
            line.contains("audit: denied a request") && line.contains(who) && line.contains(words)
        };
        wait::until("the refusal is on record", LIMIT, async || {
            wait::ensure(process.log().lines().any(on_record), process.tail())
        })
        .await
        .context(who)?;
    }
    let health = cluster.controllers[0].address("health");
    let metrics = client::get(health, "/metrics").await?.body;
    let counted = |port: &str, count: u32| {
        metrics.contains(&format!("refusals_total{{port=\"{port}\"}} {count}\n"))
    };
    ensure!(counted("admin", 6) && counted("xds", 2), "{metrics}");
    Ok(())
}
