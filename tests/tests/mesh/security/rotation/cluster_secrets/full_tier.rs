//! The guide for a compromised controller. In CI, the unit tests in `rekeying` cover the refusal of
//! forged certificates, and `the_old_secrets_admit_no_administrator_or_controller` the rest.

use api::identity_client::IdentityClient;
use maille_tests::identity::TestIdentity;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;

use super::intruder::forge_workload;
use super::*;
use crate::security::secrets::write_root;

const FORGED: &str = "spiffe://mesh.test/ns/shop/sa/intruder";

async fn renew(channel: &Channel) -> anyhow::Result<()> {
    let csr = identity::csr_with_sans(FORGED, "intruder")?.into();
    let request = api::CertifyRequest {
        level: xds_api::node::LEVEL,
        csr,
        ..Default::default()
    };
    IdentityClient::new(channel.clone())
        .certify(request)
        .await?;
    Ok(())
}

/// Sends a request to an application through its sidecar's mesh port.
async fn call(caller: &TestIdentity, (_, sidecar): &(Application, Sidecar)) -> anyhow::Result<()> {
    let mut stream = caller
        .connect(sidecar.mesh, "80.maille", b"maille-tcp")
        .await?;
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await?;
    tokio::time::timeout(STATUS_TIMEOUT, stream.read_u8()).await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_controller_opens_nothing_and_gets_no_certificate_accepted() -> anyhow::Result<()>
{
    // The files stand for the root's key, which the stolen disk and secrets reveal.
    let root = tempfile::tempdir()?;
    write_root(root.path())?;
    let mut cluster = start(3, |config| {
        config["leafLifetime"] = json!(LEAF_LIFETIME);
        config["root"] = json!({"certificate": root.path().join("root.crt"), "key": root.path().join("root.key")});
    })
    .await?;
    let traffic = MixedTraffic::start(&cluster).await?;
    let server = start_server(&cluster, SidecarKind::Native, "target").await?;
    let stolen = secrets(&cluster, 2);
    let observer = identity::obtain(&cluster, NAMESPACE, "observer").await?;
    let stream = observer
        .connect(server.1.mesh, "80.maille", b"maille-tcp")
        .await?;
    let genuine = stream
        .get_ref()
        .1
        .peer_certificates()
        .context("no certificate")?;
    let forged = forge_workload(&root.path().join("root"), &genuine[0], FORGED)?;
    drop(stream);
    let open = identity::channel(forged.tls(b"h2")?, cluster.controllers[0].address("xds")).await?;
    wait::until("the forgery works", STATUS_TIMEOUT, async || {
        call(&forged, &server).await
    })
    .await?;
    let before = rotation(&cluster).await?.active.context("no root")?;

    cluster.kill(2).await?;
    cluster.ready().await?;
    run(&mut cluster, "members remove c3").await?;
    run(&mut cluster, "ca rotate-secrets --compromised").await?;
    ensure!(Intruder::new(&stolen)?.is_locked_out(&cluster).await?);
    let checker = Checker::for_hosts(&cluster);
    checker
        .fails("roots-valid", &["compromised", "maille ca rotate"])
        .await?;
    let refusal = renew(&open)
        .await
        .err()
        .context("the forgery was renewed")?;
    ensure!(refusal.to_string().contains("issuance log"), "{refusal}");

    let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(root.path().join("root.key"))?)?;
    let mut reissued = rcgen::CertificateParams::default();
    reissued.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    reissued.key_usages = vec![
        rcgen::KeyUsagePurpose::KeyCertSign,
        rcgen::KeyUsagePurpose::CrlSign,
    ];
    std::fs::write(
        root.path().join("root.crt"),
        reissued.self_signed(&key)?.pem(),
    )?;
    let refused = cluster.cli(&["ca", "rotate"]).await?;
    ensure!(refused.stderr.contains("with a new key"), "{refused:?}");
    write_root(root.path())?;
    run(&mut cluster, "ca rotate").await?;
    let renewed = async {
        let mut interval = tokio::time::interval(Duration::from_millis(20));
        while renew(&open).await.is_err() {
            interval.tick().await;
        }
    };
    let retired = async {
        wait_for_next_root(&cluster, &before, true).await?;
        checker.passes("roots-valid").await?;
        wait::until(
            "the sidecar rejects the forgery",
            STATUS_TIMEOUT,
            async || {
                ensure!(call(&forged, &server).await.is_err(), "it is accepted");
                Ok(())
            },
        )
        .await
    };
    tokio::select! {
        () = renewed => anyhow::bail!("the forgery was renewed"),
        result = retired => result?,
    }
    call(
        &identity::obtain(&cluster, NAMESPACE, "web").await?,
        &server,
    )
    .await?;
    let after = save(&mut cluster, "after").await?;
    ensure!(data_key(&after, &stolen).is_err());
    data_key(&after, &secrets(&cluster, 0))?;
    traffic.finish().await
}
