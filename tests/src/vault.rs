//! A real Vault with TLS, whose PKI secrets engine has a company's subordinate CA.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;

use crate::binaries::peer;
use crate::company_ca::CompanyCa;
use crate::process::{self, Process};
use crate::wait;

/// The API path that signs a CA.
pub const SIGNING_PATH: &str = "pki/root/sign-intermediate";
/// The program is large, and starts slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Dropping it stops the server.
#[derive(Debug)]
pub struct Vault {
    _process: Process,
    /// The server's URL.
    pub address: String,
    /// Its directory also has `vault-ca.pem`, the CA of the server's TLS.
    pub ca: CompanyCa,
}

impl Vault {
    /// Starts the server. Fails if it cannot be set up.
    pub async fn start(listen: SocketAddr) -> anyhow::Result<Vault> {
        let ca = CompanyCa::create().await?;
        let arguments = [
            "server".to_owned(),
            "-dev-tls".to_owned(),
            "-dev-no-store-token".to_owned(),
            "-dev-root-token-id=root".to_owned(),
            format!("-dev-listen-address={listen}"),
            format!("-dev-tls-san={}", listen.ip()),
            format!("-dev-tls-cert-dir={}", ca.path("").display()),
        ];
        let program = peer("vault", "vault/bin/vault");
        let vault = Vault {
            _process: Process::start("vault", &ca.path(""), &program, &arguments)?,
            address: format!("https://{listen}"),
            ca,
        };
        let enable = async || vault.run("secrets enable -max-lease-ttl=87600h pki").await;
        wait::until_slow("Vault starts", TIMEOUT, enable).await?;
        let bundle = ["issuer.key", "issuer.pem", "root.pem"].map(|it| vault.ca.read(it));
        let bundle = bundle.into_iter().collect::<anyhow::Result<String>>()?;
        std::fs::write(vault.ca.path("bundle"), bundle)?;
        vault.run("write pki/config/ca pem_bundle=@bundle").await?;
        Ok(vault)
    }

    /// Writes the policy `maille`, which allows only [`SIGNING_PATH`]. Fails if Vault rejects it.
    pub async fn allow_signing(&self) -> anyhow::Result<()> {
        let policy = format!(r#"path "{SIGNING_PATH}" {{ capabilities = ["update"] }}"#);
        std::fs::write(self.ca.path("policy"), policy)?;
        self.run("policy write maille policy").await.map(drop)
    }

    /// Runs `vault` with the root token, in the CA's directory. Fails if the command does.
    pub async fn run(&self, arguments: &str) -> anyhow::Result<String> {
        let prefix = [
            format!("--chdir={}", self.ca.path("").display()),
            format!("VAULT_ADDR={}", self.address),
            "VAULT_CACERT=vault-ca.pem".to_owned(),
            "VAULT_TOKEN=root".to_owned(),
            peer("vault", "vault/bin/vault").display().to_string(),
        ];
        let words = prefix.iter().map(String::as_str);
        let words: Vec<&str> = words.chain(arguments.split_whitespace()).collect();
        let output = process::run(Path::new("env"), &words, TIMEOUT).await?;
        ensure!(output.code == Some(0), "vault {arguments}: {output:?}");
        Ok(output.stdout)
    }
}
