//! The administrator whom Kubernetes keeps is made anew before its certificate ends.

use std::path::Path;

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;
use tracing::info;

use super::{KeepError, MANAGER};
use crate::identity::now;
use crate::k8s::secrets::{ADMIN, administrator};
use crate::peer_ca::{InitError, Secrets};
use crate::pki::{self, CertificateError, Term};

const CERTIFICATE: &str = "client.crt";
/// Admin ports, one a line, as whoever made the Secret was told them.
const ENDPOINTS: &str = "endpoints";

/// `secrets` is the controller's own copy of the cluster's. Where there is no administrator, somebody wants none: the next controller that starts makes one.
pub(super) async fn keep(client: Client, secrets: &Path) -> Result<(), KeepError> {
    let kept: Api<Secret> = Api::default_namespaced(client);
    let Some(found) = kept.get_opt(ADMIN).await? else {
        return Ok(());
    };
    let data = found.data.unwrap_or_default();
    let text = |name: &str| data.get(name).map_or(&[][..], |bytes| &bytes.0);
    if term(text(CERTIFICATE)).is_ok_and(|term| !term.is_late(now())) {
        return Ok(());
    }
    let endpoints = String::from_utf8_lossy(text(ENDPOINTS));
    let endpoints: Vec<String> = endpoints.lines().map(str::to_owned).collect();
    let made = administrator(
        &Secrets::load(secrets).map_err(InitError::from)?,
        &endpoints,
    )?;
    // Only over what was read: another leader may have been here.
    let version = found.metadata.resource_version;
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}, "data": made}));
    let parameters = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    kept.patch(ADMIN, &parameters, &patch).await?;
    info!(secret = ADMIN, "renewed the administrator certificate");
    Ok(())
}

fn term(pem: &[u8]) -> Result<Term, CertificateError> {
    let chain = pki::parse_pem(pem)?;
    Ok(pki::parse(&chain[0])?.term)
}
