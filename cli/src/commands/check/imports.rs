//! Finds the imports that have no ServiceImport in Kubernetes, and so no name in the cluster's DNS.

use std::collections::BTreeSet;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{Namespace, ObjectExt};
use cli_core::util::json::ValueExt;
use xds_api::maille::v1 as api;

use super::{CheckId, Finding};

const PUBLISHED: &str = "/apis/multicluster.x-k8s.io/v1alpha1/serviceimports?labelSelector=app.kubernetes.io/managed-by%3Dmaille-controller";

/// Returns `None` if the mesh has no Peering. An import needs no object in a namespace that the
/// cluster lacks.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    only: Option<&str>,
) -> Outcome<Option<Finding>> {
    // Other checks report unreachable controllers.
    if get_all(cluster, "Peering")
        .await
        .unwrap_or_default()
        .is_empty()
    {
        return Ok(None);
    }
    let namespaces = kubernetes.list_in::<Namespace>(None).await?;
    let namespaces: BTreeSet<&str> = namespaces.iter().map(Namespace::name).collect();
    let published = kubernetes.list(PUBLISHED).await?;
    let published: BTreeSet<String> = published.iter().map(ValueExt::qualified_name).collect();
    let imports = get_all(cluster, "ServiceImport").await?.into_iter();
    let imports = imports.filter(|it| namespaces.contains(it.namespace.as_str()));
    let imports = imports.filter(|import| only.is_none_or(|only| import.namespace == only));
    let names = imports.map(|it| format!("{}/{}", it.namespace, it.name));
    Ok(Some(Finding::from_offenders(
        CheckId::ImportsPublished,
        &names
            .filter(|name| !published.contains(name))
            .collect::<Vec<_>>(),
        "every import has a ServiceImport",
        "the cluster's DNS cannot serve the import; install the ServiceImport CRD, or delete another controller's object of that name",
    )))
}

async fn get_all(cluster: &Cluster, kind: &str) -> Outcome<Vec<api::Object>> {
    let request = api::GetRequest {
        kind: kind.to_owned(),
        all_namespaces: true,
        ..Default::default()
    };
    let call = async |mut client: Client| client.get(request.clone()).await;
    Ok(cluster
        .request("cannot read the imports", call)
        .await?
        .objects)
}
