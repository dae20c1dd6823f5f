//! Installs CustomResourceDefinitions.

use anyhow::ensure;

use super::Kubernetes;
use crate::binaries::repository;

/// A set of CRDs.
#[derive(Clone, Copy, Debug)]
pub enum Crds {
    /// Gateway API's standard channel.
    GatewayApi,
    Maille,
}

impl Crds {
    fn directory(self) -> anyhow::Result<String> {
        let directory = repository(match self {
            Self::GatewayApi => "target/peers/gateway-api",
            Self::Maille => "charts/maille-crds/templates",
        });
        ensure!(
            directory.is_dir(),
            "{} does not exist; run tests/peers/fetch gateway-api",
            directory.display()
        );
        Ok(directory.to_string_lossy().into_owned())
    }
}

impl Kubernetes {
    /// Installs CRDs and waits until they are established. Fails if they are missing or rejected.
    pub async fn install_crds(&self, crds: Crds) -> anyhow::Result<()> {
        let directory = crds.directory()?;
        // Client-side apply stores each object in an annotation, and these are too large for one.
        self.kubectl(&["apply", "--server-side", "-f", &directory])
            .await?;
        let wait = ["wait", "--for=condition=Established", "crd", "--all"];
        self.kubectl(&wait).await.map(drop)
    }
}
