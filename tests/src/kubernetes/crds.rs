//! Installs CustomResourceDefinitions.

use std::path::PathBuf;

use super::Kubernetes;
use crate::binaries::{peer, repository};

/// A set of CRDs.
#[derive(Clone, Copy, Debug)]
pub enum Crds {
    /// Gateway API's standard channel.
    GatewayApi,
    Maille,
    CertManager,
    Flagger,
}

impl Crds {
    fn directory(self) -> PathBuf {
        match self {
            Self::GatewayApi => peer("gateway-api", "gateway-api"),
            Self::Maille => repository("charts/maille-crds/templates"),
            Self::CertManager => peer("cert-manager", "cert-manager/crds"),
            Self::Flagger => peer("flagger", "flagger/crds"),
        }
    }
}

impl Kubernetes {
    /// Installs CRDs and waits until they are established. Fails if they are rejected.
    pub async fn install_crds(&self, crds: Crds) -> anyhow::Result<()> {
        let directory = crds.directory().to_string_lossy().into_owned();
        // Client-side apply stores each object in an annotation, and these are too large for one.
        self.kubectl(&["apply", "--server-side", "-f", &directory])
            .await?;
        let wait = ["wait", "--for=condition=Established", "crd", "--all"];
        self.kubectl(&wait).await.map(drop)
    }
}
