//! Checks of pods and their sidecars, through the Kubernetes API.

mod admitted;
mod readiness;
mod node;
mod scrapers;

use std::collections::BTreeMap;

use cli_core::cluster::Cluster;
use cli_core::failure::{Failure, Outcome};
use cli_core::kubernetes::objects::{Container, Namespace, ObjectExt, Pod, find_named};
use cli_core::kubernetes::pod::{can_have_sidecar, containers, enrolment, is_active, is_injected};
use cli_core::kubernetes::{Kubernetes, path};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::control_plane::{configuration, excluded_namespaces};
use super::network::MtlsPort;
use super::{CheckId, Finding, Scope, add_unknown, network, one_line};
use crate::commands::install::GATEWAY_LABEL;
use crate::commands::operate::status::fetch_brief;
use crate::inject::INJECT_KEY;
use crate::util::suggest::closest_match;

/// Linkerd's injection key. It applies with `linkerdCompat`, and Maille's key takes precedence.
const LINKERD_INJECT_KEY: &str = "linkerd.io/inject";
/// Domains of injection labels and annotations. The controllers decide whether Linkerd's apply.
const KEY_DOMAINS: [&str; 2] = ["maille.dev/", "linkerd.io/"];
/// The pod or namespace annotation that overrides the sidecar image.
const IMAGE_ANNOTATION: &str = "config.maille.dev/proxy-image";
/// The text that precedes a controller's message in the API server's admission error.
pub(super) const DENIAL_PREFIX: &str = "denied the request: maille: ";
/// Maximum number of concurrent requests to the API server.
const CONCURRENCY: usize = 8;

/// What `--proxy` checks.
pub(super) struct ProxyCheck<'a> {
    pub(super) kubernetes: &'a Kubernetes,
    /// `None` if no controller can be reached.
    pub(super) cluster: Option<&'a Cluster>,
    pub(super) control_plane: &'a str,
    /// The namespace to check, or `None` for all.
    pub(super) only: Option<&'a str>,
    /// Whether the API server is known to reach the webhooks.
    pub(super) webhooks_work: bool,
}

/// Decides which pods should have a sidecar.
struct InjectionPolicy<'a> {
    /// All but the excluded ones.
    namespaces: &'a [Namespace],
    keys: &'a [&'a str],
    only: Option<&'a str>,
}

impl InjectionPolicy<'_> {
    /// Returns whether a pod should have a sidecar.
    fn should_inject(&self, pod: &Pod) -> bool {
        let Some(namespace) = find_named(self.namespaces, pod.namespace()) else {
            return false;
        };
        let mode = inject_mode(pod, self.keys).or_else(|| inject_mode(namespace, self.keys));
        // Linkerd's `ingress` also requests a sidecar.
        matches!(mode, Some("enabled" | "ingress")) && can_have_sidecar(pod)
    }
}

async fn mtls_port(cluster: Option<&Cluster>) -> Option<MtlsPort> {
    let status = cluster?.call(fetch_brief).await.ok()?;
    Some(MtlsPort::from_status(&status.mtls_port))
}

