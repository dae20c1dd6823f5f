//! Finds the Ingresses, routes and policies whose restrictions may miss requests, according to the
//! events and the conditions that the controller has written.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::Event;
use cli_core::util::json::ValueExt;
use controller_ingress::{CONTROLLER_NAME, PROTECTION_GAP, class_of};
use serde_json::Value;

use super::{CheckId, Finding, POLL_INTERVAL, poll_until};
use crate::commands::operate::status;

const NETWORKING: &str = "/apis/networking.k8s.io/v1";
const GATEWAY_API: &str = "/apis/gateway.networking.k8s.io/v1";
/// The reporter of the events about detached policies.
const POLICY_REPORTER: &str = "maille.dev/policies";

/// `namespace` limits the checks. That of Ingresses is omitted if Maille has no IngressClass.
pub(super) async fn findings(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    namespace: Option<&str>,
    settle_timeout: Duration,
) -> Vec<Finding> {
    let scope = namespace.map(|name| format!("/namespaces/{name}"));
    let scope = scope.unwrap_or_default();
    let ingresses = ingresses(kubernetes, &scope).await.transpose();
    let ingresses = ingresses.map(|it| Finding::from_result(CheckId::IngressesProtected, it));
    let routes = Finding::from_result(CheckId::RoutesParsed, routes(kubernetes, &scope).await);
    let detached = detached_policies(kubernetes, &scope).await;
    let detached = Finding::from_result(CheckId::PoliciesAttached, detached).or_warning();
    // A new leader may still be listing.
    let watched = poll_until(
        settle_timeout,
        POLL_INTERVAL,
        async || watched(cluster).await,
        Finding::passed,
    )
    .await;
    ingresses
        .into_iter()
        .chain([routes, detached, watched])
        .collect()
}

/// Asks every controller, because only the leader watches Kubernetes.
async fn watched(cluster: &Cluster) -> Finding {
    let health = cluster.call_each(async |client| status::health(client, Duration::ZERO).await);
    let health = health.await.into_iter().flatten();
    let unwatched = health.flat_map(|it| it.into_inner().unwatched_resources);
    Finding::from_offenders(
        CheckId::PoliciesWatched,
        &unwatched.collect::<Vec<_>>(),
        "the leader watches all policies and their targets",
        "the leader cannot watch these, so their changes do not take effect, and new meshed pods, changed Services and the deletion of any policy wait; its log has the error. If a permission is missing, apply the installation again",
    )
}

/// Lists the controller's recent events about policies. A loss may be intended, so this only warns.
async fn detached_policies(kubernetes: &Kubernetes, scope: &str) -> Outcome<Finding> {
    let events = events(kubernetes, scope, POLICY_REPORTER).await?;
    let mut losses = BTreeMap::<_, Vec<&str>>::new();
    for event in &events {
        let object = &event.involved_object;
        let policy = [&object.kind, &object.namespace, &object.name];
        match event.reason.as_deref() {
            Some("PolicyDetached") => losses.entry(policy).or_default().push(message(event)),
            Some("PolicyRestored") => drop(losses.remove(&policy)),
            _ => {}
        }
    }
    let warnings = BTreeSet::from_iter(losses.into_values().flatten().map(str::to_owned));
    Ok(Finding::from_offenders(
        CheckId::PoliciesAttached,
        &Vec::from_iter(warnings),
        "no recent change has taken traffic from a policy",
        "if that is intended, or is still listed after you have undone it, run `kubectl delete events --all-namespaces --field-selector reason=PolicyDetached`",
    ))
}

/// Lists the events of one reporter, oldest first.
async fn events(kubernetes: &Kubernetes, scope: &str, reporter: &str) -> Outcome<Vec<Event>> {
    let path = format!("/api/v1{scope}/events?fieldSelector=reportingComponent={reporter}");
    let mut events = kubernetes.list_as::<Event>(&path).await?;
    events.sort_by(|one, other| one.event_time.cmp(&other.event_time));
    Ok(events)
}

