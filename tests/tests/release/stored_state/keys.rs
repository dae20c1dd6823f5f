//! The sealed and the fetched keys of a recording, as a new gateway uses them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::gateway::EdgeClient;
use maille_tests::mesh;
use maille_tests::process::Process;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use serde_json::json;

use super::Recording;

/// The first feature level with gateways, Secrets and JWT policies.
const GATEWAY_LEVEL: u32 = 2;
/// The first feature level with ACME and basic authentication.
const ACME_LEVEL: u32 = 3;
/// The listener `https` of the recorded Gateway.
const SECRET_ADDRESS: &str = "127.61.16.7:8443";
/// Its listener `acme`.
const ACME_ADDRESS: &str = "127.61.16.7:7443";
/// `ann:secret`
const BASIC_CREDENTIALS: &str = "Basic YW5uOnNlY3JldA==";

/// A client's clock, which shows the time at which the ACME server's certificates were new.
#[derive(Debug)]
struct RecordedTime(Duration);

impl TimeProvider for RecordedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0))
    }
}

impl Recording {
    /// Checks that a new gateway serves the recorded certificates and accepts the recorded
    /// password, all of which the controllers must unseal. It must also accept a token that only
    /// the keys fetched before the recording can verify.
    pub(super) async fn verify_keys(&self, controller: &str) -> anyhow::Result<()> {
        if self.release.level < GATEWAY_LEVEL {
            return Ok(());
        }
        let gateway = self.start_gateway(controller).await?;
        let config_map = self.json(controller, "get configmap roots -n shop").await?;
        let root = config_map["data"]["ca.crt"].as_str();
        let tls = trusting(root.context("the ConfigMap has no root")?)?;
        let bearer = format!("Bearer {}", self.expected("token")?);
        let verified = verify_listener(SECRET_ADDRESS, tls, &bearer).await;
        verified.with_context(|| gateway.tail())?;
        if self.release.level < ACME_LEVEL {
            return Ok(());
        }
        let mut tls = trusting(&self.expected("acme-root.pem")?)?;
        let seconds = self.expected("time")?.trim().parse()?;
        tls.time_provider = Arc::new(RecordedTime(Duration::from_secs(seconds)));
        let verified = verify_listener(ACME_ADDRESS, tls, BASIC_CREDENTIALS).await;
        verified.with_context(|| gateway.tail())
    }

    async fn start_gateway(&self, controller: &str) -> anyhow::Result<Process> {
        let token = self
            .json(controller, "token create -n shop -s edge-maille")
            .await?;
        let config = json!({
            "joinToken": token["token"], "dataDir": "gateway", "gateway": {"name": "edge"},
            "workload": {"namespace": "shop", "name": "edge-2", "addresses": ["127.61.16.7"]},
            "listen": {"mesh": [], "admin": "127.61.16.7:4790", "metrics": []},
        });
        let directory = self.directory.path();
        std::fs::write(directory.join("gateway.yaml"), config.to_string())?;
        let arguments = ["gateway", "--config", "gateway.yaml"];
        let arguments = self.in_directory(&Binaries::get().proxy(), &arguments);
        Process::start("gateway", directory, Path::new("env"), &arguments)
    }
}

fn trusting(root: &str) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes())?)?;
    let builder = maille_tests::tls_config::client_builder()?.with_root_certificates(roots);
    Ok(builder.with_no_client_auth())
}

/// Checks that a listener rejects an anonymous request, and accepts this `Authorization`.
async fn verify_listener(
    address: &str,
    tls: ClientConfig,
    authorization: &str,
) -> anyhow::Result<()> {
    let client = EdgeClient::https(address.parse()?, Arc::new(tls));
    client.await_status("GET /old", 401).await?;
    let mut request = mesh::request("GET /old")?;
    request
        .headers_mut()
        .insert("authorization", authorization.parse()?);
    let response = client.connect().await?.send(request).await?;
    ensure!(response.status == 308, "{response:?}");
    Ok(())
}
