//! cert-manager's controllers, as a component of the cluster. They run as the administrator and
//! without cert-manager's admission webhook, so only the CRDs' schemas validate objects.

use anyhow::Context;
use serde_json::json;

use super::control::to_flags;
use super::{Crds, Kubernetes};
use crate::binaries::peer;

/// The name of the component, for [`Kubernetes::process`] and [`Kubernetes::kill_component`].
pub const CERT_MANAGER: &str = "cert-manager";
/// The namespace in which cert-manager finds the Secrets of ClusterIssuers.
const NAMESPACE: &str = "cert-manager";

impl Kubernetes {
    /// Installs cert-manager's CRDs and starts its controllers, initially or after
    /// [`Kubernetes::kill_component`]. They approve every CertificateRequest, and watch Gateways if
    /// that CRD is already installed. Fails if the CRDs are rejected or the program cannot run.
    pub async fn start_cert_manager(&mut self) -> anyhow::Result<()> {
        self.install_crds(Crds::CertManager).await?;
        let crds = self.kubectl(&["get", "crds", "-o", "name"]).await?;
        let has_gateways = crds.contains("/gateways.gateway.networking.k8s.io");
        let flags = to_flags(&[
            ("kubeconfig", &self.kubeconfig().to_string_lossy()),
            ("cluster-resource-namespace", NAMESPACE),
            ("enable-gateway-api", &has_gateways.to_string()),
        ]);
        let program = peer(CERT_MANAGER, "cert-manager/cert-manager");
        self.spawn_component(CERT_MANAGER, &program, &flags)
    }

    /// Creates or updates a CA ClusterIssuer, and waits until it is ready. `certificate` is PEM,
    /// and may be followed by its chain. Fails if cert-manager rejects the certificate or the key.
    pub async fn create_ca_issuer(
        &self,
        name: &str,
        certificate: &str,
        key: &str,
    ) -> anyhow::Result<()> {
        let items = json!([
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}},
            {
                "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
                "metadata": {"name": name, "namespace": NAMESPACE},
                "stringData": {"tls.crt": certificate, "tls.key": key},
            },
            {
                "apiVersion": "cert-manager.io/v1", "kind": "ClusterIssuer",
                "metadata": {"name": name}, "spec": {"ca": {"secretName": name}},
            },
        ]);
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        self.apply(&list.to_string()).await?;
        let issuer = format!("clusterissuer/{name}");
        let wait = ["wait", "--for=condition=Ready", &issuer, "--timeout=60s"];
        let cert_manager = self.process(CERT_MANAGER)?;
        let ready = self.kubectl(&wait).await;
        ready.map(drop).with_context(|| cert_manager.tail())
    }
}
