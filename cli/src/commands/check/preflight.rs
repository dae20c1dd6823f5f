//! `maille check --pre`: preflight checks of a Kubernetes cluster before the installation.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::control_plane::is_ready;
use super::finding::list_names;
use super::{CheckId, Finding, balancing, gateway_api, network, one_line, pod_admission, pods};
use crate::args::KubernetesArgs;
use crate::chart::Manifest;
use crate::commands::{install, pod};
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;

/// The first minor version that supports `preStop.sleep`.
const MIN_MINOR: u64 = 30;
/// The chart's default `clusterDomain`.
const DEFAULT_DOMAIN: &str = "cluster.local";
/// An API group that only OpenShift has.
const OPENSHIFT: &str = "/apis/security.openshift.io";
/// Certificates are backdated by five minutes. This warns well before skew makes them invalid.
const MAX_SKEW_SECONDS: i64 = 30;
/// Substrings of the injector webhook names of other meshes.
const OTHER_MESHES: [(&str, &str); 4] = [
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
    install::CONTROLLER_SETS,
    "/api/v1/nodes",
];
/// Positions in `PATHS`.
const NAMESPACES: usize = 1;
const NODES: usize = 5;

/// A check of a list of objects.
type Evaluator<'a> = &'a dyn Fn(&[Value]) -> Finding;

/// Runs the checks. `only` limits those about namespaces and pods to one namespace.
pub(super) async fn findings(
    options: &KubernetesArgs,
    only: Option<&str>,
) -> Outcome<Vec<Finding>> {
    let kubernetes = Kubernetes::open(options).await?;
    // If this request fails, all others would too.
    let (version, time) = kubernetes.version().await?;
    let permissions = permissions(&kubernetes, &options.control_plane_namespace).await;
    let mut findings = vec![
        server_version(&version),
        Finding::from_result(CheckId::Rights, permissions),
    ];
    let mut lists = join_all(PATHS.iter().map(|path| kubernetes.list(path))).await;
    if let (Some(only), Ok(namespaces)) = (only, &mut lists[NAMESPACES]) {
        if let Some(problem) = pods::namespace_error(only, namespaces) {
            return Err(Failure::new(Exit::NotFound, problem));
        }
        namespaces.retain(|namespace| name(namespace) == only);
    }
    findings.extend(evaluate_lists(&lists, time));
    findings.push(match &lists[NODES] {
        Ok(nodes) => or_unknown(CheckId::ClusterDomain, domain(&kubernetes, nodes).await),
        Err(failure) => Finding::unknown(CheckId::ClusterDomain, &one_line(failure)),
    });
    let namespace = match only {
        Some(only) => only.to_owned(),
        None => Kubernetes::namespace(options).await?,
    };
    let trial = pod_admission::finding(&kubernetes, &namespace).await;
    findings.push(or_unknown(CheckId::SidecarsAllowed, trial));
    let openshift = kubernetes.get(OPENSHIFT).await.transpose();
    let openshift = openshift.map(|found| found.map(|_| on_openshift()));
    findings.extend(openshift.map(|result| or_unknown(CheckId::OpenShift, result)));
    let routes = gateway_api::finding(&kubernetes, &options.control_plane_namespace).await;
    findings.push(or_unknown(CheckId::GatewayApi, routes));
    let policies = policies(&kubernetes, only).await;
    findings.push(or_unknown(CheckId::NetworkPolicies, policies));
    let balancing = balancing::finding(&kubernetes).await.transpose();
    findings.extend(balancing.map(|result| or_unknown(CheckId::ServicesSeen, result).or_warning()));
    Ok(findings)
}

/// A failed query does not show that the cluster is unfit, so it does not fail the command.
fn or_unknown(id: CheckId, result: Outcome<Finding>) -> Finding {
    result.unwrap_or_else(|failure| Finding::unknown(id, &one_line(&failure)))
}

