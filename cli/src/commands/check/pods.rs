//! Pods and their sidecars, as Kubernetes shows them.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::{Map, Value, json};

use super::control_plane::{configuration, is_ready};
use super::{CheckId, Finding, Scope, add_unknown, admitted, line, network, scrapers};
use crate::cluster::Cluster;
use crate::commands::pod::{can_have_sidecar, is_injected, name, stays};
use crate::commands::suggest::nearest;
use crate::failure::{Failure, Outcome};
use crate::inject::MARK;
use crate::kubernetes::Kubernetes;
use crate::printer::counted;

/// Linkerd's mark, which counts after ours where the injector understands it.
const LINKERDS_MARK: &str = "linkerd.io/inject";
/// What the names of marks and settings have in common. The controllers know whether Linkerd's count.
const DOMAINS: [&str; 2] = ["maille.dev/", "linkerd.io/"];
/// The annotation by which a pod or its namespace chooses its sidecar's image.
const IMAGE: &str = "config.maille.dev/proxy-image";
/// How a controller's word on an object begins in the API server's.
pub(super) const REFUSED: &str = "denied the request: maille: ";
/// Questions to the API server at a time.
const AT_ONCE: usize = 8;

/// What `--proxy` checks.
pub(super) struct Target<'a> {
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
pub(super) struct Injection<'a> {
    namespaces: &'a [Value],
    marks: &'a [&'a str],
    only: Option<&'a str>,
}

impl Injection<'_> {
    /// Returns whether a pod, or a pod template, in `namespace` should have a sidecar.
    pub(super) fn wants(&self, namespace: &Value, pod: &Value) -> bool {
        let mut all = self.namespaces.iter();
        let namespace = all.find(|one| one["metadata"]["name"] == *namespace);
        let mark = marked(pod, self.marks).or_else(|| marked(namespace?, self.marks));
        // Linkerd's `ingress` also requests a sidecar.
        matches!(mark, Some("enabled" | "ingress")) && can_have_sidecar(pod)
    }

    /// Returns the path that lists a resource in the namespaces being checked.
    pub(super) fn path(&self, group: &str, resource: &str) -> String {
        path(group, self.only, resource)
    }
}

/// Returns the path that lists a resource in one namespace, or in all.
pub(super) fn path(group: &str, namespace: Option<&str>, resource: &str) -> String {
    match namespace {
        Some(namespace) => format!("{group}/namespaces/{namespace}/{resource}"),
        None => format!("{group}/{resource}"),
    }
}

