//! Compares servers, which share their blanket policies, with an evaluation of all policies.
#![allow(clippy::unwrap_used)]

use controller_model::ObjectKey;
use controller_model::kinds::Action;
use controller_model::testing::random::for_random_changes;
use controller_model::testing::{TestLog, service};

use super::equivalence::{PortRule, admits_nothing, rules};
use super::*;

const PORT: u16 = 8080;

fn check(mesh: &Mesh, workload: &Name) {
    let mut covering = mesh.policies_of(workload).covering(PORT);
    covering.retain(|policy| !policy.is_audit());
    let applied = mesh.rank_policies(covering).applied;
    let mut expected: Vec<ObjectKey> = applied.iter().map(ServerPolicy::key).collect();
    expected.sort_by_key(|key| (key.kind(), key.name.clone()));

    let server = Server::new(mesh, workload, PORT);
    let listed = Vec::from_iter(server.policies().map(ServerPolicy::key));
    assert_eq!(listed, expected, "{workload}");
    for policy in mesh.server_policies(&workload.namespace) {
        assert_eq!(server.enforces(&policy), expected.contains(&policy.key()));
    }

    let is_closed = mesh.denies_by_default() || applied.iter().any(ServerPolicy::is_allow);
    let denies_all = rules(&applied, Action::Deny, PORT).contains(&PortRule::default());
    assert_eq!(
        admits_nothing(mesh, &server),
        denies_all || (is_closed && rules(&applied, Action::Allow, PORT).is_empty()),
        "{workload}"
    );
}

fn blanket_policy(name: &str, spec: &str) -> String {
    format!(
        "---\n{{apiVersion: maille.dev/v1alpha1, kind: AuthorizationPolicy, \
         metadata: {{name: {name}}}, spec: {{{spec}}}}}\n"
    )
}

#[test]
fn a_server_has_the_policies_of_its_workload() {
    let mut blankets = 0;
    for_random_changes(|_, mesh| {
        for workload in mesh.instances().keys().chain(mesh.workloads().keys()) {
            check(mesh, workload);
            blankets += mesh.blanket_policies(&workload.namespace).count();
        }
    });
    assert!(blankets > 20, "{blankets}");

    for spec in ["action: Deny", "action: Deny, audit: true", "audit: true"] {
        let mut log = TestLog::new();
        let policies = [
            blanket_policy("a", "fallback: true, rules: [{}]"),
            blanket_policy("b", &format!("{spec}, rules: [{{}}]")),
        ];
        log.put(&policies.concat()).into_result().unwrap();
        check(log.state.mesh(), &Name::new("default", "web"));
    }
}

#[test]
fn the_servers_of_a_namespace_share_its_blanket_policies() {
    let mut log = TestLog::new();
    log.put(&[service("web"), service("api")].concat())
        .into_result()
        .unwrap();
    log.put(&blanket_policy("all", "rules: [{}]"))
        .into_result()
        .unwrap();
    let cache = ServerCache::new(log.state.mesh());
    let [web, api] = ["web", "api"].map(|name| cache.get(&(Name::new("default", name), 80)));
    assert_eq!(web[0].policies().count(), 1);
    assert_eq!(web[0].specific_policies().count(), 0);
    assert!(Rc::ptr_eq(&web[0].blanket, &api[0].blanket));
}