pub(super) async fn findings(target: &ProxyCheck<'_>) -> Vec<Finding> {
    let (kubernetes, only) = (target.kubernetes, target.only);
    let mut namespaces = kubernetes.list_in::<Namespace>(None).await;
    let existing = namespaces.as_deref().ok();
    let pods = match only
        .zip(existing)
        .and_then(|(only, existing)| namespace_error(only, existing))
    {
        Some(problem) => Err(Finding::failed(CheckId::PodsInjected, problem)),
        None => {
            let pods = kubernetes.list_in::<Pod>(only).await;
            pods.map_err(|failure| Finding::from_failure(CheckId::PodsInjected, &failure))
        }
    };
    let mut pods = match pods {
        Ok(pods) => pods,
        Err(finding) => {
            let mut findings = vec![finding];
            add_unknown(&mut findings, Scope::Proxy, "cannot list the pods");
            return findings;
        }
    };
    pods.retain(|pod| pod.namespace() != target.control_plane && is_active(pod));
    let meshed: Vec<&Pod> = pods.iter().filter(|pod| is_injected(pod)).collect();
    let policies = path("/apis/networking.k8s.io/v1", only, "networkpolicies");
    let policies = kubernetes.list(&policies).await;
    let network = match (policies, mtls_port(target.cluster).await) {
        (Ok(policies), port) => {
            let gap = port.is_none().then_some("no controller responded");
            let found = network::check_meshed(&policies, &meshed, port.unwrap_or(MtlsPort::Mesh));
            found.map(|it| it.unknown_if(gap))
        }
        (Err(failure), _) => [
            CheckId::MeshPortOpen,
            CheckId::PortsRestricted,
            CheckId::ApplicationPorts,
        ]
        .map(|id| Finding::from_failure(id, &failure)),
    };
    let scraped = match target.cluster {
        Some(cluster) => scrapers::finding(kubernetes, cluster, &meshed, only).await,
        None => Ok(Finding::unknown(
            CheckId::ScrapePortsOpen,
            "no controller responded",
        )),
    };
    let mut findings = vec![
        readiness::finding(&meshed, Timestamp::now()),
        Finding::from_result(CheckId::ScrapePortsOpen, scraped),
    ];
    findings.extend(network);
    match (
        &mut namespaces,
        &mut configuration(kubernetes, target.control_plane).await,
    ) {
        (Ok(namespaces), Ok(configuration)) => {
            // A request for a sidecar has no effect there, and may be meant for another mesh.
            let excluded = excluded_namespaces(kubernetes, target.control_plane).await;
            namespaces.retain(|one| !excluded.contains(one.name()));
            pods.retain(|pod| is_injected(pod) || !excluded.contains(pod.namespace()));
            let settings = &configuration["injection"];
            findings.extend(injection(target, settings, namespaces, &pods).await);
            findings.extend(node::findings(kubernetes, settings, namespaces, &pods).await);
        }
        (Err(failure), _) | (_, Err(failure)) => {
            findings.push(Finding::from_failure(CheckId::PodsInjected, failure));
            add_unknown(&mut findings, Scope::Proxy, &one_line(failure));
        }
    }
    findings
}

/// Runs the checks that need the injector's settings and the namespaces.
async fn injection(
    target: &ProxyCheck<'_>,
    settings: &Value,
    namespaces: &[Namespace],
    pods: &[Pod],
) -> [Finding; 4] {
    let (kubernetes, only) = (target.kubernetes, target.only);
    let keys: &[&str] = if settings["linkerdCompat"] == true {
        &[INJECT_KEY, LINKERD_INJECT_KEY]
    } else {
        &[INJECT_KEY]
    };
    let injection = InjectionPolicy {
        namespaces,
        keys,
        only,
    };
    let is_checked = |one: &&Namespace| only.is_none_or(|only| one.name() == only);
    let validated = validate_namespaces(kubernetes, namespaces.iter().filter(is_checked)).await;
    // The API server admits every namespace while it cannot call the webhook.
    let unvalidated = (!target.webhooks_work).then_some("the webhooks may not be reachable");
    let image = settings["defaults"]["proxy-image"].as_str();
    let image = image.or_else(|| settings["proxyImage"].as_str());
    let meshed: Vec<&Pod> = pods.iter().filter(|pod| is_injected(pod)).collect();
    let current = outdated_sidecars(&meshed, namespaces, image.unwrap_or_default());
    let admitted = admitted::finding(kubernetes, &injection).await;
    [
        Finding::from_result(CheckId::NamespacesUnderstood, validated).unknown_if(unvalidated),
        Finding::from_result(CheckId::PodsAdmitted, admitted),
        missing_sidecars(&injection, pods),
        current.unknown_if(image.is_none().then_some("no sidecar image is configured")),
    ]
}

/// Returns an error message if the namespace does not exist. It would otherwise look healthy.
pub(super) fn namespace_error(only: &str, namespaces: &[Namespace]) -> Option<String> {
    let names: Vec<&str> = namespaces.iter().map(Namespace::name).collect();
    if names.contains(&only) {
        return None;
    }
    let hint = closest_match(only, &names).map(|hint| format!("; did you mean `{hint}`?"));
    let hint = hint.unwrap_or_default();
    Some(format!("namespace {only} not found{hint}"))
}