pub(super) async fn findings(target: &Target<'_>) -> Vec<Finding> {
    let (kubernetes, only) = (target.kubernetes, target.only);
    let namespaces = kubernetes.list("/api/v1/namespaces").await;
    let known = namespaces.as_deref().ok();
    let pods = match only
        .zip(known)
        .and_then(|(only, known)| absent(only, known))
    {
        Some(problem) => Err(Finding::failed(CheckId::PodsInjected, problem)),
        None => {
            let pods = kubernetes.list(&path("/api/v1", only, "pods")).await;
            pods.map_err(|failure| Finding::of_failure(CheckId::PodsInjected, &failure))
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
    pods.retain(|pod| pod["metadata"]["namespace"] != target.control_plane && stays(pod));
    let meshed: Vec<&Value> = pods.iter().filter(|pod| is_injected(pod)).collect();
    let policies = path("/apis/networking.k8s.io/v1", only, "networkpolicies");
    let policies = kubernetes.list(&policies).await;
    let closed = policies.map(|policies| network::closed(&policies, &meshed));
    let services = path("/api/v1", only, "services");
    let scraped = match target.cluster {
        Some(cluster) => scrapers::finding(kubernetes, cluster, &meshed, &services).await,
        None => Ok(Finding::unknown(
            CheckId::ScrapePortsOpen,
            "no controller responded",
        )),
    };
    let mut findings = vec![
        unready(&meshed),
        Finding::of(CheckId::MeshPortOpen, closed),
        Finding::of(CheckId::ScrapePortsOpen, scraped),
    ];
    match (
        &namespaces,
        &configuration(kubernetes, target.control_plane).await,
    ) {
        (Ok(namespaces), Ok(configuration)) => {
            let settings = &configuration["injection"];
            findings.extend(injection(target, settings, namespaces, &pods).await);
        }
        (Err(failure), _) | (_, Err(failure)) => {
            findings.push(Finding::of_failure(CheckId::PodsInjected, failure));
            add_unknown(&mut findings, Scope::Proxy, &line(failure));
        }
    }
    findings
}

/// Runs the checks that need the injector's settings and the namespaces.
async fn injection(
    target: &Target<'_>,
    settings: &Value,
    namespaces: &[Value],
    pods: &[Value],
) -> [Finding; 4] {
    let (kubernetes, only) = (target.kubernetes, target.only);
    let marks: &[&str] = if settings["linkerdCompat"] == true {
        &[MARK, LINKERDS_MARK]
    } else {
        &[MARK]
    };
    let injection = Injection {
        namespaces,
        marks,
        only,
    };
    let is_checked = |one: &&Value| only.is_none_or(|only| one["metadata"]["name"] == only);
    let understood = understood(kubernetes, namespaces.iter().filter(is_checked)).await;
    // The API server admits every namespace while it cannot call the webhook.
    let unvalidated = (!target.webhooks_work).then_some("the webhooks may not be reachable");
    let image = settings["defaults"]["proxy-image"].as_str();
    let image = image.or_else(|| settings["proxyImage"].as_str());
    let meshed: Vec<&Value> = pods.iter().filter(|pod| is_injected(pod)).collect();
    let current = outdated(&meshed, namespaces, image.unwrap_or_default());
    let admitted = admitted::finding(kubernetes, &injection).await;
    [
        Finding::of(CheckId::NamespacesUnderstood, understood).unless(unvalidated),
        Finding::of(CheckId::PodsAdmitted, admitted),
        missing(&injection, pods),
        current.unless(image.is_none().then_some("no sidecar image is configured")),
    ]
}

/// Returns an error message if the namespace does not exist. It would otherwise look healthy.
pub(super) fn absent(only: &str, namespaces: &[Value]) -> Option<String> {
    let names = namespaces.iter().map(|one| &one["metadata"]["name"]);
    let names: Vec<&str> = names.filter_map(Value::as_str).collect();
    if names.contains(&only) {
        return None;
    }
    let near = nearest(only, &names).map(|near| format!("; did you mean `{near}`?"));
    let near = near.unwrap_or_default();
    Some(format!("namespace {only} not found{near}"))
}

fn names<'a>(pods: impl Iterator<Item = &'a Value>) -> Vec<String> {
    pods.map(name).collect()
}

/// What the first of these marks says that an object has.
fn marked<'a>(object: &'a Value, marks: &[&str]) -> Option<&'a str> {
    let metadata = &object["metadata"];
    marks.iter().find_map(|mark| {
        let said = ["annotations", "labels"].map(|place| metadata[place][mark].as_str());
        said.into_iter().flatten().next()
    })
}

/// Namespaces whose pods would be refused, or left alone, for what is written on them: the controllers are asked about one more that says the same.
async fn understood<'a>(
    kubernetes: &Kubernetes,
    namespaces: impl Iterator<Item = &'a Value>,
) -> Outcome<Finding> {
    let tried = namespaces.filter_map(|one| Some((one, alike(one)?)));
    let tried = stream::iter(tried).map(async |(namespace, alike)| {
        let refusal = kubernetes.refusal("/api/v1/namespaces", &alike).await?;
        let name = namespace["metadata"]["name"].as_str().unwrap_or_default();
        Ok::<_, Failure>(refusal.map(|text| (name, text)))
    });
    let refusals: Vec<Option<(&str, String)>> = tried.buffered(AT_ONCE).try_collect().await?;
    let (mut wrong, mut gap) = (Vec::new(), None);
    for (name, text) in refusals.iter().flatten() {
        match text.split_once(REFUSED) {
            Some((_, problem)) => wrong.push(format!("{name} ({problem})")),
            // Something else rejected the trial, perhaps before a controller saw it.
            None => gap = Some(text.as_str()),
        }
    }
    Ok(Finding::about(
        CheckId::NamespacesUnderstood,
        &wrong,
        "the injection annotations and labels on namespaces are valid",
        "pods in these namespaces are rejected or get no sidecar; fix this with `kubectl annotate` or `kubectl label`",
    ).unless(gap))
}

