//! A listener's private key goes only to its gateway, and appears in no output. With
//! `keyStorage: memory`, it appears in no file.

use std::path::Path;

use anyhow::{Context, ensure};
use maille_tests::gateway::{GATEWAY, TestCertificate, gateway_spec, https_listener};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::{client, identity, ports, xds_stream};
use tonic::Code;
use xds_api::gateway::service_account;
use xds_api::maille::v1::FetchKeysRequest;
use xds_api::maille::v1::gateway_keys_client::GatewayKeysClient;

use super::fixture::{Fixture, SECRET};
use crate::security::secrets::{files_containing, scalar};

/// A second Gateway in the same namespace, and the name of its Secret.
const NEIGHBOR: &str = "neighbor";

pub(super) async fn check_only_the_gateway_fetches_its_key(
    fixture: &Fixture,
) -> anyhow::Result<()> {
    let own = fixture.authority.issue(HOST)?;
    let spec = gateway_spec(&[https_listener("https", ports::free().port(), &[NEIGHBOR])]);
    let objects = [
        own.secret(NAMESPACE, NEIGHBOR),
        object("Gateway", NEIGHBOR, &spec),
    ];
    fixture.apply(&objects).await?;
    let cluster = &fixture.mesh.cluster;
    let (neighbor, namesake) = (service_account(NEIGHBOR), service_account(GATEWAY));
    // Each caller requests the keys of both Gateways.
    for (namespace, account, gateway, expected) in [
        (NAMESPACE, neighbor.as_str(), NEIGHBOR, vec![own.key_id()]),
        (NAMESPACE, neighbor.as_str(), GATEWAY, vec![]),
        (NAMESPACE, "intruder", GATEWAY, vec![]),
        ("team", namesake.as_str(), GATEWAY, vec![]),
    ] {
        let caller = identity::obtain(cluster, namespace, account).await?;
        let xds = cluster.controllers[0].address("xds");
        let mut keys = GatewayKeysClient::new(identity::channel(caller.tls(b"h2")?, xds).await?);
        // A caller that must get nothing also tries the node ID of the real gateway.
        let mut nodes = vec![format!("{namespace}/{account}")];
        nodes.extend(expected.is_empty().then(|| fixture.proxy.node()));
        for node in nodes {
            let request = FetchKeysRequest {
                node: Some(xds_stream::node(&node, account)),
                gateway: gateway.to_owned(),
                key_ids: vec![own.key_id(), fixture.certificate.key_id()],
            };
            let received: Vec<String> = match keys.fetch_keys(request).await {
                Ok(response) => response.into_inner().keys.into_keys().collect(),
                Err(status) if status.code() == Code::PermissionDenied => Vec::new(),
                Err(status) => return Err(status).context(node),
            };
            ensure!(
                received == expected,
                "{namespace}/{account} as {node} got {received:?} of {gateway}"
            );
        }
    }
    Ok(())
}

/// Returns a key's private scalar, and a line of its PEM text, which Secrets encode once more.
fn secret_parts(certificate: &TestCertificate) -> anyhow::Result<[Vec<u8>; 2]> {
    let pem = certificate.key_pem();
    let line = pem.lines().nth(2).context("the key is too short")?;
    Ok([scalar(&pem)?, line.as_bytes().to_vec()])
}

/// Writes the output of every command that could show a key to a file in the cluster's directory,
/// and scans that. It also has the logs and the data directories of the controller and the gateway.
pub(super) async fn check_no_output_or_file_has_a_key(fixture: &mut Fixture) -> anyhow::Result<()> {
    let renewed = fixture.authority.issue(HOST)?;
    let inputs = tempfile::tempdir()?;
    let mut outputs = collect_command_output(fixture, &renewed, inputs.path()).await?;
    for page in [
        "/config",
        "/status",
        "/settings",
        "/certificates",
        "/metrics",
    ] {
        let response = client::get(fixture.proxy.admin, page).await?;
        ensure!(response.status == 200, "{page}: {response:?}");
        outputs.push(response.body);
    }

    // The exported Secret has no key, and applying it must keep the stored one.
    let exported = fixture.admin().run("get secrets -o yaml").await?.stdout;
    fixture.apply(std::slice::from_ref(&exported)).await?;
    outputs.push(exported);
    fixture.proxy.restart().await?;
    fixture.proxy.ready().await?;
    let served = fixture.https.connect().await?.certificate;
    ensure!(served.as_ref() == Some(&renewed.der), "another certificate");

    // Nothing may write to the directory during the scan.
    fixture.mesh.cluster.kill(0).await?;
    let servers = fixture.mesh.servers.values_mut();
    let proxies = servers.map(|server| &mut server.sidecar);
    for proxy in proxies.chain([&mut fixture.mesh.caller, &mut fixture.proxy]) {
        proxy.process = None;
    }
    let directory = fixture.mesh.cluster.path();
    std::fs::write(directory.join("outputs.txt"), outputs.join("\n"))?;
    let parts = [secret_parts(&fixture.certificate)?, secret_parts(&renewed)?].concat();
    let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
    let found = files_containing(inputs.path(), &parts)?;
    ensure!(found.len() == 2, "the scan misses a manifest: {found:?}");
    let found = files_containing(directory, &parts)?;
    ensure!(found.is_empty(), "a key appears in {found:?}");
    Ok(())
}

/// Renews the listener's Secret with the CLI, and returns all that the commands print.
async fn collect_command_output(
    fixture: &Fixture,
    renewed: &TestCertificate,
    inputs: &Path,
) -> anyhow::Result<Vec<String>> {
    let (valid, mismatched) = (inputs.join("valid.yaml"), inputs.join("mismatched.yaml"));
    std::fs::write(&valid, renewed.secret(NAMESPACE, SECRET))?;
    let secret = serde_json::json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": {"name": SECRET},
        "stringData": {"tls.crt": fixture.certificate.pem(), "tls.key": renewed.key_pem()},
    });
    std::fs::write(&mismatched, secret.to_string())?;
    let snapshot = fixture.mesh.cluster.path().join("backup.snapshot");
    let (valid, mismatched) = (valid.display(), mismatched.display());
    let (admin, mut outputs) = (fixture.admin(), Vec::new());
    for (line, expected) in [
        (format!("apply -f {mismatched}"), "tls.key"),
        (format!("diff --xds -f {valid}"), GATEWAY),
        (format!("apply --wait -f {valid}"), "configured"),
        (format!("apply -f {valid}"), "unchanged"),
        ("get secrets,gateways -o json".to_owned(), SECRET),
        ("describe secrets".to_owned(), SECRET),
    ] {
        let output = admin.try_run(&line).await?;
        let text = output.stdout + &output.stderr;
        ensure!(text.contains(expected), "{line}: no {expected} in\n{text}");
        outputs.push(text);
    }
    let cluster = &fixture.mesh.cluster;
    let resources = crate::clients::csds::client_config(cluster, &fixture.proxy.node()).await?;
    let resources = serde_json::to_string(&resources)?;
    ensure!(resources.contains("gateway/shop/edge"), "CSDS: {resources}");
    outputs.push(resources);
    let saved = cluster
        .cli(&["snapshot", "save", &snapshot.to_string_lossy()])
        .await?;
    ensure!(saved.code == Some(0), "{saved:?}");
    Ok(outputs)
}
