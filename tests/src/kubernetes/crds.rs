//! Definitions of kinds that a cluster does not know by itself.

use anyhow::ensure;

use super::Kubernetes;
use crate::binaries::repository;

/// Whose kinds.
#[derive(Clone, Copy, Debug)]
pub enum Definitions {
    /// Gateway API's, of its standard channel.
    GatewayApi,
    /// The mesh's.
    Own,
}

impl Definitions {
    fn folder(self) -> anyhow::Result<String> {
        let folder = repository(match self {
            Self::GatewayApi => "target/peers/gateway-api",
            Self::Own => "charts/maille-crds/templates",
        });
        ensure!(
            folder.is_dir(),
            "{} is not there; run tests/peers/fetch gateway-api",
            folder.display()
        );
        Ok(folder.to_string_lossy().into_owned())
    }
}

impl Kubernetes {
    /// Has the cluster know these kinds, and waits until it does.
    ///
    /// # Errors
    /// The definitions are not there, or refused.
    pub async fn define(&self, definitions: Definitions) -> anyhow::Result<()> {
        let folder = definitions.folder()?;
        // What is applied by the client is kept in an annotation, and these are too long for one.
        self.kubectl(&["apply", "--server-side", "-f", &folder])
            .await?;
        let wait = ["wait", "--for=condition=Established", "crd", "--all"];
        self.kubectl(&wait).await.map(drop)
    }
}
