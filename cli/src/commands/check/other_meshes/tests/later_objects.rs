//! Pods and Servers that are newer than the applied output of `maille migrate linkerd`.

use cli_linkerd::input::LinkerdInput;
use cli_linkerd::source::SourceObject;
use cli_linkerd::translate;

use super::*;

const LINKERD_VERSION: &str = "policy.linkerd.io/v1beta3";
/// Each default policy, with a letter for the clients that it admits: with and without an identity,
/// inside and then outside the cluster.
const DEFAULTS: [(&str, &str); 5] = [
    ("deny", ""),
    ("cluster-authenticated", "a"),
    ("cluster-unauthenticated", "ab"),
    ("all-authenticated", "ac"),
    ("all-unauthenticated", "abcd"),
];

impl Scenario {
    fn add_server(&mut self, name: &str, port: &str, policy: &str) {
        let servers = &mut self.policies.linkerd.servers;
        let created = format!("202{}-01-01T00:00:00Z", servers.len());
        servers.push(json!({
            "metadata": {"namespace": "shop", "name": name, "creationTimestamp": created},
            "spec": {"podSelector": {}, "port": port, "accessPolicy": policy},
        }));
    }

    /// Translates the scenario and `routes`.
    fn output(&self, routes: &[Value]) -> Vec<Value> {
        let servers = self.policies.linkerd.servers.iter();
        let objects = [
            ("v1", "Pod", &self.pod),
            ("v1", "Namespace", &self.namespace),
        ]
        .into_iter()
        .chain(servers.map(|it| (LINKERD_VERSION, "Server", it)))
        .chain(routes.iter().map(|it| (LINKERD_VERSION, "HTTPRoute", it)))
        .map(|(version, kind, object)| {
            let mut object = object.clone();
            (object["apiVersion"], object["kind"]) = (json!(version), json!(kind));
            SourceObject::new(object, "shop")
        });
        let input = LinkerdInput::new(objects.collect(), true).unwrap();
        translate(&input, false).objects.into_values().collect()
    }

    /// Like `kubectl apply`, this deletes nothing.
    fn migrate(&mut self, routes: &[Value]) {
        for policy in self.output(routes) {
            let applied = &mut self.policies.linkerd.applied;
            applied.retain(|it| it.qualified_name() != policy.qualified_name());
            applied.push(policy);
        }
    }

    /// Returns the verdict while Linkerd is installed.
    fn compare(&mut self) -> Verdict {
        self.policies.linkerd.outdated =
            translation::outdated_policies(&self.policies.linkerd.applied, &self.output(&[]));
        self.verdict()
    }

    /// Returns the verdict for a pod that has every kind of protection that Linkerd needs.
    fn verdict(&self) -> Verdict {
        self.with(["ia"; 2]).verdict
    }
}

fn migrated_with_default(policy: &str) -> Scenario {
    let mut scenario = Scenario::new(&[]);
    scenario.namespace["metadata"]["annotations"][DEFAULT_INBOUND_POLICY] = json!(policy);
    scenario.migrate(&[]);
    scenario
}

#[test]
fn stricter_pod_fails_even_after_linkerd_is_removed() {
    // The last default has no translation.
    for (old, admitted) in &DEFAULTS[..4] {
        for (new, allowed) in DEFAULTS {
            let mut scenario = migrated_with_default(old);
            scenario.pod["metadata"]["annotations"][DEFAULT_INBOUND_POLICY] = json!(new);
            let admits_more = admitted.chars().any(|it| !allowed.contains(it));
            assert_eq!(
                scenario.verdict() == Verdict::Failed,
                admits_more,
                "{old}, {new}"
            );
            scenario.migrate(&[]);
            assert_eq!(scenario.verdict(), Verdict::Ok, "{old}, {new}");
        }
    }
}

