#![allow(clippy::unwrap_used)]

mod later_objects;

use cli_linkerd::output::GENERATED_LABEL;
use serde_json::json;
use xds_api::other_meshes::linkerd::{DEFAULT_INBOUND_POLICY, REQUIRE_IDENTITY_PORTS};

use super::*;
use crate::commands::check::Verdict;
use crate::commands::check::testing::typed;

/// A cluster with the pod `shop/web-1`, whose port `http` is 8080.
struct Scenario {
    policies: ForeignPolicies,
    pod: Value,
    namespace: Value,
}

impl Scenario {
    /// Each object is its kind, its namespace and its `spec`, and is named `p`.
    fn new(objects: &[(&str, &str, &str)]) -> Self {
        let mut policies = ForeignPolicies::default();
        for (kind, namespace, spec) in objects {
            let spec = xds_api::yaml::parse_one(spec).unwrap().to_json();
            let object = json!({"metadata": {"namespace": namespace, "name": "p"}, "spec": spec});
            let (linkerd, istio) = (&mut policies.linkerd, &mut policies.istio);
            match *kind {
                "Server" => linkerd.servers.push(object),
                "EgressNetwork" => linkerd.egress_networks.push(object),
                "values" => linkerd.values.push(spec),
                "AuthorizationPolicy" => istio.authorization.push(object),
                "PeerAuthentication" => istio.peer.push(object),
                "RequestAuthentication" => istio.request.push(object),
                "Service" => istio.services.push(typed(&object)),
                _ => istio.mesh_configs.push(spec),
            }
        }
        let metadata = json!({
            "namespace": "shop", "name": "web-1", "labels": {"app": "web"},
            "annotations": {pod::INJECTED_ANNOTATION: "native"},
        });
        let containers = json!([{"ports": [{"name": "http", "containerPort": 8080}]}]);
        Self {
            policies,
            pod: json!({"metadata": metadata, "spec": {"nodeName": "n", "containers": containers}}),
            namespace: json!({"metadata": {"name": "shop"}}),
        }
    }

    fn finding(&self, protections: &Protections) -> Finding {
        let (pods, namespaces) = ([typed(&self.pod)], [typed(&self.namespace)]);
        evaluate(
            &select(&self.policies, &pods, &namespaces),
            protections,
            None,
        )
    }

    /// Evaluates the pod with a protection of its port 8080 and of all others. Each has a letter
    /// for identity, allow list, deny rules, token, external authorizer and outbound traffic.
    fn with(&self, protection: [&str; 2]) -> Finding {
        let port = |(port, letters): (u32, &str)| api::PortProtection {
            port,
            requires_identity: letters.contains('i'),
            denies_by_default: letters.contains('a'),
            has_deny_rules: letters.contains('d'),
            verifies_tokens: letters.contains('t'),
            has_authorizer: letters.contains('x'),
        };
        let protection = api::WorkloadProtection {
            name: "web-1".to_owned(),
            ports: [8080, 0].into_iter().zip(protection).map(port).collect(),
            denies_egress: protection[0].contains('o'),
        };
        self.finding(&[("shop/web-1".to_owned(), protection)].into())
    }

    fn is_reported(&self) -> bool {
        self.with([""; 2]).is_failed()
    }
}

const SERVER: (&str, &str, &str) = ("Server", "shop", "{podSelector: {}, port: http}");
const STRICT: &str = "{mtls: {mode: STRICT}}";

#[test]
fn each_policy_needs_its_own_kind_of_protection_on_its_ports() {
    let authenticated = "{podSelector: {}, port: 9090, accessPolicy: all-authenticated}";
    let default = "{proxy: {defaultInboundPolicy: deny}}";
    let denial = "{action: DENY, rules: [{to: [{operation: {ports: ['8080']}}]}]}";
    let one_port = "{selector: {matchLabels: {app: web}}, portLevelMtls: {'8080': {mode: STRICT}}}";
    let (allow, peer, root) = ("AuthorizationPolicy", "PeerAuthentication", "istio-system");
    let (custom, tokens) = ("{action: CUSTOM, rules: [{}]}", "{jwtRules: [{issuer: a}]}");
    let egress = ("EgressNetwork", "linkerd-egress", "{trafficPolicy: Deny}");
    for (object, insufficient, sufficient) in [
        (SERVER, ["idtxo", "a"], ["a", ""]),
        (("Server", "shop", authenticated), ["i", "a"], ["", "i"]),
        (("values", "", default), ["a", "i"], ["a", "a"]),
        (egress, ["ia", "ia"], ["o", ""]),
        ((allow, "shop", "{}"), ["a", "id"], ["a", "a"]),
        (
            (allow, root, "{selector: {matchLabels: {app: web}}}"),
            ["i", "i"],
            ["a", "a"],
        ),
        ((allow, "shop", denial), ["iat", "d"], ["d", ""]),
        ((allow, "shop", custom), ["ia", "ia"], ["x", ""]),
        ((peer, root, STRICT), ["i", "a"], ["i", "i"]),
        ((peer, "shop", one_port), ["", "i"], ["i", ""]),
        (
            ("RequestAuthentication", root, tokens),
            ["ia", "ia"],
            ["t", ""],
        ),
    ] {
        let scenario = Scenario::new(&[object]);
        assert!(scenario.with(insufficient).is_failed(), "{object:?}");
        assert_eq!(scenario.with(sufficient).verdict, Verdict::Ok, "{object:?}");
    }
}

