//! Finds NetworkPolicies that block sidecars, and those that the mesh port leads past.
//!
//! The controllers share the evaluation of policies, which takes its objects as JSON.

use std::collections::BTreeSet;

use cli_core::kubernetes::objects::Pod;
use cli_core::util::json::ValueExt;
use serde::Deserialize;
use serde_json::{Value, json};
use xds_api::application_ports::REDIRECTED_PORTS_ANNOTATION;
use xds_api::network_policy::{CutOff, Direction, Isolation};
use xds_api::port_set::PortSet;
use xds_api::ports;

use super::finding::Verdict;
use super::{CheckId, Finding};
use crate::commands::install::GATEWAY_LABEL;
use crate::selectors::{Labels, PodSelectors};

const GUIDE: &str = "docs/guides/network-policies.md";
const NOT_BLOCKED: &str = "no NetworkPolicy blocks traffic between sidecars";

/// The value of `mtls.port` in MeshSettings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MtlsPort {
    Mesh,
    PreferMesh,
    PreferApplication,
    Application,
}

impl MtlsPort {
    /// Parses the field of a controller's status.
    pub(super) fn from_status(name: &str) -> Self {
        match name {
            "PreferMesh" => Self::PreferMesh,
            "PreferApplication" => Self::PreferApplication,
            "Application" => Self::Application,
            _ => Self::Mesh,
        }
    }
}

/// NetworkPolicies, by the labels that they select.
struct PolicyIndex<'a>(PodSelectors<'a, Value>);

impl<'a> PolicyIndex<'a> {
    fn new(policies: &'a [Value]) -> Self {
        Self(PodSelectors::new(policies, |policy| {
            let required = Labels::deserialize(&policy["spec"]["podSelector"]["matchLabels"]);
            let namespace = policy["metadata"]["namespace"].text();
            Some((namespace, required.unwrap_or_default()))
        }))
    }

    /// Returns at least the policies that select a pod.
    fn of(&self, pod: &Value) -> Vec<Value> {
        let metadata = &pod["metadata"];
        let labels = Labels::deserialize(&metadata["labels"]).unwrap_or_default();
        let found = self.0.matching(metadata["namespace"].text(), &labels);
        found.into_iter().cloned().collect()
    }
}

/// Runs the checks of the meshed pods.
pub(super) fn check_meshed(policies: &[Value], meshed: &[&Pod], port: MtlsPort) -> [Finding; 3] {
    let meshed = &Vec::from_iter(meshed.iter().map(|pod| json!(pod)));
    [
        blocked(policies, meshed, port),
        opened(policies, meshed, port),
        outdated(meshed, port),
    ]
}

/// Checks for policies that would block these pods if they had sidecars. A new mesh uses the
/// application's ports, so a sidecar needs only the controllers besides.
pub(super) fn check_unmeshed(policies: &[Value], pods: &[&Pod]) -> Finding {
    let index = PolicyIndex::new(policies);
    let mut offenders = BTreeSet::new();
    for pod in pods {
        let pod = json!(pod);
        let policies = index.of(&pod);
        if let Some(isolation) = Isolation::of(&policies, &pod, Direction::Egress)
            && let Some(policy) = isolation.blocks(ports::CONTROLLER_XDS)
        {
            offenders.insert(policy.qualified_name());
        }
    }
    Finding::from_offenders(
        CheckId::NetworkPolicies,
        &Vec::from_iter(offenders),
        "no NetworkPolicy would keep sidecars from the controllers",
        &format!(
            "these NetworkPolicies would keep sidecars from the controllers; allow that egress on \
             TCP 4700 before you inject sidecars (see {GUIDE})"
        ),
    )
    .or_warning()
}

