//! Tests of authorization conditions.

use super::*;

const VAULT: &str = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: vault, namespace: bank}\nspec: {ports: [{port: 80}]}\n";

/// Returns what a sidecar receives for a policy.
fn inbound(spec: &str) -> v1::Inbound {
    let policy = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: p, namespace: bank}}\nspec: {{{spec}}}\n"
    );
    let mut log = TestLog::new();
    log.put(VAULT).into_result().unwrap();
    log.put(&policy).into_result().unwrap();
    let mesh = log.state.mesh();
    let found = translate(mesh, TypeUrl::Listener, &"in/bank/vault".into(), None).unwrap();
    take_metadata(
        &mut Listener::decode(found.resource.body().clone())
            .unwrap()
            .metadata,
    )
}

#[test]
fn every_condition_is_sent() {
    let check = |action: &str, rule: &str| {
        let inbound = inbound(&format!("action: {action}, rules: [{{{rule}}}]"));
        for rules in [&inbound.ports[0].rules, &inbound.default_rules] {
            let found: Vec<bool> = rules.iter().map(|rule| rule.conditions.is_some()).collect();
            assert_eq!(found, [true], "{action} {rule}");
        }
        assert_eq!(inbound.ports[0].default_deny, action == "Allow");
    };
    for rule in [
        "from: [{notIdentities: ['*']}]",
        "from: [{notNamespaces: [a]}]",
        "from: [{networks: [10.0.0.0/8]}]",
        "from: [{notNetworks: [10.0.0.0/8]}]",
        "to: [{notMethods: [GET]}]",
        "to: [{notPaths: [/a]}]",
        "to: [{hosts: [a]}]",
        "to: [{notHosts: [a]}]",
        "to: [{headers: [{name: a, values: [b]}]}]",
    ] {
        check("Allow", rule);
        check("Deny", rule);
    }
}

#[test]
fn excluded_ports_get_no_rule() {
    let inbound = inbound("rules: [{to: [{notPorts: [81]}]}]");
    let ports = inbound.ports.iter();
    let found: Vec<_> = ports.map(|port| (port.port, port.rules.len())).collect();
    assert_eq!(found, [(80, 1), (81, 0)]);
    assert_eq!(inbound.default_rules.len(), 1);
}

#[test]
fn a_port_with_a_jwt_policy_denies_requests_without_a_token() {
    let objects = [
        "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: vault, labels: {app: web}}\nspec: {ports: [{port: 8080}]}\n---\n",
        &controller_model::testing::service("web"),
        "apiVersion: maille.dev/v1alpha1\nkind: JWTPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.example/keys'}]}\n",
    ];
    let mut log = TestLog::new();
    log.put(&objects.concat()).into_result().unwrap();
    let mesh = log.state.mesh();
    let found = translate(mesh, TypeUrl::Listener, &"in/default/vault".into(), None).unwrap();
    let mut listener = Listener::decode(found.resource.body().clone()).unwrap();
    let inbound: v1::Inbound = take_metadata(&mut listener.metadata);
    let (port, rule) = (&inbound.ports[0], &inbound.ports[0].rules[0]);
    assert_eq!(rule.action(), v1::authorization_rule::Action::Deny);
    assert!(port.jwt.is_some() && rule.conditions.is_some());
}
