//! Certificates as people save and neglect them, and HTTPS during an outage of the controllers.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use anyhow::{Context, ensure};
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{GATEWAY, https_listener};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::{client, wait};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use serde_json::json;
use tokio_rustls::TlsConnector;

use super::fixture::{Fixture, SECRET, TIMEOUT};
use crate::security::secrets::{files_containing, scalar};

#[tokio::test(flavor = "multi_thread")]
async fn the_best_certificate_is_served_and_survives_an_outage() -> anyhow::Result<()> {
    let mut fixture = Fixture::start(Cluster::bootstrap(1).await?, &["one"]).await?;
    check_joined_chain(&fixture).await?;
    check_key_exchange(&fixture).await?;
    check_broken_listeners_are_reported(&fixture).await?;
    check_a_valid_certificate_is_preferred(&mut fixture).await?;
    check_restart_without_controllers(&mut fixture).await
}

async fn check_joined_chain(fixture: &Fixture) -> anyhow::Result<()> {
    let (leaf, issuer) = (fixture.certificate.pem(), fixture.authority.pem());
    let secret = |chain: String| {
        let data = json!({"tls.crt": chain, "tls.key": fixture.certificate.key_pem()});
        let metadata = json!({"name": SECRET, "namespace": NAMESPACE});
        [
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data})
                .to_string(),
        ]
    };
    fixture
        .apply(&secret(format!("{}{issuer}", leaf.trim_end())))
        .await?;
    let stream = fixture.https.open_tls().await?;
    let served = stream.get_ref().1.peer_certificates().map(<[_]>::len);
    ensure!(served == Some(2), "the chain has {served:?} certificates");
    let damaged = fixture
        .apply(&secret(format!("{leaf}{}", &issuer[1..])))
        .await;
    let error = damaged.err().context("a damaged chain was accepted")?;
    ensure!(format!("{error:#}").contains("BEGIN and END"), "{error:#}");
    Ok(())
}

async fn check_key_exchange(fixture: &Fixture) -> anyhow::Result<()> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(
        fixture.authority.pem().as_bytes(),
    )?)?;
    for groups in [
        vec![X25519MLKEM768, X25519, SECP384R1],
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1],
        vec![SECP384R1],
    ] {
        let first = groups[0].name();
        let mut provider = default_provider();
        provider.kx_groups = groups;
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let tcp = fixture.https.open_tcp().await?;
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector.connect(HOST.try_into()?, tcp).await?;
        let kind = stream.get_ref().1.handshake_kind();
        ensure!(kind == Some(HandshakeKind::Full), "{first:?}: {kind:?}");
    }
    Ok(())
}

async fn check_broken_listeners_are_reported(fixture: &Fixture) -> anyhow::Result<()> {
    let checker = Checker::for_hosts(&fixture.mesh.cluster);
    let has_metric = async |line: &str| {
        let health = fixture.mesh.cluster.controllers[0].address("health");
        let metrics = client::get(health, "/metrics").await?.body;
        ensure!(
            metrics.contains(&format!("maille_controller_gateway_{line}\n")),
            "no {line}"
        );
        Ok(())
    };
    checker.passes("objects-work").await?;
    has_metric("expiring_listeners 0").await?;
    has_metric("unserved_listeners 0").await?;
    let expired = fixture.authority.issue_expired(HOST)?;
    fixture.apply(&[expired.secret(NAMESPACE, SECRET)]).await?;
    let words = ["Gateway shop/edge", "expired at 2020-01-01", "shop/site"];
    checker.fails("objects-work", &words).await?;
    has_metric("expiring_listeners 1").await?;
    let asked = format!("why https://{HOST}:{}/", fixture.https.address.port());
    let answer = fixture
        .admin()
        .run(&format!("{asked} --expect allow"))
        .await?;
    let last = answer.stdout.lines().last().unwrap_or_default();
    ensure!(
        last.starts_with("recent") && last.contains(words[1]),
        "{answer:?}"
    );
    fixture.delete("Secret", NAMESPACE, SECRET).await?;
    let words = ["`https` serves no client", "shop/site does not exist"];
    checker.fails("objects-work", &words).await?;
    has_metric("unserved_listeners 1").await
}

async fn check_a_valid_certificate_is_preferred(fixture: &mut Fixture) -> anyhow::Result<()> {
    let expired = fixture.authority.issue_expired(HOST)?;
    let valid = fixture.authority.issue(HOST)?;
    let port = fixture.https.address.port();
    fixture.spec["listeners"][1] = https_listener("https", port, &["old", "new"]);
    let objects = [
        expired.secret(NAMESPACE, "old"),
        valid.secret(NAMESPACE, "new"),
        object("Gateway", GATEWAY, &fixture.spec),
    ];
    fixture.apply(&objects).await?;
    let served = fixture.https.connect().await?.certificate;
    ensure!(served == Some(valid.der), "another certificate is served");
    let checker = Checker::for_hosts(&fixture.mesh.cluster);
    checker.warns("objects-work", &["shop/old"]).await.map(drop)
}

async fn check_restart_without_controllers(fixture: &mut Fixture) -> anyhow::Result<()> {
    let directory = fixture.proxy.config_path().with_file_name("data");
    let replaced = scalar(&fixture.certificate.key_pem())?;
    // Both files are written after the ACK.
    wait::until("the data directory is current", TIMEOUT, async || {
        let stale = files_containing(&directory, &[&replaced])?;
        ensure!(stale.is_empty(), "a replaced key is still in {stale:?}");
        let saved = files_containing(&directory, &[b"shop/new"])?;
        ensure!(
            saved.contains(&directory.join("configuration")),
            "{saved:?}"
        );
        Ok(())
    })
    .await?;
    let mode = directory
        .join("gateway-keys")
        .metadata()?
        .permissions()
        .mode();
    ensure!(mode & 0o777 == 0o600, "the keys have the mode {mode:o}");
    fixture.mesh.cluster.kill(0).await?;
    fixture.proxy.restart().await?;
    fixture.proxy.ready().await?;
    fixture.https.await_status("GET /", 200).await.map(drop)
}