fn migrated_with_servers() -> Scenario {
    let mut scenario = migrated_with_default("all-authenticated");
    scenario.add_server("web", "http", "cluster-authenticated");
    scenario.add_server("metrics", "metrics", "all-authenticated");
    scenario.migrate(&[]);
    assert_eq!(scenario.compare(), Verdict::Ok);
    scenario
}

#[test]
fn change_fails_until_it_is_translated() {
    let changes: [fn(&mut Scenario); 6] = [
        |it| {
            let ports = ["http", "metrics"].map(|it| json!({"name": it, "containerPort": 8080}));
            it.pod["spec"]["containers"][0]["ports"] = json!(ports);
        },
        |it| it.add_server("admin", "admin", "deny"),
        |it| it.namespace["metadata"]["annotations"][DEFAULT_INBOUND_POLICY] = json!("deny"),
        |it| it.policies.linkerd.servers[0]["spec"]["accessPolicy"] = json!("deny"),
        |it| it.policies.linkerd.servers[0]["spec"]["podSelector"]["matchLabels"]["a"] = json!("b"),
        |it| it.policies.linkerd.applied[2]["spec"]["audit"] = json!(true),
    ];
    for (index, change) in changes.iter().enumerate() {
        let mut scenario = migrated_with_servers();
        change(&mut scenario);
        assert_eq!(scenario.compare(), Verdict::Failed, "{index}");
        scenario.migrate(&[]);
        assert_eq!(scenario.compare(), Verdict::Ok, "{index}");
    }
}

#[test]
fn edited_policy_passes_and_one_without_a_source_fails_until_it_is_adopted() {
    let mut scenario = migrated_with_servers();
    scenario.policies.linkerd.applied[2]["spec"]["rules"] = json!([]);
    assert_eq!(scenario.compare(), Verdict::Ok);
    scenario.policies.linkerd.servers.remove(0);
    assert_eq!(scenario.compare(), Verdict::Failed);
    assert!(
        scenario
            .with(["ia"; 2])
            .detail
            .contains("linkerd-server-web")
    );
    scenario.policies.linkerd.applied[2]["metadata"]["labels"] = json!({});
    assert_eq!(scenario.compare(), Verdict::Ok);
}

#[test]
fn only_the_oldest_server_of_a_port_counts() {
    let mut scenario = Scenario::new(&[]);
    scenario.add_server("open", "http", "all-unauthenticated");
    scenario.add_server("closed", "http", "deny");
    assert!(!scenario.is_reported());
    let unknown = json!({"matchLabels": {"linkerd.io/proxy-deployment": "other"}});
    scenario.policies.linkerd.servers[0]["spec"]["podSelector"] = unknown;
    assert!(scenario.is_reported());
}

#[test]
fn hostnames_of_a_route_warn_until_they_are_acknowledged() {
    let mut scenario = Scenario::new(&[]);
    scenario.add_server("web", "http", "all-authenticated");
    scenario.migrate(&[json!({
        "metadata": {"name": "site"},
        "spec": {"parentRefs": [{"kind": "Server", "name": "web"}], "hostnames": ["a.test"]},
    })]);
    assert_eq!(scenario.verdict(), Verdict::Warning);
    scenario.namespace["metadata"]["annotations"][ACKNOWLEDGED] = json!("hostnames/shop/web");
    assert_eq!(scenario.verdict(), Verdict::Ok);
    assert!(scenario.is_reported());
}

#[test]
fn an_applied_policy_for_the_admin_port_is_not_outdated() {
    let mut scenario = Scenario::new(&[]);
    scenario.policies.linkerd.applied.push(json!({
        "metadata": {"namespace": "shop", "name": "admin", "labels": {GENERATED_LABEL: "linkerd"}},
        "spec": {"ports": [4191], "rules": []},
    }));
    assert_eq!(scenario.compare(), Verdict::Ok);
    scenario.policies.linkerd.applied[0]["spec"]["ports"] = json!([8080]);
    assert_eq!(scenario.compare(), Verdict::Failed);
}