fn names<'a>(pods: impl Iterator<Item = &'a Pod>) -> Vec<String> {
    pods.map(Pod::qualified_name).collect()
}

/// Returns the value of the first of `keys` that the object has as an annotation or label.
fn inject_mode<'a>(object: &'a impl ObjectExt, keys: &[&str]) -> Option<&'a str> {
    keys.iter()
        .find_map(|key| object.annotation(key).or(object.label(key)))
}

/// Finds namespaces whose labels or annotations would get their pods rejected or skipped, by
/// submitting a copy of each to the webhook.
async fn validate_namespaces<'a>(
    kubernetes: &Kubernetes,
    namespaces: impl Iterator<Item = &'a Namespace>,
) -> Outcome<Finding> {
    let probes = namespaces.filter_map(|one| Some((one, probe_namespace(one)?)));
    let probes = stream::iter(probes).map(async |(namespace, probe)| {
        let rejection = kubernetes
            .dry_run_rejection("/api/v1/namespaces", &probe)
            .await?;
        Ok::<_, Failure>(rejection.map(|text| (namespace.name(), text)))
    });
    let rejections: Vec<Option<(&str, String)>> =
        probes.buffered(CONCURRENCY).try_collect().await?;
    let (mut failing, mut gap) = (Vec::new(), None);
    for (name, text) in rejections.iter().flatten() {
        match text.split_once(DENIAL_PREFIX) {
            Some((_, problem)) => failing.push(format!("{name} ({problem})")),
            // Another admission plugin rejected the probe, perhaps before a controller saw it.
            None => gap = Some(text.as_str()),
        }
    }
    Ok(Finding::from_offenders(
        CheckId::NamespacesUnderstood,
        &failing,
        "the injection annotations and labels on namespaces are valid",
        "pods in these namespaces are rejected or get no sidecar; fix this with `kubectl annotate` or `kubectl label`",
    ).unknown_if(gap))
}

/// Builds a namespace with the same injection labels and annotations, if there are any.
fn probe_namespace(namespace: &Namespace) -> Option<Value> {
    let relevant = |entries: &Option<BTreeMap<String, String>>| {
        let mut entries = entries.clone().unwrap_or_default();
        entries.retain(|key, _| KEY_DOMAINS.iter().any(|domain| key.contains(domain)));
        entries
    };
    let annotations = relevant(&namespace.metadata.annotations);
    let labels = relevant(&namespace.metadata.labels);
    let has_entries = !(annotations.is_empty() && labels.is_empty());
    has_entries.then(|| {
        let metadata =
            json!({"generateName": "maille-check-", "annotations": annotations, "labels": labels});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    })
}

/// Finds pods that were created before injection was enabled, or while no injector responded.
fn missing_sidecars(injection: &InjectionPolicy<'_>, pods: &[Pod]) -> Finding {
    let failing = pods.iter().filter(|pod| {
        !is_injected(pod) && enrolment(pod).is_none() && injection.should_inject(pod)
    });
    Finding::from_offenders(
        CheckId::PodsInjected,
        &names(failing),
        "every pod with injection enabled has a sidecar",
        "injection is enabled, but the pod has no sidecar; restart it (`kubectl rollout restart`), and check its events for why the injector skipped it",
    )
}

