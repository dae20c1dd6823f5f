//! Tests of the authorization conditions that need feature level 2.

use super::*;

const VAULT: &str = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: vault, namespace: bank}\nspec: {ports: [{port: 80}]}\n";

/// Returns what a sidecar at `level` receives for a policy, which a level 1 mesh must reject.
fn inbound(spec: &str, level: u32) -> v1::Inbound {
    let policy = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: p, namespace: bank}}\nspec: {{{spec}}}\n"
    );
    let mut log = TestLog::new();
    log.put(VAULT).into_result().unwrap();
    assert!(log.put(&policy).into_result().is_err(), "{spec}");
    log.set_level(2);
    log.put(&policy).into_result().unwrap();
    let mesh = log.state.mesh().at_level(level);
    let found = translate(&mesh, TypeUrl::Listener, &"in/bank/vault".into(), None).unwrap();
    take_metadata(
        &mut Listener::decode(found.resource.body().clone())
            .unwrap()
            .metadata,
    )
}

#[test]
fn an_older_sidecar_gets_stricter_rules() {
    // `expected` says for each rule whether it has conditions.
    let check = |action: &str, rule: &str, level: u32, expected: &[bool]| {
        let inbound = inbound(&format!("action: {action}, rules: [{{{rule}}}]"), level);
        for rules in [&inbound.ports[0].rules, &inbound.default_rules] {
            let found: Vec<bool> = rules.iter().map(|rule| rule.conditions.is_some()).collect();
            assert_eq!(found, expected, "{action} {rule} at level {level}");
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
        check("Allow", rule, 2, &[true]);
        check("Allow", rule, 1, &[]);
        check("Deny", rule, 2, &[true]);
        check("Deny", rule, 1, &[false]);
    }
}

#[test]
fn excluded_ports_get_no_rule() {
    let inbound = inbound("rules: [{to: [{notPorts: [81]}]}]", 1);
    let ports = inbound.ports.iter();
    let found: Vec<_> = ports.map(|port| (port.port, port.rules.len())).collect();
    assert_eq!(found, [(80, 1), (81, 0)]);
    assert_eq!(inbound.default_rules.len(), 1);
}

#[test]
fn an_older_sidecar_denies_a_port_with_a_jwt_policy() {
    let objects = [
        "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: vault, labels: {app: web}}\nspec: {ports: [{port: 8080}]}\n---\n",
        &controller_model::testing::service("web"),
        "apiVersion: maille.dev/v1alpha1\nkind: JWTPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.example/keys'}]}\n",
    ];
    let mut log = TestLog::new();
    log.set_level(2);
    log.put(&objects.concat()).into_result().unwrap();
    for (level, can_verify) in [(1, false), (2, true)] {
        let mesh = log.state.mesh().at_level(level);
        let found = translate(&mesh, TypeUrl::Listener, &"in/default/vault".into(), None).unwrap();
        let mut listener = Listener::decode(found.resource.body().clone()).unwrap();
        let inbound: v1::Inbound = take_metadata(&mut listener.metadata);
        let (port, rule) = (&inbound.ports[0], &inbound.ports[0].rules[0]);
        assert_eq!(rule.action(), v1::authorization_rule::Action::Deny);
        assert_eq!(
            [port.jwt.is_some(), rule.conditions.is_some()],
            [can_verify; 2]
        );
    }
}