/// A namespace that says of its pods what this one does; nothing where that is nothing.
fn alike(namespace: &Value) -> Option<Value> {
    let said = |place: &str| -> Map<String, Value> {
        let all = namespace["metadata"][place]
            .as_object()
            .into_iter()
            .flatten();
        let read = all.filter(|(name, _)| DOMAINS.iter().any(|domain| name.contains(domain)));
        read.map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    };
    let (annotations, labels) = (said("annotations"), said("labels"));
    let says = !(annotations.is_empty() && labels.is_empty());
    says.then(|| {
        let metadata =
            json!({"generateName": "maille-check-", "annotations": annotations, "labels": labels});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    })
}

/// Finds pods that were created before injection was enabled, or while no injector responded.
fn missing(injection: &Injection<'_>, pods: &[Value]) -> Finding {
    let wrong = pods
        .iter()
        .filter(|pod| !is_injected(pod) && injection.wants(&pod["metadata"]["namespace"], pod));
    Finding::about(
        CheckId::PodsInjected,
        &names(wrong),
        "every pod with injection enabled has a sidecar",
        "injection is enabled, but the pod has no sidecar; restart it (`kubectl rollout restart`), and check its events for why the injector skipped it",
    )
}

fn unready(meshed: &[&Value]) -> Finding {
    let lists = ["initContainerStatuses", "containerStatuses"];
    let is_proxy_ready = |pod: &Value| {
        let statuses = lists
            .iter()
            .filter_map(|list| pod["status"][list].as_array());
        let mut statuses = statuses.flatten();
        statuses.any(|one| one["name"] == "maille-proxy" && one["ready"] == true)
    };
    let wrong = meshed
        .iter()
        .filter(|pod| !is_ready(pod) && !is_proxy_ready(pod));
    Finding::about(
        CheckId::SidecarsReady,
        &names(wrong.copied()),
        &format!("{} with sidecars", counted(meshed.len(), "pod", "pods")),
        "the sidecar is not ready; `kubectl logs POD -c maille-proxy` shows what it is waiting for",
    )
}

/// Sidecars of another version than the injector would add now.
fn outdated(meshed: &[&Value], namespaces: &[Value], image: &str) -> Finding {
    let lists = ["initContainers", "containers"];
    let chosen = |object: &Value| {
        let image = object["metadata"]["annotations"][IMAGE].as_str();
        image.map(str::to_owned)
    };
    let wanted = |pod: &Value| {
        let own = &pod["metadata"]["namespace"];
        let namespace = namespaces
            .iter()
            .find(|one| one["metadata"]["name"] == *own);
        let chosen = chosen(pod).or_else(|| chosen(namespace?));
        chosen.unwrap_or_else(|| image.to_owned())
    };
    let is_other = |pod: &Value| {
        let containers = lists.iter().filter_map(|list| pod["spec"][list].as_array());
        let mut proxies = containers
            .flatten()
            .filter(|one| one["name"] == "maille-proxy");
        let wanted = wanted(pod);
        proxies.any(|one| !has_image(one, &wanted))
    };
    let wrong = meshed
        .iter()
        .filter(|pod| !image.is_empty() && is_other(pod));
    let remedy =
        format!("the sidecar image is not {image}; restart these pods (`kubectl rollout restart`)");
    Finding::about(
        CheckId::SidecarsCurrent,
        &names(wrong.copied()),
        "every sidecar runs the current version",
        &remedy,
    )
    .or_warning()
}

