//! What a Kubernetes cluster must have before Maille comes to it.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::control_plane::is_ready;
use super::finding::some;
use super::{CheckId, Finding, balancing, gateway_api, line, network, pod_admission, pods};
use crate::args::ClusterReach;
use crate::chart::Manifest;
use crate::commands::{install, pod};
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;

/// The first minor version in which a container can be had to wait before it stops (`preStop.sleep`).
const OLDEST: u64 = 30;
/// Where services have their names unless an installation is told otherwise: `clusterDomain` of the chart.
const DOMAIN: &str = "cluster.local";
/// Only OpenShift has it.
const OPENSHIFT: &str = "/apis/security.openshift.io";
/// Certificates are good from five minutes before they are issued; a clock that is this far off is mended before it comes to that.
const SKEW_LIMIT_SECONDS: i64 = 30;
/// What a sidecar injector of another mesh is called.
const OTHERS: [(&str, &str); 4] = [
    ("linkerd", "Linkerd"),
    ("istio", "Istio"),
    ("consul", "Consul"),
    ("kuma", "Kuma"),
];
const PATHS: [&str; 6] = [
    "/apis/storage.k8s.io/v1/storageclasses",
    "/api/v1/namespaces",
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
    install::CONTROLLERS,
    "/api/v1/nodes",
];
/// Positions in `PATHS`.
const NAMESPACES: usize = 1;
const NODES: usize = 5;

/// What a list of objects says about a cluster.
type Judge<'a> = &'a dyn Fn(&[Value]) -> Finding;

/// Runs the checks. `only` limits those about namespaces and pods to one namespace.
pub(super) async fn findings(reach: &ClusterReach, only: Option<&str>) -> Outcome<Vec<Finding>> {
    let kubernetes = Kubernetes::open(reach).await?;
    // If this request fails, all others would too.
    let (version, time) = kubernetes.version().await?;
    let rights = rights(&kubernetes, &reach.control_plane_namespace).await;
    let mut findings = vec![new_enough(&version), Finding::of(CheckId::Rights, rights)];
    let mut lists = join_all(PATHS.iter().map(|path| kubernetes.list(path))).await;
    if let (Some(only), Ok(namespaces)) = (only, &mut lists[NAMESPACES]) {
        if let Some(problem) = pods::absent(only, namespaces) {
            return Err(Failure::new(Exit::NotFound, problem));
        }
        namespaces.retain(|namespace| name(namespace) == only);
    }
    findings.extend(judged(&lists, time));
    findings.push(match &lists[NODES] {
        Ok(nodes) => or_unknown(CheckId::ClusterDomain, domain(&kubernetes, nodes).await),
        Err(failure) => Finding::unknown(CheckId::ClusterDomain, &line(failure)),
    });
    let namespace = match only {
        Some(only) => only.to_owned(),
        None => Kubernetes::namespace(reach).await?,
    };
    let trial = pod_admission::finding(&kubernetes, &namespace).await;
    findings.push(or_unknown(CheckId::SidecarsAllowed, trial));
    let openshift = kubernetes.get(OPENSHIFT).await.transpose();
    let openshift = openshift.map(|found| found.map(|_| on_openshift()));
    findings.extend(openshift.map(|result| or_unknown(CheckId::OpenShift, result)));
    let routes = gateway_api::finding(&kubernetes, &reach.control_plane_namespace).await;
    findings.push(or_unknown(CheckId::GatewayApi, routes));
    let policies = policies(&kubernetes, only).await;
    findings.push(or_unknown(CheckId::NetworkPolicies, policies));
    let balancing = balancing::finding(&kubernetes).await.transpose();
    findings.extend(balancing.map(|result| or_unknown(CheckId::ServicesSeen, result).or_warning()));
    Ok(findings)
}

/// A failed query does not show that the cluster is unfit, so it does not fail the command.
fn or_unknown(id: CheckId, result: Outcome<Finding>) -> Finding {
    result.unwrap_or_else(|failure| Finding::unknown(id, &line(&failure)))
}