#[test]
fn policies_that_deny_nothing_on_the_pod_are_not_reported() {
    let other = "{selector: {matchLabels: {app: db}}}";
    let strict_web = "{selector: {matchLabels: {app: web}}, mtls: {mode: STRICT}}";
    for object in [
        ("Server", "bank", SERVER.2),
        (
            "Server",
            "shop",
            "{podSelector: {matchLabels: {app: db}}, port: 80}",
        ),
        ("Server", "shop", "{externalWorkloadSelector: {}, port: 80}"),
        ("Server", "shop", "{podSelector: {}, port: linkerd-admin}"),
        ("Server", "shop", "{podSelector: {}, port: 4191}"),
        (
            "Server",
            "shop",
            "{podSelector: {}, port: 80, accessPolicy: audit}",
        ),
        (
            "values",
            "",
            "{proxy: {defaultInboundPolicy: all-unauthenticated}}",
        ),
        ("EgressNetwork", "shop", "{trafficPolicy: Allow}"),
        ("AuthorizationPolicy", "bank", "{}"),
        ("AuthorizationPolicy", "shop", other),
        ("AuthorizationPolicy", "shop", "{rules: [{}]}"),
        (
            "AuthorizationPolicy",
            "shop",
            "{action: AUDIT, rules: [{}]}",
        ),
        (
            "AuthorizationPolicy",
            "shop",
            "{targetRefs: [{kind: Gateway, name: a}]}",
        ),
        ("PeerAuthentication", "istio-system", strict_web),
        ("RequestAuthentication", "shop", "{}"),
    ] {
        assert!(!Scenario::new(&[object]).is_reported(), "{object:?}");
    }
    let mut unmeshed = Scenario::new(&[SERVER]);
    unmeshed.pod["metadata"]["annotations"] = json!({});
    assert!(!unmeshed.is_reported());
}

#[test]
fn narrower_settings_override_wider_ones() {
    let mut scenario = Scenario::new(&[("values", "", "{proxy: {defaultInboundPolicy: deny}}")]);
    scenario.namespace["metadata"]["annotations"][DEFAULT_INBOUND_POLICY] = json!("audit");
    assert!(!scenario.is_reported());
    scenario.pod["metadata"]["annotations"][DEFAULT_INBOUND_POLICY] = json!("all-authenticated");
    assert!(scenario.is_reported() && scenario.with(["i"; 2]).passed());

    let open = (
        "Server",
        "shop",
        "{podSelector: {}, port: 8080, accessPolicy: all-unauthenticated}",
    );
    let mut scenario = Scenario::new(&[open]);
    scenario.namespace["metadata"]["annotations"][DEFAULT_INBOUND_POLICY] = json!("deny");
    assert!(scenario.with(["", "a"]).passed());
    scenario.pod["metadata"]["annotations"][REQUIRE_IDENTITY_PORTS] = json!("22, 8000-8100");
    assert!(scenario.with(["i", "a"]).is_failed() && scenario.with(["", "ia"]).passed());

    let of_mesh = ("PeerAuthentication", "istio-system", STRICT);
    let with = |spec| Scenario::new(&[of_mesh, ("PeerAuthentication", "shop", spec)]);
    assert!(with("{mtls: {mode: UNSET}}").is_reported());
    assert!(!with("{mtls: {mode: PERMISSIVE}}").is_reported());
    let open = "{selector: {matchLabels: {app: web}}, portLevelMtls: {'8080': {mode: DISABLE}}}";
    assert!(with(open).is_reported() && with(open).with(["", "i"]).passed());
}