fn message(event: &Event) -> &str {
    event.message.as_deref().unwrap_or_default()
}

async fn ingresses(kubernetes: &Kubernetes, scope: &str) -> Outcome<Option<Finding>> {
    let classes = kubernetes
        .list(&format!("{NETWORKING}/ingressclasses"))
        .await?;
    let classes: Vec<&Value> = classes.iter().collect();
    if classes
        .iter()
        .all(|it| it["spec"]["controller"] != CONTROLLER_NAME)
    {
        return Ok(None);
    }
    let ingresses = kubernetes
        .list(&format!("{NETWORKING}{scope}/ingresses"))
        .await?;
    let events = last_events(kubernetes, scope).await?;
    let (mut offenders, mut doubt) = (Vec::new(), None);
    for ingress in ingresses
        .iter()
        .filter(|it| class_of(it, &classes).is_some())
    {
        let name = ingress.qualified_name();
        let event = events.get(ingress["metadata"]["uid"].text());
        match event.map(message) {
            Some(note) => offenders.extend(gap_in(note).map(|gap| format!("{name} ({gap})"))),
            // The event of a served Ingress is not repeated.
            None if ingress["status"]["loadBalancer"]["ingress"][0].is_null() => {
                doubt = Some(format!(
                    "Ingress {name} has neither an address nor an event"
                ));
            }
            None => {}
        }
    }
    let finding = Finding::from_offenders(
        CheckId::IngressesProtected,
        &offenders,
        "no Ingress has a protection gap",
        "requests may get past its restrictions; `kubectl describe ingress` has the details",
    );
    Ok(Some(finding.unknown_if(doubt.as_deref())))
}

/// Returns the last event of each Ingress, by its UID. The controller repeats a warning before
/// Kubernetes deletes it, so that event is current.
pub(super) async fn last_events(
    kubernetes: &Kubernetes,
    scope: &str,
) -> Outcome<BTreeMap<String, Event>> {
    let events = events(kubernetes, scope, CONTROLLER_NAME)
        .await?
        .into_iter();
    let by_uid = events.map(|it| (it.involved_object.uid.clone().unwrap_or_default(), it));
    Ok(by_uid.collect())
}

/// Returns the protection gap in the text of an event, where it follows the summary.
fn gap_in(note: &str) -> Option<&str> {
    let first = note.split(". ").nth(1)?;
    first.strip_prefix(PROTECTION_GAP)?.strip_prefix(": ")
}

async fn routes(kubernetes: &Kubernetes, scope: &str) -> Outcome<Finding> {
    let mut offenders = Vec::new();
    for (kind, plural) in [("HTTPRoute", "httproutes"), ("GRPCRoute", "grpcroutes")] {
        let routes = kubernetes
            .list(&format!("{GATEWAY_API}{scope}/{plural}"))
            .await?;
        let ignored = routes.iter().filter(|it| is_ignored(it));
        offenders.extend(ignored.map(|route| format!("{kind} {}", route.qualified_name())));
    }
    Ok(Finding::from_offenders(
        CheckId::RoutesParsed,
        &offenders,
        "the controllers can parse every route",
        "the route is invalid, so its last valid version or another route serves its requests; \
         `kubectl describe` shows the reason",
    ))
}

/// Returns whether the controller could not parse a route. It then evaluates no references, unlike
/// for a route whose rules are all unsupported and block their requests.
fn is_ignored(route: &Value) -> bool {
    let parents = route["status"]["parents"].items();
    let mut ours = parents.filter(|it| it["controllerName"].text().starts_with("maille.dev/"));
    ours.any(|parent| {
        let find = |kind: &str| parent["conditions"].items().find(|it| it["type"] == kind);
        find("Accepted").is_some_and(|it| it["reason"] == "UnsupportedValue")
            && find("ResolvedRefs").is_none()
    })
}
