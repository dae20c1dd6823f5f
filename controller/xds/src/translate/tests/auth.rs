//! Tests that clients which cannot send an external check deny its requests.

use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac;
use xds_api::maille::v1;

use super::authz::rules::WorkloadRules;
use super::capabilities::{manifest, mesh};
use super::*;

/// Returns a mesh in which port 80 of `web` has a policy with these further fields.
fn with_policy(fields: &str) -> TestLog {
    let mut log = mesh();
    let spec = format!(
        "targetRef: {{name: web, port: 80}}, backendRef: {{name: authz, port: 80}}, {fields}"
    );
    let service = manifest(Kind::Service, ("shop", "authz"), "ports: [{port: 80}]");
    let policy = manifest(Kind::ExternalAuthPolicy, ("shop", "web"), &spec);
    log.put(&(service + &policy)).into_result().unwrap();
    log
}

fn get<M: Message + Default>(mesh: &Mesh, dialect: Dialect, kind: TypeUrl, name: &str) -> M {
    let translated = translate(dialect, mesh, kind, &name.into(), None).unwrap();
    M::decode(translated.resource.body().clone()).unwrap()
}

#[test]
fn native_sidecars_get_the_check_and_no_deny_rule() {
    let log = with_policy("exempt: [{paths: [/healthz]}]");
    let name = format!("in/shop/{}", Dialect::Native.name());
    let listener: Listener = get(log.state.mesh(), Dialect::Native, TypeUrl::Listener, &name);
    let metadata = listener.metadata.unwrap().typed_filter_metadata;
    let inbound = v1::Inbound::decode(metadata["maille.v1"].value.clone()).unwrap();
    let port = inbound.ports.iter().find(|it| it.port == 8080).unwrap();
    assert_eq!(port.auth_checks.len(), 1);
    assert_eq!(port.rules, []);
}

#[test]
fn envoy_denies_opaque_connections_and_checks_that_it_cannot_send() {
    let workload = Name::new("shop", Dialect::Envoy.name());
    let name = format!("authz/{workload}:8080/http/external");
    let filter = |log: &TestLog| {
        let config: TypedExtensionConfig =
            get(log.state.mesh(), Dialect::Envoy, TypeUrl::Extension, &name);
        config.typed_config.unwrap()
    };
    assert_eq!(filter(&mesh()), messages::pack(&Rbac::default()));
    let log = with_policy("http: {checkPath: /auth}");
    assert!(filter(&log).type_url.ends_with("ExtAuthz"));
    let deny_all = Rbac {
        rules: Some(authz::rbac::deny_all()),
        shadow_rules: None,
    };
    assert_eq!(
        filter(&with_policy("http: {host: a.test}")),
        messages::pack(&deny_all)
    );

    let mesh = log.state.mesh();
    let rules = WorkloadRules::new(mesh, &workload, &mesh.merged_labels(&workload));
    assert_eq!(
        (
            rules.for_port(8080).len(),
            rules.for_connections(8080).len()
        ),
        (0, 1)
    );
}

/// A changed listener would leave the open connections without the filter.
#[test]
fn envoy_before_1_40_denies_without_a_change_to_its_listener() {
    let workload = Name::new("shop", Dialect::Envoy.name());
    let legacy = |log: &TestLog, kind, name: String| {
        let found = envoy::legacy_resource(log.state.mesh(), kind, &name.into());
        found.unwrap().resource.body().clone()
    };
    let [before, after] = [mesh(), with_policy("http: {checkPath: /auth}")].map(|log| {
        let name = format!("authz/{workload}:8080/http/external");
        let filter = TypedExtensionConfig::decode(legacy(&log, TypeUrl::Extension, name));
        let filter = Rbac::decode(filter.unwrap().typed_config.unwrap().value);
        let listener = legacy(&log, TypeUrl::Listener, format!("in/{workload}"));
        let mut chains = Listener::decode(listener).unwrap().filter_chains;
        chains.retain(|chain| chain.name.contains("http"));
        (chains, filter.unwrap().rules)
    });
    assert_eq!(before.0, after.0);
    assert_eq!((before.1, after.1), (None, Some(authz::rbac::deny_all())));
}

#[test]
fn open_plaintext_connections_and_relative_grpc_paths_are_denied() {
    let mut log = mesh();
    let rules = "action: Deny, rules: [{to: [{paths: [/shop.Cart/Clear]}]}]";
    let strict = "{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, metadata: {name: default}, spec: {mtls: {mode: Strict}}}";
    log.put(&manifest(Kind::AuthorizationPolicy, ("shop", "web"), rules))
        .into_result()
        .unwrap();
    log.put(strict).into_result().unwrap();
    for (dialect, policy) in [
        (Dialect::Envoy, "strict/plaintext"),
        (Dialect::Grpc, "relative/paths"),
    ] {
        let filter = crate::names::AuthzName {
            workload: Name::new("shop", dialect.name()),
            port: 8080,
            is_http: true,
            is_deny: true,
        };
        let rules = authz::rbac::enforced_rules(log.state.mesh(), &filter, dialect).unwrap();
        assert!(rules.policies.contains_key(policy), "{policy}");
    }
}

#[test]
fn proxyless_grpc_servers_deny_every_call() {
    let name = format!("serve/shop/{}/0.0.0.0:8080", Dialect::Grpc.name());
    let denies = |log: TestLog| {
        let listener: Listener = get(log.state.mesh(), Dialect::Grpc, TypeUrl::Listener, &name);
        String::from_utf8_lossy(&listener.encode_to_vec()).contains("external-auth")
    };
    assert_eq!(
        (denies(mesh()), denies(with_policy("timeout: 1s"))),
        (false, true)
    );
}

/// Which routes attach to the authorizer depends on its ports.
#[test]
fn an_edit_of_the_authorizers_service_invalidates_envoys_filter() {
    use crate::invalidation::{ChangeSet, invalidate};

    let mut log = with_policy("http: {checkPath: /auth}");
    let before = log.state.mesh().clone();
    let ports = "ports: [{port: 80, appProtocol: http}]";
    let service = manifest(Kind::Service, ("shop", "authz"), ports);
    log.put(&service).into_result().unwrap();
    let changes = ChangeSet::new(invalidate(&before, log.state.mesh()));
    let name = format!("authz/shop/{}:8080/http/external", Dialect::Envoy.name());
    assert!(changes.affects(Dialect::Envoy, TypeUrl::Extension, &name));
}