#[test]
fn translated_server_passes_unless_it_is_audited_or_outdated() {
    let injected = "{podSelector: {matchLabels: {linkerd.io/workload-ns: shop}}, port: http}";
    let mut scenario = Scenario::new(&[("Server", "shop", injected)]);
    assert!(
        scenario
            .with([""; 2])
            .detail
            .contains("`maille migrate linkerd`")
    );
    for (spec, is_reported) in [
        (json!({"ports": ["http"], "rules": [{}]}), false),
        (
            json!({"ports": ["http"], "rules": [{}], "audit": true}),
            true,
        ),
        (json!({"ports": ["http"], "rules": []}), true),
        (json!({"ports": ["admin"], "rules": [{}]}), true),
    ] {
        let labels = json!({GENERATED_LABEL: "linkerd"});
        let metadata = json!({"namespace": "shop", "name": "linkerd-server-p", "labels": labels});
        scenario.policies.linkerd.applied = vec![json!({"metadata": metadata, "spec": spec})];
        assert_eq!(scenario.is_reported(), is_reported, "{spec}");
    }
}

#[test]
fn policies_that_linkerd_ignored_are_not_reported() {
    let mut scenario = Scenario::new(&[
        SERVER,
        ("EgressNetwork", "linkerd-egress", "{trafficPolicy: Deny}"),
        ("EgressNetwork", "shop", "{trafficPolicy: Allow}"),
    ]);
    scenario.pod["metadata"]["annotations"]["config.linkerd.io/skip-inbound-ports"] = json!("8080");
    assert!(!scenario.is_reported());
}

#[test]
fn istio_policies_follow_the_root_namespace_and_their_targets() {
    let renamed = ("mesh", "", "{rootNamespace: root}");
    assert!(Scenario::new(&[renamed, ("AuthorizationPolicy", "root", "{}")]).is_reported());
    assert!(
        !Scenario::new(&[renamed, ("AuthorizationPolicy", "istio-system", "{}")]).is_reported()
    );

    let of_service = (
        "AuthorizationPolicy",
        "shop",
        "{targetRefs: [{kind: Service, name: p}]}",
    );
    assert!(
        Scenario::new(&[of_service, ("Service", "shop", "{selector: {app: web}}")]).is_reported()
    );
    assert!(!Scenario::new(&[of_service, ("Service", "shop", "{}")]).is_reported());

    let of_gateway = (
        "AuthorizationPolicy",
        "shop",
        "{targetRef: {kind: Gateway, name: a}}",
    );
    let mut waypoint = Scenario::new(&[of_gateway]);
    waypoint.namespace["metadata"]["labels"]["istio.io/use-waypoint"] = json!("a");
    assert!(waypoint.is_reported());
    let mut gateway = Scenario::new(&[of_gateway, ("PeerAuthentication", "shop", STRICT)]);
    gateway.pod["metadata"]["labels"] =
        json!({"maille.dev/gateway": "a-maille", "gateway.networking.k8s.io/gateway-name": "a"});
    let detail = gateway.with(["ia"; 2]).detail;
    assert!(
        detail.starts_with("AuthorizationPolicy/shop/p (shop/web-1 lacks an Allow policy): "),
        "{detail}"
    );
}

#[test]
fn port_that_bypasses_the_proxy_has_no_protection() {
    let mut scenario = Scenario::new(&[SERVER]);
    scenario.pod["spec"]["initContainers"] = json!([{"args": ["--skip-inbound-ports=8080"]}]);
    assert!(scenario.with(["ia"; 2]).is_failed());
}

#[test]
fn acknowledgement_covers_only_the_policies_that_it_names() {
    let mut scenario = Scenario::new(&[SERVER, ("PeerAuthentication", "shop", STRICT)]);
    scenario.namespace["metadata"]["annotations"][ACKNOWLEDGED] = json!("a, Server/shop/p");
    let detail = scenario.with([""; 2]).detail;
    assert!(
        detail.starts_with("PeerAuthentication/shop/p (shop/web-1 lacks strict mTLS): "),
        "{detail}"
    );
    scenario.pod["metadata"]["annotations"][ACKNOWLEDGED] = json!("PeerAuthentication/shop/p");
    assert!(!scenario.is_reported());
}

#[test]
fn pod_that_the_controllers_do_not_know_is_unknown() {
    let finding = Scenario::new(&[SERVER]).finding(&Protections::new());
    assert_eq!(finding.verdict, Verdict::Unknown);
}
