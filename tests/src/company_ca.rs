//! A company's PKI, made with `openssl`: a root CA with an RSA key, and a subordinate CA below it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use tempfile::TempDir;

use crate::process;

/// The extensions of a CA that can be the mesh's root.
pub const SUBORDINATE: &str =
    "basicConstraints=critical,CA:TRUE,pathlen:1\nkeyUsage=critical,keyCertSign,cRLSign\n";
/// An RSA key takes up to a few seconds.
const OPENSSL_TIMEOUT: Duration = Duration::from_secs(60);

/// The files `root.pem`, `issuer.pem` and `issuer.key`. Dropping it removes them.
#[derive(Debug)]
pub struct CompanyCa {
    directory: TempDir,
}

impl CompanyCa {
    /// Creates both CAs. Fails if `openssl` does.
    pub async fn create() -> anyhow::Result<CompanyCa> {
        let directory = tempfile::Builder::new().prefix("maille-ca-").tempdir()?;
        let ca = CompanyCa { directory };
        let new = "req -x509 -nodes -days 3650 -addext keyUsage=critical,keyCertSign";
        let root = "-newkey rsa:2048 -subj /O=Company/CN=Root -keyout @root.key -out @root.pem";
        ca.openssl(&format!("{new} {root}")).await?;
        let issuer = "-newkey ec -pkeyopt ec_paramgen_curve:P-384 -subj /O=Company/CN=Issuer \
                      -CA @root.pem -CAkey @root.key -keyout @issuer.key -out @issuer.pem";
        ca.openssl(&format!("{new} {issuer}")).await?;
        Ok(ca)
    }

    /// Returns the path of a file in the CA's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the content of a file in the CA's directory. Fails if there is none.
    pub fn read(&self, name: &str) -> anyhow::Result<String> {
        Ok(std::fs::read_to_string(self.path(name))?)
    }

    /// Signs a request in PEM, and returns a file with the certificate and its whole chain. Fails if
    /// `openssl` does.
    pub async fn sign(
        &self,
        request: &str,
        days: i32,
        extensions: &str,
    ) -> anyhow::Result<PathBuf> {
        std::fs::write(self.path("request.pem"), request)?;
        std::fs::write(self.path("extensions"), extensions)?;
        let sign = "x509 -req -in @request.pem -CA @issuer.pem -CAkey @issuer.key";
        let signed = format!("{sign} -days {days} -extfile @extensions");
        let signed = self.openssl(&signed).await?;
        let chain = signed + &self.read("issuer.pem")? + &self.read("root.pem")?;
        std::fs::write(self.path("chain.pem"), chain)?;
        Ok(self.path("chain.pem"))
    }

    /// Fails unless `openssl verify` accepts a leaf and its chain, in PEM, under only the root.
    pub async fn verify(&self, chain: &str) -> anyhow::Result<()> {
        std::fs::write(self.path("leaf.pem"), chain)?;
        let verify = "verify -no-CApath -no-CAstore -CAfile @root.pem -purpose sslclient";
        let verify = format!("{verify} -untrusted @leaf.pem @leaf.pem");
        self.openssl(&verify).await.map(drop)
    }

    /// Runs `openssl`, and returns its output. `@name` is a file in the CA's directory. Fails if
    /// the command does.
    pub async fn openssl(&self, arguments: &str) -> anyhow::Result<String> {
        let expand = |word: &str| {
            word.strip_prefix('@')
                .map_or(word.into(), |it| self.path(it))
        };
        let words: Vec<PathBuf> = arguments.split_whitespace().map(expand).collect();
        let output = process::run(Path::new("openssl"), &words, OPENSSL_TIMEOUT).await?;
        ensure!(output.code == Some(0), "openssl {arguments}: {output:?}");
        Ok(output.stdout)
    }
}
