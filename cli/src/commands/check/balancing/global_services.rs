//! Checks the global Services of Cilium Cluster Mesh. Proxies select endpoints themselves, so they
//! use those of other clusters only if Cilium publishes them in EndpointSlices.

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{ObjectExt, Service, entry};
use cli_core::kubernetes::{Kubernetes, service};

use super::plugins::cilium_configs;
use super::settings::is_true;
use crate::commands::check::{CheckId, Finding};

/// An annotation, and its older name.
type Annotation = [&'static str; 2];
const GLOBAL: Annotation = ["service.cilium.io/global", "io.cilium/global-service"];
const AFFINITY: Annotation = ["service.cilium.io/affinity", "io.cilium/service-affinity"];
const SYNC_SLICES: &str = "service.cilium.io/global-sync-endpoint-slices";

/// Returns `None` if there is no global Service, or no Cluster Mesh. Covers all namespaces, because
/// clients call Services outside their own.
pub(in crate::commands::check) async fn finding(
    kubernetes: &Kubernetes,
) -> Outcome<Option<Finding>> {
    let mut services = kubernetes.list_in::<Service>(None).await?;
    // The clients of a headless Service select its endpoints, with or without a proxy.
    services
        .retain(|it| is_true(annotation(it, GLOBAL)) && service::cluster_ip(it) != Some("None"));
    if services.is_empty() {
        return Ok(None);
    }
    let configs = cilium_configs(kubernetes).await?;
    let mut settings = configs.iter().map(|config| &config.data);
    // Every member of a Cluster Mesh has an ID.
    let member = settings.find(|it| !matches!(entry(it, "cluster-id"), None | Some("" | "0")));
    Ok(member.map(|it| {
        evaluate(
            &services,
            is_true(entry(it, "clustermesh-enable-endpoint-sync")),
        )
    }))
}

fn annotation(service: &Service, [current, older]: Annotation) -> Option<&str> {
    service.annotation(current).or(service.annotation(older))
}

fn evaluate(services: &[Service], can_sync: bool) -> Finding {
    let report = |is_offender: &dyn Fn(&Service) -> bool, remedy: &str| {
        let offenders: Vec<String> = services
            .iter()
            .filter(|it| is_offender(it))
            .map(Service::qualified_name)
            .collect();
        let good = "Cilium publishes the remote endpoints of every global Service; proxies call these in plaintext";
        Finding::from_offenders(CheckId::GlobalServices, &offenders, good, remedy)
    };
    let synced = report(
        &|it| !can_sync || !is_true(it.annotation(SYNC_SLICES)),
        &format!(
            "meshed clients do not reach this global Service's endpoints in other clusters; set `clustermesh.enableEndpointSliceSynchronization=true` in Cilium's Helm values, and annotate the Service with `{SYNC_SLICES}=true`; the calls are then plaintext (see docs/reference/platforms.md)"
        ),
    );
    if synced.is_failed() {
        return synced;
    }
    report(
        &|it| matches!(&*annotation(it, AFFINITY).unwrap_or_default().to_lowercase(), "local" | "remote"),
        "meshed clients ignore `service.cilium.io/affinity`, and balance over all clusters; to fail over instead, peer the meshes (see docs/guides/multicluster.md)",
    )
    .or_warning()
}