fn blocked(policies: &[Value], meshed: &[Value], port: MtlsPort) -> Finding {
    let policies = &PolicyIndex::new(policies);
    let advice = format!(
        "a NetworkPolicy blocks this port; use the application's ports (see {GUIDE}), or allow meshed pods to reach each other on TCP 4743. They also need the controllers on TCP 4700"
    );
    let see_guide = format!("see {GUIDE}");
    if port >= MtlsPort::PreferApplication {
        return cut_off(policies, meshed, true, &see_guide);
    }
    let mut offenders = Vec::new();
    for pod in meshed {
        for (policy, traffic) in blocked_ports(&policies.of(pod), pod) {
            let policy = policy["metadata"]["name"].text();
            offenders.push(format!("{} ({traffic}, by {policy})", pod.qualified_name()));
        }
    }
    if !offenders.is_empty() {
        return Finding::from_offenders(CheckId::MeshPortOpen, &offenders, NOT_BLOCKED, &advice);
    }
    let now = cut_off(policies, meshed, false, &see_guide);
    if now.verdict != Verdict::Ok || port == MtlsPort::Mesh {
        return now;
    }
    let advice = "correct this before you set `mtls.port: PreferApplication`";
    cut_off(policies, meshed, true, advice).or_warning()
}

/// Only warns if the blocked peers may be ones that do not need the port.
fn cut_off(policies: &PolicyIndex<'_>, meshed: &[Value], is_direct: bool, advice: &str) -> Finding {
    let found = meshed.iter().filter_map(|pod| {
        // A gateway has no redirected ports, but dials those of others.
        let redirected = redirected_ports(pod).or_else(|| is_gateway(pod).then(PortSet::default));
        let dialled = if is_direct { redirected.as_ref() } else { None };
        let found = CutOff::find(&policies.of(pod), pod, dialled)?;
        Some((
            format!("{} ({found})", pod.qualified_name()),
            found.is_certain(),
        ))
    });
    let (offenders, certain): (Vec<String>, Vec<bool>) = found.unzip();
    let finding = Finding::from_offenders(CheckId::MeshPortOpen, &offenders, NOT_BLOCKED, advice);
    if certain.contains(&true) {
        finding
    } else {
        finding.or_warning()
    }
}

/// Returns the first port in each direction that a sidecar needs on the mesh port, with the policy
/// that blocks it.
fn blocked_ports<'a>(
    policies: &'a [Value],
    pod: &'a Value,
) -> impl Iterator<Item = (&'a Value, String)> {
    let needed: [(Direction, &[u16]); 2] = [
        (Direction::Ingress, &[ports::MESH]),
        (Direction::Egress, &[ports::MESH, ports::CONTROLLER_XDS]),
    ];
    needed.into_iter().filter_map(move |(direction, ports)| {
        let isolation = Isolation::of(policies, pod, direction)?;
        let blocked = |port| Some((isolation.blocks(port)?, format!("{direction} to {port}")));
        ports.iter().copied().find_map(blocked)
    })
}

fn opened(policies: &[Value], meshed: &[Value], port: MtlsPort) -> Finding {
    let index = PolicyIndex::new(policies);
    let closed_ports = |pod: &Value| {
        let closed = redirected_ports(pod).filter(|_| port == MtlsPort::Application);
        closed.unwrap_or_default()
    };
    let by_ingress = |pod: &Value| {
        let closed = closed_ports(pod);
        let open = PortSet::all().without(&closed);
        let policies = index.of(pod);
        let isolation = Isolation::of(&policies, pod, Direction::Ingress)?;
        let (policy, declared) = isolation.opened_by_mesh_port()?;
        let declared: String = declared.iter().map(|port| format!("{port}, ")).collect();
        let ports = match (closed.is_empty(), open.is_empty()) {
            (true, _) => format!("{declared}any undeclared port"),
            (_, false) => open.to_string(),
            (_, true) => return None,
        };
        let policy = policy["metadata"]["name"].text();
        Some(format!("{} (by {policy}: {ports})", pod.qualified_name()))
    };
    let has_open_port = |pod: &Value| !is_gateway(pod) && closed_ports(pod) != PortSet::all();
    let leads_anywhere = meshed.iter().any(has_open_port);
    let by_egress = |pod: &Value| {
        if !leads_anywhere {
            return None;
        }
        let policies = index.of(pod);
        let isolation = Isolation::of(&policies, pod, Direction::Egress)?;
        let policy = isolation.opened_by_mesh_port()?.0["metadata"]["name"].text();
        Some(format!(
            "{} (by {policy}: other ports of its servers)",
            pod.qualified_name()
        ))
    };
    let offenders = meshed
        .iter()
        .flat_map(|pod| [by_ingress(pod), by_egress(pod)]);
    Finding::from_offenders(
        CheckId::PortsRestricted,
        &offenders.flatten().collect::<Vec<_>>(),
        "the mesh port opens no port that a NetworkPolicy closes",
        &format!(
            "the NetworkPolicy allows TCP 4743, through which meshed clients also reach these ports; switch to the application's ports (see {GUIDE}), or restrict them with an AuthorizationPolicy"
        ),
    )
    .or_warning()
}

