//! SPIFFE's libraries for Java and Python. In CI, `workload_api` sends their headers, and
//! `x509_svid` checks the certificates.

use maille_tests::binaries::repository;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn java_and_python_keep_their_mtls_from_a_self_signed_root_to_an_external_ca()
-> anyhow::Result<()> {
    let cluster = Cluster::bootstrap_with(1, |it| it["leafLifetime"] = json!(LEAF_LIFETIME));
    let (cluster, ca) = tokio::try_join!(cluster, CompanyCa::create())?;
    let start = |name, api| ApiSidecar::start(&cluster, SidecarSpec::client(NAMESPACE, name), api);
    let (web, db) = tokio::try_join!(
        start("web", json!({})),
        start("db", json!({"externalChain": false}))
    )?;
    let address = ports::free().to_string();
    let _server = db.spawn(&cluster, &["serve", &address, &web.sidecar.identity()])?;
    wait::until("the server listens", STATUS_TIMEOUT, async || {
        tokio::net::TcpStream::connect(&address).await
    })
    .await?;

    let call = |name: &str, program: &[&str]| {
        let mut command = web.command(&["call", &address, &db.sidecar.identity()]);
        command.splice(1..2, program.iter().map(ToString::to_string));
        Process::start(name, cluster.path(), Path::new("env"), &command)
    };
    let classes = format!("{0}:{0}/*", peer("spiffe-java", "spiffe-java").display());
    let python = peer("spiffe-python", "spiffe-venv/bin/python");
    let script = repository("tests/peers/spiffe-python/peer.py");
    let mut clients = [
        call(
            "java",
            &["java", "-XX:TieredStopAtLevel=1", "-cp", &classes, "Peer"],
        )?,
        call(
            "python",
            &[&python.to_string_lossy(), &script.to_string_lossy()],
        )?,
    ];
    let old = rotation(&cluster).await?.active.context("no root")?;
    for client in &mut clients {
        wait_for_line(client, &format!("[{}]", common_name(&old))).await?;
    }

    let request = cluster.cli(&["ca", "request"]).await?.stdout;
    let chain = ca.sign(&request, 365, SUBORDINATE).await?;
    cluster
        .cli(&["ca", "import", &chain.to_string_lossy()])
        .await?;
    let new = wait_for_next_root(&cluster, &old, true).await?;
    for client in &mut clients {
        wait_for_line(client, &format!("[{}]", common_name(&new))).await?;
    }
    Ok(())
}
