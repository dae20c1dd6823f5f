//! Finds the Ingresses that are not served. A refused one keeps its address, so its event counts
//! too.

use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use controller_ingress::{CONTROLLER_NAME, class_of};
use serde_json::Value;

use super::refusals::last_events;
use super::{CheckId, Finding};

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
    let scope = scope.unwrap_or_default();
    let ingresses = kubernetes.list(&format!("{API}{scope}/ingresses")).await?;
    let events = last_events(kubernetes, &scope).await?;
    let unserved = ingresses.iter().filter(|ingress| {
        let event = events.get(ingress["metadata"]["uid"].text());
        class_of(ingress, &classes).is_some_and(|found| !found.is_shared)
            && (ingress["status"]["loadBalancer"]["ingress"][0].is_null()
                || event.is_some_and(|it| it.reason.as_deref() == Some("Refused")))
    });
    let names = unserved.map(Value::qualified_name);
    Ok(Some(Finding::from_offenders(
        CheckId::IngressesServed,
        &names.collect::<Vec<_>>(),
        "every Ingress has an address",
        "the Ingress is refused, or its Gateway has no address; `kubectl describe ingress` shows the reason",
    )))
}
