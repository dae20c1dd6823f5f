//! Pebble, the test ACME server of Let's Encrypt. It resolves names only through a DNS server of
//! the test, and so validates only on loopback.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use rustls::client::Resumption;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::json;
use tempfile::TempDir;

use super::{AcmeFront, EdgeClient, TestAuthority};
use crate::mesh::HOST;
use crate::process::Process;
use crate::{dns, ports, wait};

/// Pebble generates several RSA keys when it starts.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The behaviour of a [`Pebble`].
#[derive(Debug, Clone, Copy)]
pub struct PebbleSettings {
    /// The names that resolve to 127.0.0.1. No other name has an address.
    pub hostnames: &'static [&'static str],
    /// The lifetime of certificates.
    pub lifetime: Duration,
    /// The share of valid nonces that are rejected.
    pub rejected_nonces_percent: u8,
    /// The share of valid authorizations that new orders reuse.
    pub reused_authorizations_percent: u8,
    /// The ID and the MAC key, in base64url, that a new account must be bound to.
    pub external_account: Option<[&'static str; 2]>,
}

/// A running server. Dropping it stops the server.
#[derive(Debug)]
pub struct Pebble {
    /// The server as controllers reach it.
    pub front: AcmeFront,
    management: EdgeClient,
    arguments: Vec<String>,
    process: Option<Process>,
    directory: TempDir,
}

impl Pebble {
    /// Starts a server that sends its HTTP-01 requests to `http_port`.
    pub async fn start(settings: PebbleSettings, http_port: u16) -> anyhow::Result<Pebble> {
        let [api, management, resolver, unused] = [(); 4].map(|()| ports::free());
        let hostnames = settings.hostnames.iter();
        let records: Vec<_> = hostnames.map(|it| (*it, Ipv4Addr::LOCALHOST)).collect();
        dns::serve(resolver, &records).await?;
        let (directory, authority) = (tempfile::tempdir()?, TestAuthority::new("ACME API")?);
        let [config, certificate, key] =
            ["pebble.json", "api.crt", "api.key"].map(|name| directory.path().join(name));
        let identity = authority.issue(HOST)?;
        std::fs::write(&certificate, identity.pem())?;
        std::fs::write(&key, identity.key_pem())?;
        let fields = json!({
            "listenAddress": api, "managementListenAddress": management,
            "certificate": certificate, "privateKey": key,
            "httpPort": http_port, "tlsPort": unused.port(),
            "certificateValidityPeriod": settings.lifetime.as_secs(),
            "externalAccountBindingRequired": settings.external_account.is_some(),
            "externalAccountMACKeys": settings.external_account.map(|[id, key]| json!({id: key})),
        });
        std::fs::write(&config, json!({"pebble": fields}).to_string())?;
        let tls = authority.client_config(None)?;
        let mut pebble = Pebble {
            front: AcmeFront::start(EdgeClient::https(api, Arc::clone(&tls))).await?,
            management: EdgeClient::https(management, tls),
            arguments: vec![
                "PEBBLE_VA_NOSLEEP=1".to_owned(),
                format!(
                    "PEBBLE_WFE_NONCEREJECT={}",
                    settings.rejected_nonces_percent
                ),
                format!(
                    "PEBBLE_AUTHZREUSE={}",
                    settings.reused_authorizations_percent
                ),
                "pebble".to_owned(),
                "-strict".to_owned(),
                format!("-config={}", config.display()),
                format!("-dnsserver={resolver}"),
            ],
            process: None,
            directory,
        };
        pebble.restart().await?;
        Ok(pebble)
    }

    /// Starts the server again. It loses all accounts and orders, and has a new root.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.process = None;
        let (directory, program) = (self.directory.path(), Path::new("env"));
        let mut process = Process::start("pebble", directory, program, &self.arguments)?;
        wait::until("Pebble is ready", START_TIMEOUT, async || {
            process.ensure_alive()?;
            self.front.server.open_tls().await?;
            self.client_config().await
        })
        .await?;
        self.process = Some(process);
        Ok(())
    }

    /// Builds the config of a client that trusts only the server's current root. Resumption is off,
    /// so that each connection sees the gateway's current certificate.
    pub async fn client_config(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let response = self.management.send_line("GET /roots/0").await?;
        ensure!(response.status == 200, "{response:?}");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(response.body.as_bytes())?)?;
        let builder = crate::tls_config::client_builder()?.with_root_certificates(roots);
        let mut config = builder.with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}