/// What the lists at `PATHS` say, one after the other.
fn judged(lists: &[Outcome<Vec<Value>>], time: Option<Timestamp>) -> Vec<Finding> {
    let judges: [&[(CheckId, Judge<'_>)]; PATHS.len()] = [
        &[(CheckId::Storage, &storage)],
        &[(CheckId::PodSecurity, &pod_security)],
        &[(CheckId::OtherMeshes, &other_meshes)],
        &[(CheckId::ClusterClocks, &|leases| {
            clocks(leases, time, Timestamp::now())
        })],
        &[(CheckId::NotInstalled, &not_installed)],
        &[
            (CheckId::NodeVersions, &node_versions),
            (CheckId::Architectures, &architectures),
        ],
    ];
    let mut findings = Vec::new();
    for (judges, list) in judges.into_iter().zip(lists) {
        for &(id, judge) in judges {
            findings.push(match list {
                Ok(list) => judge(list),
                Err(failure) => Finding::unknown(id, &line(failure)),
            });
        }
    }
    findings
}

/// Reads the cluster domain from the configuration of a kubelet.
async fn domain(kubernetes: &Kubernetes, nodes: &[Value]) -> Outcome<Finding> {
    let Some(node) = nodes.iter().find(|node| is_ready(node)) else {
        return Ok(Finding::unknown(CheckId::ClusterDomain, "no node is ready"));
    };
    let settings = format!("/api/v1/nodes/{}/proxy/configz", name(node));
    let settings = kubernetes.get(&settings).await?.unwrap_or_default();
    let domain = settings["kubeletconfig"]["clusterDomain"].as_str();
    Ok(judged_domain(domain.unwrap_or_default()))
}

fn judged_domain(domain: &str) -> Finding {
    let domain = domain.trim_end_matches('.');
    if domain.is_empty() {
        return Finding::unknown(CheckId::ClusterDomain, "the kubelet reports no domain");
    }
    let finding = Finding::new(
        CheckId::ClusterDomain,
        domain == DOMAIN,
        format!("the cluster domain is {domain}"),
        format!(
            "the cluster domain is {domain}, so the controllers' names under {DOMAIN} would not resolve; install with --set clusterDomain={domain}"
        ),
    );
    finding.or_warning()
}

async fn policies(kubernetes: &Kubernetes, only: Option<&str>) -> Outcome<Finding> {
    let policies = pods::path("/apis/networking.k8s.io/v1", only, "networkpolicies");
    let policies = kubernetes.list(&policies).await?;
    let pods = kubernetes
        .list(&pods::path("/api/v1", only, "pods"))
        .await?;
    let pods: Vec<&Value> = pods.iter().filter(|pod| may_get_sidecar(pod)).collect();
    Ok(network::closing(&policies, &pods))
}

/// Whether the injector would look at it, if its namespace was marked.
fn may_get_sidecar(pod: &Value) -> bool {
    let is_own = pod["metadata"]["labels"]["app.kubernetes.io/part-of"] == "maille";
    let is_systems = pod["metadata"]["namespace"] == "kube-system";
    !is_own && !is_systems && pod::can_have_sidecar(pod) && pod::stays(pod)
}

fn new_enough(version: &Value) -> Finding {
    let text = |key: &str| version[key].as_str().unwrap_or_default();
    // Some vendors write `33+`.
    let minor = text("minor").trim_end_matches(|sign: char| !sign.is_ascii_digit());
    let minor = minor.parse::<u64>().unwrap_or_default();
    Finding::new(
        CheckId::KubernetesVersion,
        text("major") != "1" || minor >= OLDEST,
        text("gitVersion").to_owned(),
        format!(
            "{} is too old: Maille needs 1.{OLDEST} or later, for native sidecar containers and preStop sleep hooks",
            text("gitVersion")
        ),
    )
}

/// Nodes may be three minor versions behind the API server, which takes everything for them that it knows itself.
fn node_versions(nodes: &[Value]) -> Finding {
    let is_old = |node: &&Value| {
        let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str();
        let minor = version.and_then(|version| version.strip_prefix("v1.")?.split('.').next());
        minor.is_some_and(|minor| minor.parse::<u64>().is_ok_and(|minor| minor < OLDEST))
    };
    let old: Vec<String> = nodes.iter().filter(is_old).map(name).collect();
    Finding::about(
        CheckId::NodeVersions,
        &old,
        "all nodes run a supported version",
        &format!(
            "older than 1.{OLDEST}: pods with sidecars fail to start on these nodes, or drop requests when they terminate; upgrade the nodes"
        ),
    )
    .or_warning()
    .unless(nodes.is_empty().then_some("the cluster has no nodes"))
}

/// There a pod's rights come from whoever makes it, so a trial by an administrator says nothing of others' pods.
fn on_openshift() -> Finding {
    let detail = "this cluster runs OpenShift, where pods cannot choose their user ID or redirect traffic; install the CNI plugin (see docs/guides/cni.md for the values and security context constraints), then install with --set openshift=true,cni.enabled=true";
    Finding::failed(CheckId::OpenShift, detail.to_owned()).or_warning()
}

/// Whether the user may make everything that an installation consists of.
async fn rights(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let needed: BTreeSet<(String, String, String)> =
        install::planned(namespace)?.iter().map(resource).collect();
    let asked = needed.iter().map(async |(group, resource, namespace)| {
        let attributes = json!({"verb": "create", "group": group, "resource": resource, "namespace": namespace});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let answer = kubernetes.post(path, &review).await?;
        Ok((answer["status"]["allowed"] != true).then(|| resource.clone()))
    });
    let answers: Outcome<Vec<Option<String>>> = join_all(asked).await.into_iter().collect();
    let missing: Vec<String> = answers?.into_iter().flatten().collect();
    Ok(Finding::about(
        CheckId::Rights,
        &missing,
        &format!(
            "you can create all {} resource types that the installation needs",
            needed.len()
        ),
        "you do not have permission to create these resources; ask a cluster administrator to apply the output of `maille install`",
    ))
}

/// Group, resource and namespace of an object, as rights name them.
fn resource(manifest: &Manifest) -> (String, String, String) {
    let (group, resource) = manifest.resource();
    let namespace = &manifest.object["metadata"]["namespace"];
    let namespace = namespace.as_str().unwrap_or_default();
    (group.to_owned(), resource, namespace.to_owned())
}

fn name(object: &Value) -> String {
    object["metadata"]["name"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn storage(classes: &[Value]) -> Finding {
    let is_default = |class: &&Value| {
        class["metadata"]["annotations"]["storageclass.kubernetes.io/is-default-class"] == "true"
    };
    let default = classes.iter().find(is_default).map(name);
    let known = match classes {
        [] => String::new(),
        classes => format!(
            " (available: {})",
            some(&classes.iter().map(name).collect::<Vec<_>>())
        ),
    };
    Finding::new(
        CheckId::Storage,
        default.is_some(),
        format!("volumes use the default storage class {}", default.unwrap_or_default()),
        format!("there is no default storage class; install with --set storage.class=NAME{known}, or, for evaluation only, with --set storage.memory=true"),
    )
    .or_warning()
}

fn pod_security(namespaces: &[Value]) -> Finding {
    let forbids = |namespace: &&Value| {
        let labels = &namespace["metadata"]["labels"];
        let level = &labels["pod-security.kubernetes.io/enforce"];
        let own = labels["app.kubernetes.io/part-of"] == "maille";
        !own && (level == "baseline" || level == "restricted")
    };
    let strict: Vec<String> = namespaces.iter().filter(forbids).map(name).collect();
    Finding::about(
        CheckId::PodSecurity,
        &strict,
        "no namespace's Pod Security level blocks the sidecar's init container",
        "the Pod Security level forbids NET_ADMIN, which the sidecar's init container needs; to mesh pods in these namespaces, install the CNI plugin (`maille install-cni`) or set the level to `privileged`",
    )
    .or_warning()
}

fn other_meshes(webhooks: &[Value]) -> Finding {
    let names = webhooks.iter().map(name);
    let others = names.filter_map(|name| {
        let (_, mesh) = OTHERS.iter().find(|(word, _)| name.contains(word))?;
        Some(format!("{mesh} ({name})"))
    });
    Finding::about(
        CheckId::OtherMeshes,
        &others.collect::<Vec<_>>(),
        "no other mesh injects sidecars",
        "another mesh also injects sidecars; a pod can join only one mesh, so enable injection for only one of them in each namespace",
    )
    .or_warning()
}

/// Compares this machine's clock with the API server's, and the nodes' with that: each renews its lease every ten seconds.
fn clocks(leases: &[Value], server: Option<Timestamp>, here: Timestamp) -> Finding {
    let Some(server) = server else {
        return Finding::unknown(CheckId::ClusterClocks, "the API server reported no time");
    };
    let mut wrong = Vec::new();
    let off = here.as_second() - server.as_second();
    if off.abs() > SKEW_LIMIT_SECONDS {
        wrong.push(format!("this machine ({off} s)"));
    }
    for lease in leases {
        let renewed = lease["spec"]["renewTime"].as_str().unwrap_or_default();
        // One that is long past is of a node that has gone.
        let ahead = renewed
            .parse::<Timestamp>()
            .map_or(0, |time| time.as_second() - server.as_second());
        if ahead > SKEW_LIMIT_SECONDS {
            wrong.push(format!("{} ({ahead} s)", name(lease)));
        }
    }
    Finding::about(
        CheckId::ClusterClocks,
        &wrong,
        "clocks are in sync",
        "the clock differs from the API server's; certificates require synchronized clocks, so enable time synchronization (NTP)",
    )
    .or_warning()
}

fn not_installed(sets: &[Value]) -> Finding {
    let place = |set: &Value| {
        set["metadata"]["namespace"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    Finding::about(
        CheckId::NotInstalled,
        &sets.iter().map(place).collect::<Vec<_>>(),
        "Maille is not installed yet",
        "Maille is already installed; use `maille upgrade | kubectl apply -f -` to change it",
    )
    .or_warning()
}

/// Names several. Whether the images are for all of them is not known here.
fn architectures(nodes: &[Value]) -> Finding {
    let of = |node: &Value| {
        let architecture = node["status"]["nodeInfo"]["architecture"].as_str();
        architecture.map(str::to_owned)
    };
    let known: BTreeSet<String> = nodes.iter().filter_map(of).collect();
    let known = Vec::from_iter(known);
    let several: &[String] = match known.as_slice() {
        [_] => &[],
        known => known,
    };
    Finding::about(
        CheckId::Architectures,
        several,
        "all nodes have the same architecture",
        "the nodes have different architectures, and `make images` builds only for the local one; controllers and pods with sidecars fail on nodes that have no matching image (see docs/guides/install-kubernetes.md)",
    )
    .or_warning()
    .unless(known.is_empty().then_some("no node reports an architecture"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::chart::Chart;

    fn check(finding: &Finding, fine: bool, words: &str) {
        assert_eq!(
            finding.passed() && !finding.is_warning(),
            fine,
            "{finding:?}"
        );
        assert!(finding.detail.contains(words), "{finding:?}");
    }

    #[test]
    fn a_version_is_read_as_vendors_write_it() {
        let version = |minor: &str| json!({"major": "1", "minor": minor, "gitVersion": "v1.x"});
        check(&new_enough(&version("36")), true, "v1.x");
        check(&new_enough(&version("30+")), true, "v1.x");
        check(&new_enough(&version("29")), false, "needs 1.30");
    }

    #[test]
    fn nodes_that_are_behind_the_api_server_are_named() {
        let node = |version: &str| json!({"metadata": {"name": "a"}, "status": {"nodeInfo": {"kubeletVersion": version}}});
        let new = [node("v1.30.4+k3s1"), node("v1.36.3-gke.1200"), node("")];
        check(&node_versions(&new), true, "supported version");
        let old = [node("v1.29.15-eks-1"), node("v1.36.3")];
        check(&node_versions(&old), false, "a: older than 1.30");
    }

    #[test]
    fn another_domain_than_the_charts_is_named_with_its_value() {
        let chart = Chart::control_plane().values("values.yaml").unwrap();
        assert_eq!(chart["clusterDomain"], DOMAIN);
        check(&judged_domain("cluster.local."), true, "cluster.local");
        let other = judged_domain("k8s.example.com");
        check(&other, false, "--set clusterDomain=k8s.example.com");
        assert!(!judged_domain("").passed());
    }

    #[test]
    fn an_installation_needs_rights_by_resource() {
        let planned = install::planned("maille-system").unwrap();
        let needed: BTreeSet<String> = planned
            .iter()
            .map(resource)
            .map(|one| format!("{one:?}"))
            .collect();
        for expected in [
            ("", "namespaces", ""),
            ("", "secrets", "maille-system"),
            ("apps", "statefulsets", "maille-system"),
            (
                "admissionregistration.k8s.io",
                "mutatingwebhookconfigurations",
                "",
            ),
        ] {
            assert!(needed.contains(&format!("{expected:?}")), "{needed:?}");
        }
    }

    #[test]
    fn storage_names_what_there_is() {
        let class = |default: &str| json!({"metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": default}}});
        check(&storage(&[class("true")]), true, "fast");
        check(&storage(&[class("false")]), false, "available: fast");
        check(&storage(&[]), false, "storage.memory=true");
    }

    #[test]
    fn nodes_of_several_architectures_are_told_of() {
        let node = |name: &str| json!({"status": {"nodeInfo": {"architecture": name}}});
        let (one, other) = (node("arm64"), node("amd64"));
        check(&architectures(&[one.clone(), one.clone()]), true, "same");
        check(&architectures(&[one, other]), false, "amd64, arm64: ");
    }

    #[test]
    fn what_would_be_in_the_way_is_a_warning() {
        let named = |name: &str| json!({"metadata": {"name": name, "namespace": "x", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
        check(&pod_security(&[named("shop")]), false, "maille install-cni");
        check(
            &other_meshes(&[named("cert-manager")]),
            true,
            "no other mesh",
        );
        check(
            &other_meshes(&[named("linkerd-proxy-injector-webhook-config")]),
            false,
            "Linkerd (",
        );
        check(&on_openshift(), false, "openshift=true");
        check(
            &not_installed(&[named("maille-controller")]),
            false,
            "x: Maille is already installed",
        );
    }

    #[test]
    fn network_policies_of_pods_that_never_get_sidecars_do_not_matter() {
        let check = |more: Value, expected: bool| {
            let mut pod = json!({"metadata": {"namespace": "shop"}, "spec": {}});
            for (key, value) in more.as_object().unwrap() {
                pod[key] = value.clone();
            }
            assert_eq!(may_get_sidecar(&pod), expected, "{pod}");
        };
        check(json!({}), true);
        check(json!({"spec": {"hostNetwork": true}}), false);
        check(json!({"status": {"phase": "Succeeded"}}), false);
        check(json!({"metadata": {"namespace": "kube-system"}}), false);
        let own = json!({"app.kubernetes.io/part-of": "maille"});
        check(json!({"metadata": {"labels": own}}), false);
    }

    #[test]
    fn a_clock_that_is_ahead_is_named() {
        let time = |second: i64| Timestamp::from_second(1_800_000_000 + second).unwrap();
        let lease = |second: i64| json!({"metadata": {"name": "node-1"}, "spec": {"renewTime": time(second).to_string()}});
        check(
            &clocks(&[lease(-8)], Some(time(0)), time(1)),
            true,
            "in sync",
        );
        check(
            &clocks(&[lease(-9999)], Some(time(0)), time(0)),
            true,
            "in sync",
        );
        check(
            &clocks(&[lease(60)], Some(time(0)), time(0)),
            false,
            "node-1 (60 s)",
        );
        check(
            &clocks(&[], Some(time(0)), time(-90)),
            false,
            "this machine (-90 s)",
        );
    }
}