/// Finds sidecars whose image differs from the one that the injector would add.
fn outdated_sidecars(meshed: &[&Pod], namespaces: &[Namespace], image: &str) -> Finding {
    let is_gateway = |pod: &Pod| pod.label(GATEWAY_LABEL).is_some();
    let is_outdated = |pod: &Pod| {
        let inherited = || find_named(namespaces, pod.namespace())?.annotation(IMAGE_ANNOTATION);
        let chosen = pod.annotation(IMAGE_ANNOTATION).or_else(inherited);
        // A gateway's annotation only postpones its upgrade.
        let expected = chosen.filter(|_| !is_gateway(pod)).unwrap_or(image);
        let mut proxies = containers(pod).filter(|one| one.name == "maille-proxy");
        proxies.any(|one| !has_image(one, expected))
    };
    let failing = meshed
        .iter()
        .filter(|pod| !image.is_empty() && is_outdated(pod));
    let describe = |pod: &&Pod| match pod.annotation(IMAGE_ANNOTATION) {
        Some(pinned) if is_gateway(pod) => {
            format!(
                "{} (its Gateway is pinned to {pinned}; move or remove the pin)",
                pod.qualified_name()
            )
        }
        Some(_) | None => pod.qualified_name(),
    };
    let remedy =
        format!("the sidecar image is not {image}; restart these pods (`kubectl rollout restart`)");
    Finding::from_offenders(
        CheckId::SidecarsCurrent,
        &Vec::from_iter(failing.map(describe)),
        "every sidecar runs the current version",
        &remedy,
    )
    .or_warning()
}

/// Compares a container's image, ignoring a digest that image verification policies append.
fn has_image(container: &Container, expected: &str) -> bool {
    let image = container.image.as_deref().unwrap_or_default();
    let digest = image.strip_prefix(expected);
    digest.is_some_and(|digest| digest.is_empty() || digest.starts_with('@'))
}

#[cfg(test)]
mod tests {
    use cli_core::kubernetes::pod::INJECTED_ANNOTATION;

    use super::*;
    use crate::commands::check::testing::{typed, typed_list};

    fn missing_sidecars(namespaces: &[Value], pods: &[Value], keys: &[&str]) -> Finding {
        let injection = InjectionPolicy {
            namespaces: &typed_list(namespaces),
            keys,
            only: None,
        };
        super::missing_sidecars(&injection, &typed_list(pods))
    }

    fn outdated_sidecars(pod: &Value, namespaces: &[Value], image: &str) -> Finding {
        super::outdated_sidecars(&[&typed(pod)], &typed_list(namespaces), image)
    }

    fn pod(name: &str, annotations: Value) -> Value {
        let metadata = json!({"namespace": "shop", "name": name, "annotations": annotations});
        json!({"metadata": metadata, "spec": {}})
    }

    #[test]
    fn a_pinned_gateway_lags_although_it_has_the_image_of_its_annotation() {
        let mut pinned = pod("edge", json!({IMAGE_ANNOTATION: "proxy:1"}));
        pinned["spec"]["containers"] = json!([{"name": "maille-proxy", "image": "proxy:1"}]);
        assert!(outdated_sidecars(&pinned, &[], "proxy:2").passed());
        pinned["metadata"]["labels"] = json!({GATEWAY_LABEL: "edge"});
        let finding = outdated_sidecars(&pinned, &[], "proxy:2");
        assert!(
            finding.detail.contains("is pinned to proxy:1"),
            "{finding:?}"
        );
    }

    #[test]
    fn unknown_namespace_is_an_error() {
        let namespaces = ["bank", "shop"].map(|name| typed(&json!({"metadata": {"name": name}})));
        assert!(namespace_error("shop", &namespaces).is_none());
        let error = |only: &str| namespace_error(only, &namespaces);
        let hint = "namespace shpo not found; did you mean `shop`?";
        assert_eq!(error("shpo").as_deref(), Some(hint));
        assert_eq!(error("x").as_deref(), Some("namespace x not found"));
    }

