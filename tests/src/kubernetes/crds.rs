//! Definitions of kinds that a cluster does not know by itself.

use anyhow::ensure;

use super::Kubernetes;
use crate::binaries::repository;

/// Whose kinds.
#[derive(Clone, Copy, Debug)]
pub enum Crds {
    /// Gateway API's, of its standard channel.
    GatewayApi,
    /// The mesh's.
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
            "{} is not there; run tests/peers/fetch gateway-api",
            directory.display()
        );
        Ok(directory.to_string_lossy().into_owned())
    }
}

impl Kubernetes {
    /// Has the cluster know these kinds, and waits until it does.
    ///
    /// # Errors
    /// The definitions are not there, or refused.
    pub async fn install_crds(&self, crds: Crds) -> anyhow::Result<()> {
        let directory = crds.directory()?;
        // What is applied by the client is kept in an annotation, and these are too long for one.
        self.kubectl(&["apply", "--server-side", "-f", &directory])
            .await?;
        let wait = ["wait", "--for=condition=Established", "crd", "--all"];
        self.kubectl(&wait).await.map(drop)
    }
}