/// Runs the checks of the lists at `PATHS`, in order.
fn evaluate_lists(lists: &[Outcome<Vec<Value>>], time: Option<Timestamp>) -> Vec<Finding> {
    let evaluators: [&[(CheckId, Evaluator<'_>)]; PATHS.len()] = [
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
    for (evaluators, list) in evaluators.into_iter().zip(lists) {
        for &(id, evaluate) in evaluators {
            findings.push(match list {
                Ok(list) => evaluate(list),
                Err(failure) => Finding::unknown(id, &one_line(failure)),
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
    Ok(evaluate_domain(domain.unwrap_or_default()))
}

fn evaluate_domain(domain: &str) -> Finding {
    let domain = domain.trim_end_matches('.');
    if domain.is_empty() {
        return Finding::unknown(CheckId::ClusterDomain, "the kubelet reports no domain");
    }
    let finding = Finding::new(
        CheckId::ClusterDomain,
        domain == DEFAULT_DOMAIN,
        format!("the cluster domain is {domain}"),
        format!(
            "the cluster domain is {domain}, so the controllers' names under {DEFAULT_DOMAIN} would not resolve; install with --set clusterDomain={domain}"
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
    Ok(network::check_unmeshed(&policies, &pods))
}

/// Returns whether the pod could get a sidecar if its namespace enabled injection.
fn may_get_sidecar(pod: &Value) -> bool {
    let is_maille = pod["metadata"]["labels"]["app.kubernetes.io/part-of"] == "maille";
    let is_system = pod["metadata"]["namespace"] == "kube-system";
    !is_maille && !is_system && pod::can_have_sidecar(pod) && pod::is_active(pod)
}

fn server_version(version: &Value) -> Finding {
    let text = |key: &str| version[key].as_str().unwrap_or_default();
    // Some vendors write `33+`.
    let minor = text("minor").trim_end_matches(|c: char| !c.is_ascii_digit());
    let minor = minor.parse::<u64>().unwrap_or_default();
    Finding::new(
        CheckId::KubernetesVersion,
        text("major") != "1" || minor >= MIN_MINOR,
        text("gitVersion").to_owned(),
        format!(
            "{} is too old: Maille needs 1.{MIN_MINOR} or later, for native sidecar containers and preStop sleep hooks",
            text("gitVersion")
        ),
    )
}

/// Checks the kubelets. They may lag three minor versions behind the API server, which accepts
/// fields that they do not support.
fn node_versions(nodes: &[Value]) -> Finding {
    let is_old = |node: &&Value| {
        let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str();
        let minor = version.and_then(|version| version.strip_prefix("v1.")?.split('.').next());
        minor.is_some_and(|minor| minor.parse::<u64>().is_ok_and(|minor| minor < MIN_MINOR))
    };
    let old: Vec<String> = nodes.iter().filter(is_old).map(name).collect();
    Finding::from_offenders(
        CheckId::NodeVersions,
        &old,
        "all nodes run a supported version",
        &format!(
            "older than 1.{MIN_MINOR}: pods with sidecars fail to start on these nodes, or drop requests when they terminate; upgrade the nodes"
        ),
    )
    .or_warning()
    .unknown_if(nodes.is_empty().then_some("the cluster has no nodes"))
}

/// On OpenShift, a pod's permissions depend on its creator, so an administrator's test pod proves
/// nothing about other pods.
fn on_openshift() -> Finding {
    let detail = "this cluster runs OpenShift, where pods cannot choose their user ID or redirect traffic; install the CNI plugin (see docs/guides/cni.md for the values and security context constraints), then install with --set openshift=true,cni.enabled=true";
    Finding::failed(CheckId::OpenShift, detail.to_owned()).or_warning()
}

/// Checks that the user may create every resource type of an installation.
async fn permissions(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let needed: BTreeSet<(String, String, String)> = install::default_manifests(namespace)?
        .iter()
        .map(resource)
        .collect();
    let reviews = needed.iter().map(async |(group, resource, namespace)| {
        let attributes = json!({"verb": "create", "group": group, "resource": resource, "namespace": namespace});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let response = kubernetes.post(path, &review).await?;
        Ok((response["status"]["allowed"] != true).then(|| resource.clone()))
    });
    let results: Outcome<Vec<Option<String>>> = join_all(reviews).await.into_iter().collect();
    let missing: Vec<String> = results?.into_iter().flatten().collect();
    Ok(Finding::from_offenders(
        CheckId::Rights,
        &missing,
        &format!(
            "you can create all {} resource types that the installation needs",
            needed.len()
        ),
        "you do not have permission to create these resources; ask a cluster administrator to apply the output of `maille install`",
    ))
}

/// Returns an object's API group, resource and namespace, as RBAC names them.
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
    let available = match classes {
        [] => String::new(),
        classes => format!(
            " (available: {})",
            list_names(&classes.iter().map(name).collect::<Vec<_>>())
        ),
    };
    Finding::new(
        CheckId::Storage,
        default.is_some(),
        format!("volumes use the default storage class {}", default.unwrap_or_default()),
        format!("there is no default storage class; install with --set storage.class=NAME{available}, or, for evaluation only, with --set storage.memory=true"),
    )
    .or_warning()
}

fn pod_security(namespaces: &[Value]) -> Finding {
    let forbids = |namespace: &&Value| {
        let labels = &namespace["metadata"]["labels"];
        let level = &labels["pod-security.kubernetes.io/enforce"];
        let is_maille = labels["app.kubernetes.io/part-of"] == "maille";
        !is_maille && (level == "baseline" || level == "restricted")
    };
    let strict: Vec<String> = namespaces.iter().filter(forbids).map(name).collect();
    Finding::from_offenders(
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
        let (_, mesh) = OTHER_MESHES.iter().find(|(word, _)| name.contains(word))?;
        Some(format!("{mesh} ({name})"))
    });
    Finding::from_offenders(
        CheckId::OtherMeshes,
        &others.collect::<Vec<_>>(),
        "no other mesh injects sidecars",
        "another mesh also injects sidecars; a pod can join only one mesh, so enable injection for only one of them in each namespace",
    )
    .or_warning()
}

/// Compares the clocks of this machine and the nodes with the API server's. Each node renews its
/// lease every ten seconds.
fn clocks(leases: &[Value], server: Option<Timestamp>, local: Timestamp) -> Finding {
    let Some(server) = server else {
        return Finding::unknown(CheckId::ClusterClocks, "the API server reported no time");
    };
    let mut skewed = Vec::new();
    let offset = local.as_second() - server.as_second();
    if offset.abs() > MAX_SKEW_SECONDS {
        skewed.push(format!("this machine ({offset} s)"));
    }
    for lease in leases {
        let renewed = lease["spec"]["renewTime"].as_str().unwrap_or_default();
        // A lease far in the past belongs to a node that is gone, so only check for clocks ahead.
        let ahead = renewed
            .parse::<Timestamp>()
            .map_or(0, |time| time.as_second() - server.as_second());
        if ahead > MAX_SKEW_SECONDS {
            skewed.push(format!("{} ({ahead} s)", name(lease)));
        }
    }
    Finding::from_offenders(
        CheckId::ClusterClocks,
        &skewed,
        "clocks are in sync",
        "the clock differs from the API server's; certificates require synchronized clocks, so enable time synchronization (NTP)",
    )
    .or_warning()
}

fn not_installed(sets: &[Value]) -> Finding {
    let namespace = |set: &Value| {
        set["metadata"]["namespace"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    Finding::from_offenders(
        CheckId::NotInstalled,
        &sets.iter().map(namespace).collect::<Vec<_>>(),
        "Maille is not installed yet",
        "Maille is already installed; use `maille upgrade | kubectl apply -f -` to change it",
    )
    .or_warning()
}

/// Warns about mixed architectures. Whether the images support them all is unknown here.
fn architectures(nodes: &[Value]) -> Finding {
    let architecture_of = |node: &Value| {
        let architecture = node["status"]["nodeInfo"]["architecture"].as_str();
        architecture.map(str::to_owned)
    };
    let distinct: BTreeSet<String> = nodes.iter().filter_map(architecture_of).collect();
    let distinct = Vec::from_iter(distinct);
    let mixed: &[String] = match distinct.as_slice() {
        [_] => &[],
        distinct => distinct,
    };
    Finding::from_offenders(
        CheckId::Architectures,
        mixed,
        "all nodes have the same architecture",
        "the nodes have different architectures, and `make images` builds only for the local one; controllers and pods with sidecars fail on nodes that have no matching image (see docs/guides/install-kubernetes.md)",
    )
    .or_warning()
    .unknown_if(distinct.is_empty().then_some("no node reports an architecture"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::chart::Chart;

    fn check(finding: &Finding, is_ok: bool, words: &str) {
        assert_eq!(
            finding.passed() && !finding.is_warning(),
            is_ok,
            "{finding:?}"
        );
        assert!(finding.detail.contains(words), "{finding:?}");
    }

    #[test]
    fn vendor_version_formats_are_parsed() {
        let version = |minor: &str| json!({"major": "1", "minor": minor, "gitVersion": "v1.x"});
        check(&server_version(&version("36")), true, "v1.x");
        check(&server_version(&version("30+")), true, "v1.x");
        check(&server_version(&version("29")), false, "needs 1.30");
    }

    #[test]
    fn outdated_nodes_are_reported() {
        let node = |version: &str| json!({"metadata": {"name": "a"}, "status": {"nodeInfo": {"kubeletVersion": version}}});
        let new = [node("v1.30.4+k3s1"), node("v1.36.3-gke.1200"), node("")];
        check(&node_versions(&new), true, "supported version");
        let old = [node("v1.29.15-eks-1"), node("v1.36.3")];
        check(&node_versions(&old), false, "a: older than 1.30");
    }

    #[test]
    fn a_non_default_cluster_domain_is_reported_with_its_value() {
        let chart = Chart::control_plane().values("values.yaml").unwrap();
        assert_eq!(chart["clusterDomain"], DEFAULT_DOMAIN);
        check(&evaluate_domain("cluster.local."), true, "cluster.local");
        let other = evaluate_domain("k8s.example.com");
        check(&other, false, "--set clusterDomain=k8s.example.com");
        assert!(!evaluate_domain("").passed());
    }

    #[test]
    fn required_permissions_are_derived_from_the_manifests() {
        let planned = install::default_manifests("maille-system").unwrap();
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
    fn the_storage_check_lists_the_available_classes() {
        let class = |default: &str| json!({"metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": default}}});
        check(&storage(&[class("true")]), true, "fast");
        check(&storage(&[class("false")]), false, "available: fast");
        check(&storage(&[]), false, "storage.memory=true");
    }

    #[test]
    fn mixed_architectures_are_reported() {
        let node = |name: &str| json!({"status": {"nodeInfo": {"architecture": name}}});
        let (one, other) = (node("arm64"), node("amd64"));
        check(&architectures(&[one.clone(), one.clone()]), true, "same");
        check(&architectures(&[one, other]), false, "amd64, arm64: ");
    }

    #[test]
    fn potential_conflicts_are_warnings() {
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
        let check = |overrides: Value, expected: bool| {
            let mut pod = json!({"metadata": {"namespace": "shop"}, "spec": {}});
            for (key, value) in overrides.as_object().unwrap() {
                pod[key] = value.clone();
            }
            assert_eq!(may_get_sidecar(&pod), expected, "{pod}");
        };
        check(json!({}), true);
        check(json!({"spec": {"hostNetwork": true}}), false);
        check(json!({"status": {"phase": "Succeeded"}}), false);
        check(json!({"metadata": {"namespace": "kube-system"}}), false);
        let labels = json!({"app.kubernetes.io/part-of": "maille"});
        check(json!({"metadata": {"labels": labels}}), false);
    }

    #[test]
    fn clock_skew_is_reported() {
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