    #[test]
    fn pods_that_lack_their_sidecar_are_reported() {
        let check = |namespace: Value, pod: Value, passed: bool| {
            let namespace = json!({"metadata": {"name": "shop", "annotations": namespace}});
            assert_eq!(
                missing_sidecars(&[namespace], std::slice::from_ref(&pod), &[INJECT_KEY]).passed(),
                passed,
                "{pod}"
            );
        };
        let enabled = || json!({INJECT_KEY: "enabled"});
        check(Value::Null, pod("a", Value::Null), true);
        check(enabled(), pod("a", Value::Null), false);
        check(enabled(), pod("a", json!({INJECT_KEY: "disabled"})), true);
        check(Value::Null, pod("a", enabled()), false);
        check(
            enabled(),
            pod("a", json!({INJECTED_ANNOTATION: "native"})),
            true,
        );
        let mut host = pod("a", enabled());
        host["spec"]["hostNetwork"] = json!(true);
        check(enabled(), host, true);
        let mut other = pod("a", enabled());
        other["spec"]["nodeSelector"] = json!({"kubernetes.io/os": "windows"});
        check(enabled(), other, true);
        let mut remote = pod("a", enabled());
        remote["spec"]["schedulerName"] = json!("fargate-scheduler");
        check(enabled(), remote, true);
    }

    #[test]
    fn linkerd_inject_key_is_a_fallback_in_compat_mode() {
        let namespace = json!({"metadata": {"name": "shop", "labels": {INJECT_KEY: "enabled"}}});
        let check = |annotations: Value, keys: &[&str], passed: bool| {
            let pods = [pod("a", annotations)];
            let finding = missing_sidecars(std::slice::from_ref(&namespace), &pods, keys);
            assert_eq!(finding.passed(), passed, "{pods:?}");
        };
        let both = [INJECT_KEY, LINKERD_INJECT_KEY];
        let out = || json!({LINKERD_INJECT_KEY: "disabled"});
        check(out(), &[INJECT_KEY], false);
        check(out(), &both, true);
        check(json!({LINKERD_INJECT_KEY: "ingress"}), &both, false);
        let ours = json!({LINKERD_INJECT_KEY: "disabled", INJECT_KEY: "enabled"});
        check(ours, &both, false);
    }

    #[test]
    fn probe_namespace_copies_only_injection_keys() {
        let check = |labels: Value, expected: Option<Value>| {
            let namespace = json!({"metadata": {"name": "shop", "uid": "1", "labels": labels}});
            let entries =
                probe_namespace(&typed(&namespace)).map(|one| one["metadata"]["labels"].clone());
            assert_eq!(entries, expected);
        };
        check(json!({"kubernetes.io/metadata.name": "shop"}), None);
        let key = json!({INJECT_KEY: "true"});
        check(json!({INJECT_KEY: "true", "team": "a"}), Some(key));
        let linkerd = json!({LINKERD_INJECT_KEY: "yes"});
        check(linkerd.clone(), Some(linkerd));
    }

    #[test]
    fn sidecars_of_another_version_are_a_warning() {
        let mut old = pod("a", Value::Null);
        old["spec"]["initContainers"] = json!([{"name": "maille-proxy", "image": "x:1"}]);
        let finding = outdated_sidecars(&old, &[], "x:2");
        assert!(finding.passed() && finding.is_warning(), "{finding:?}");
        assert!(
            finding
                .detail
                .starts_with("shop/a: the sidecar image is not x:2")
        );
        assert!(!outdated_sidecars(&old, &[], "x:1").is_warning());
        old["spec"]["initContainers"][0]["image"] = json!("x:1@sha256:0a");
        assert!(!outdated_sidecars(&old, &[], "x:1").is_warning());
        assert!(outdated_sidecars(&old, &[], "x:2").is_warning());
    }

    #[test]
    fn overridden_sidecar_image_is_not_outdated() {
        let with = |annotations: Value| {
            let mut pod = pod("a", annotations);
            pod["spec"]["containers"] = json!([{"name": "maille-proxy", "image": "x:1"}]);
            pod
        };
        let shop = |image: &str| json!({"metadata": {"name": "shop", "annotations": {IMAGE_ANNOTATION: image}}});
        let check = |annotations: Value, namespaces: &[Value], is_current: bool| {
            let finding = outdated_sidecars(&with(annotations), namespaces, "x:2");
            assert_eq!(!finding.is_warning(), is_current, "{finding:?}");
        };
        check(json!({IMAGE_ANNOTATION: "x:1"}), &[], true);
        check(Value::Null, &[shop("x:1")], true);
        check(json!({IMAGE_ANNOTATION: "x:3"}), &[shop("x:1")], false);
    }
}