/// Whether a container's image is this one. Policies that verify images write its digest behind the tag.
fn has_image(container: &Value, wanted: &str) -> bool {
    let image = container["image"].as_str().unwrap_or_default();
    let digest = image.strip_prefix(wanted);
    digest.is_some_and(|digest| digest.is_empty() || digest.starts_with('@'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::pod::INJECTED;

    fn missing(namespaces: &[Value], pods: &[Value], marks: &[&str]) -> Finding {
        let injection = Injection {
            namespaces,
            marks,
            only: None,
        };
        super::missing(&injection, pods)
    }

    fn pod(name: &str, annotations: Value) -> Value {
        let metadata = json!({"namespace": "shop", "name": name, "annotations": annotations});
        json!({"metadata": metadata, "spec": {}})
    }

    #[test]
    fn a_namespace_that_there_is_not_is_not_healthy() {
        let namespaces = ["bank", "shop"].map(|name| json!({"metadata": {"name": name}}));
        assert!(absent("shop", &namespaces).is_none());
        let told = |only: &str| absent(only, &namespaces);
        let near = "namespace shpo not found; did you mean `shop`?";
        assert_eq!(told("shpo").as_deref(), Some(near));
        assert_eq!(told("x").as_deref(), Some("namespace x not found"));
    }

    #[test]
    fn pods_without_the_sidecar_that_they_are_to_have_are_named() {
        let check = |namespace: Value, pod: Value, passed: bool| {
            let namespace = json!({"metadata": {"name": "shop", "annotations": namespace}});
            assert_eq!(
                missing(&[namespace], std::slice::from_ref(&pod), &[MARK]).passed(),
                passed,
                "{pod}"
            );
        };
        let enabled = || json!({MARK: "enabled"});
        check(Value::Null, pod("a", Value::Null), true);
        check(enabled(), pod("a", Value::Null), false);
        check(enabled(), pod("a", json!({MARK: "disabled"})), true);
        check(Value::Null, pod("a", enabled()), false);
        check(enabled(), pod("a", json!({INJECTED: "native"})), true);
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
    fn linkerds_mark_counts_after_ours_where_it_is_understood() {
        let namespace = json!({"metadata": {"name": "shop", "labels": {MARK: "enabled"}}});
        let check = |annotations: Value, marks: &[&str], passed: bool| {
            let pods = [pod("a", annotations)];
            let finding = missing(std::slice::from_ref(&namespace), &pods, marks);
            assert_eq!(finding.passed(), passed, "{pods:?}");
        };
        let both = [MARK, LINKERDS_MARK];
        let out = || json!({LINKERDS_MARK: "disabled"});
        check(out(), &[MARK], false);
        check(out(), &both, true);
        check(json!({LINKERDS_MARK: "ingress"}), &both, false);
        let ours = json!({LINKERDS_MARK: "disabled", MARK: "enabled"});
        check(ours, &both, false);
    }

    #[test]
    fn what_a_namespace_says_of_its_pods_is_tried_on_another() {
        let check = |labels: Value, expected: Option<Value>| {
            let namespace = json!({"metadata": {"name": "shop", "uid": "1", "labels": labels}});
            let said = alike(&namespace).map(|one| one["metadata"]["labels"].clone());
            assert_eq!(said, expected);
        };
        check(json!({"kubernetes.io/metadata.name": "shop"}), None);
        let mark = json!({MARK: "true"});
        check(json!({MARK: "true", "team": "a"}), Some(mark));
        let linkerds = json!({LINKERDS_MARK: "yes"});
        check(linkerds.clone(), Some(linkerds));
    }

    #[test]
    fn sidecars_of_another_version_are_a_warning() {
        let mut old = pod("a", Value::Null);
        old["spec"]["initContainers"] = json!([{"name": "maille-proxy", "image": "x:1"}]);
        let finding = outdated(&[&old], &[], "x:2");
        assert!(finding.passed() && finding.is_warning(), "{finding:?}");
        assert!(
            finding
                .detail
                .starts_with("shop/a: the sidecar image is not x:2")
        );
        assert!(!outdated(&[&old], &[], "x:1").is_warning());
        old["spec"]["initContainers"][0]["image"] = json!("x:1@sha256:0a");
        assert!(!outdated(&[&old], &[], "x:1").is_warning());
        assert!(outdated(&[&old], &[], "x:2").is_warning());
    }

    #[test]
    fn a_sidecar_that_somebody_has_chosen_is_not_old() {
        let with = |annotations: Value| {
            let mut pod = pod("a", annotations);
            pod["spec"]["containers"] = json!([{"name": "maille-proxy", "image": "x:1"}]);
            pod
        };
        let shop =
            |image: &str| json!({"metadata": {"name": "shop", "annotations": {IMAGE: image}}});
        let check = |annotations: Value, namespaces: &[Value], fine: bool| {
            let finding = outdated(&[&with(annotations)], namespaces, "x:2");
            assert_eq!(!finding.is_warning(), fine, "{finding:?}");
        };
        check(json!({IMAGE: "x:1"}), &[], true);
        check(Value::Null, &[shop("x:1")], true);
        check(json!({IMAGE: "x:3"}), &[shop("x:1")], false);
    }

    #[test]
    fn a_sidecar_may_be_ready_before_its_application() {
        let with = |ready: bool| {
            let mut pod = pod("a", Value::Null);
            pod["status"]["initContainerStatuses"] =
                json!([{"name": "maille-proxy", "ready": ready}]);
            pod
        };
        assert!(unready(&[&with(true)]).passed());
        assert!(!unready(&[&with(false)]).passed());
    }
}