fn outdated(meshed: &[Value], port: MtlsPort) -> Finding {
    let is_outdated = |pod: &&Value| {
        port != MtlsPort::Mesh && redirected_ports(pod).is_none() && !is_gateway(pod)
    };
    let offenders = meshed.iter().filter(is_outdated).map(Value::qualified_name);
    let finding = Finding::from_offenders(
        CheckId::ApplicationPorts,
        &offenders.collect::<Vec<_>>(),
        "no sidecar keeps the mesh from using the application's ports",
        "these proxies know only the mesh port, which `mtls.port: Application` closes to them; restart the pods, or upgrade their node daemon",
    );
    if port == MtlsPort::Application {
        finding
    } else {
        finding.or_warning()
    }
}

fn redirected_ports(pod: &Value) -> Option<PortSet> {
    let ports = pod["metadata"]["annotations"][REDIRECTED_PORTS_ANNOTATION].as_str()?;
    Some(ports.parse().unwrap_or_default())
}

fn is_gateway(pod: &Value) -> bool {
    !pod["metadata"]["labels"][GATEWAY_LABEL].is_null()
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;
    use crate::commands::check::testing::typed;

    #[test]
    fn a_policy_that_blocks_the_mesh_port_is_reported() {
        let pod = json!({
            "metadata": {"namespace": "shop", "name": "web-1", "labels": {"app": "web"}},
            "spec": {"containers": [{"ports": [{"name": "mesh", "containerPort": ports::MESH}]}]},
        });
        let check = |specs: &[Value], expected: &str| {
            let policy = |spec: &Value| json!({"metadata": {"namespace": "shop", "name": "p"}, "spec": spec});
            let policies: Vec<Value> = specs.iter().map(policy).collect();
            let finding = blocked(&policies, from_ref(&pod), MtlsPort::Mesh);
            assert_eq!(
                finding.passed(),
                expected.is_empty(),
                "{specs:?}: {finding:?}"
            );
            assert!(
                finding.passed() || finding.detail.starts_with(expected),
                "{finding:?}"
            );
        };
        let ingress = |ports: Value| json!({"podSelector": {}, "ingress": [{"ports": ports}]});
        let incoming = "shop/web-1 (ingress to 4743, by p)";
        check(&[], "");
        check(&[json!({"podSelector": {}})], incoming);
        check(&[ingress(json!([{"port": 8080}]))], incoming);
        check(
            &[ingress(json!([{"port": 4743, "protocol": "UDP"}]))],
            incoming,
        );
        check(&[ingress(json!([{"port": 4743}]))], "");
        check(&[ingress(json!([{"port": 4000, "endPort": 5000}]))], "");
        check(&[ingress(json!([{"port": "mesh"}]))], "");
        check(&[ingress(json!([]))], "");
        // Policies are additive.
        check(
            &[json!({"podSelector": {}}), ingress(json!([{"port": 4743}]))],
            "",
        );
        let egress = |ports: Value| json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"ports": ports}]});
        check(
            &[egress(json!([{"port": 4743}]))],
            "shop/web-1 (egress to 4700, by p)",
        );
        check(&[egress(json!([{"port": 4743}, {"port": 4700}]))], "");
        // Policies that select other pods.
        check(
            &[json!({"podSelector": {"matchLabels": {"app": "db"}}})],
            "",
        );
        let expression = |operator: &str| json!({"podSelector": {"matchExpressions": [{"key": "app", "operator": operator, "values": ["web"]}]}});
        check(&[expression("In")], incoming);
        check(&[expression("NotIn")], "");
        check(&[expression("DoesNotExist")], "");
    }

    #[test]
    fn each_step_reports_what_the_next_would_break() {
        let pod = |redirected: &str| {
            let annotations = json!({REDIRECTED_PORTS_ANNOTATION: redirected});
            json!({
                "metadata": {"namespace": "shop", "name": "api", "annotations": annotations},
                "spec": {"containers": [{"ports": [{"containerPort": 8080}]}]},
            })
        };
        let verdicts = |port, allowed: u16, redirected| {
            let spec = json!({"podSelector": {}, "ingress": [{"ports": [{"port": allowed}]}]});
            let policy = json!({"metadata": {"namespace": "shop", "name": "p"}, "spec": spec});
            let [blocked, opened, _] = check_meshed(&[policy], &[&typed(&pod(redirected))], port);
            [blocked.verdict, opened.verdict]
        };
        use Verdict::{Failed, Ok, Warning};
        let all = "1-65535";
        for (port, allowed, redirected, expected) in [
            (MtlsPort::Mesh, 4743, all, [Ok, Warning]),
            (MtlsPort::PreferMesh, 4743, all, [Warning, Warning]),
            (MtlsPort::PreferApplication, 4743, all, [Warning, Warning]),
            (MtlsPort::Application, 4743, all, [Warning, Ok]),
            (
                MtlsPort::Application,
                4743,
                "1-24,26-65535",
                [Warning, Warning],
            ),
            (MtlsPort::Application, 8080, all, [Ok, Ok]),
            (MtlsPort::Application, 8080, "", [Failed, Ok]),
        ] {
            let found = verdicts(port, allowed, redirected);
            assert_eq!(found, expected, "{port:?} {allowed} {redirected}");
        }
    }

    #[test]
    fn an_egress_rule_with_the_mesh_port_opens_the_ports_of_its_servers() {
        let annotations = json!({REDIRECTED_PORTS_ANNOTATION: "1-65535"});
        let pod = json!({"metadata": {"namespace": "shop", "annotations": annotations}});
        let egress = json!([{"ports": [{"port": 5432}, {"port": 4743}]}]);
        let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": egress});
        let policies = [json!({"metadata": {"namespace": "shop", "name": "p"}, "spec": spec})];
        assert!(opened(&policies, from_ref(&pod), MtlsPort::Mesh).is_warning());
        assert!(!opened(&policies, from_ref(&pod), MtlsPort::Application).is_warning());
    }

    #[test]
    fn the_preflight_check_reports_each_policy_once() {
        let pod = |namespace: &str| {
            typed(&json!({"metadata": {"namespace": namespace, "name": "web-1"}}))
        };
        let deny = |direction: &str| {
            let spec = json!({"podSelector": {}, "policyTypes": [direction]});
            json!({"metadata": {"namespace": "shop", "name": "deny"}, "spec": spec})
        };
        let (one, two, other) = (pod("shop"), pod("shop"), pod("bank"));
        let finding = check_unmeshed(&[deny("Egress")], &[&one, &two, &other]);
        assert!(finding.passed() && finding.is_warning(), "{finding:?}");
        assert!(finding.detail.starts_with("shop/deny: "), "{finding:?}");
        assert!(!check_unmeshed(&[deny("Ingress")], &[&one]).is_warning());
        assert!(!check_unmeshed(&[], &[&one]).is_warning());
    }
}
