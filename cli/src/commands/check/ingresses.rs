//! Finds the Ingresses that are not served. The controller removes the addresses of a refused one.

use serde_json::Value;
use xds_api::ingress::{CONTROLLER_NAME, class_of};

use super::{CheckId, Finding};
use crate::failure::Outcome;
use crate::kubernetes::Kubernetes;

const API: &str = "/apis/networking.k8s.io/v1";

/// Returns `None` if Maille has no IngressClass. `namespace` limits the check.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    namespace: Option<&str>,
) -> Outcome<Option<Finding>> {
    let classes = kubernetes.list(&format!("{API}/ingressclasses")).await?;
    if !classes
        .iter()
        .any(|it| it["spec"]["controller"] == CONTROLLER_NAME)
    {
        return Ok(None);
    }
    let classes: Vec<&Value> = classes.iter().collect();
    let scope = namespace.map(|name| format!("/namespaces/{name}"));
    let path = format!("{API}{}/ingresses", scope.unwrap_or_default());
    let ingresses = kubernetes.list(&path).await?;
    let unserved = ingresses.iter().filter(|ingress| {
        class_of(ingress, &classes).is_some_and(|found| !found.is_shared)
            && ingress["status"]["loadBalancer"]["ingress"][0].is_null()
    });
    let names = unserved.map(|ingress| {
        let field = |name: &str| ingress["metadata"][name].as_str().unwrap_or_default();
        format!("{}/{}", field("namespace"), field("name"))
    });
    Ok(Some(Finding::from_offenders(
        CheckId::IngressesServed,
        &names.collect::<Vec<_>>(),
        "every Ingress has an address",
        "the Ingress is refused, or its Gateway has no address; `kubectl describe ingress` shows the reason",
    )))
}
