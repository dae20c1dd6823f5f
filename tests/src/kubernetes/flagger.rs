//! Flagger, as a component of the cluster. It runs as the administrator.

use super::control::to_flags;
use super::{Crds, Kubernetes, PROMETHEUS};
use crate::binaries::peer;

/// The name of the component, for [`Kubernetes::process`].
pub const FLAGGER: &str = "flagger";

impl Kubernetes {
    /// Installs Flagger's CRDs and starts it. Fails if the CRDs are rejected or the program cannot
    /// run.
    pub async fn start_flagger(&mut self) -> anyhow::Result<()> {
        self.install_crds(Crds::Flagger).await?;
        let flags = to_flags(&[
            ("kubeconfig", &self.kubeconfig().to_string_lossy()),
            ("metrics-server", &format!("http://{PROMETHEUS}")),
            // With the default, Flagger takes ten seconds to notice a new Canary.
            ("control-loop-interval", "1s"),
            ("log-level", "info"),
        ]);
        self.spawn_component(FLAGGER, &peer(FLAGGER, "flagger/flagger"), &flags)
    }
}
