//! Tests of the peers that an Envoy accepts on an opaque port.

use xds_api::envoy::config::core::v3::transport_socket;
use xds_api::envoy::config::listener::v3::filter::ConfigType;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::ClusterSpecifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::DownstreamTlsContext;
use xds_api::envoy::extensions::transport_sockets::tls::v3::common_tls_context::ValidationContextType;

use super::*;

const CALLERS: &str = "callers/shop/web-4:8080";

/// Returns a mesh where the Envoy `web-4` has an opaque port and plaintext is permitted.
fn opaque_mesh() -> TestLog {
    let mut log = without_policies();
    let permissive = "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default, namespace: maille-system}\nspec: {}\n";
    log.run(puts(permissive)).into_result().unwrap();
    let mut opaque = envoy("web-4");
    opaque.generation = 2;
    opaque.ports[0].protocol = controller_model::Protocol::Tcp as i32;
    log.run(Command::Register(opaque)).into_result().unwrap();
    log
}

fn apply_policy(log: &mut TestLog, spec: &str) {
    log.run(puts(&policy(spec))).into_result().unwrap();
}

fn san_patterns(log: &TestLog) -> Vec<String> {
    let secret: Secret = decode_resource(log, TypeUrl::Secret, CALLERS);
    let Some(secret::Type::ValidationContext(context)) = secret.r#type else {
        panic!("{secret:?}")
    };
    assert!(context.trusted_ca.is_some());
    let names = context.match_typed_subject_alt_names.into_iter();
    names
        .map(|san| format!("{:?}", san.matcher.unwrap().match_pattern.unwrap()))
        .collect()
}

#[test]
fn opaque_port_accepts_the_peers_its_rules_allow() {
    let mut text = String::new();
    let mut check = |spec: &str| {
        let mut log = opaque_mesh();
        if !spec.is_empty() {
            apply_policy(&mut log, spec);
        }
        writeln!(text, "{spec}").unwrap();
        let names = san_patterns(&log);
        assert!(!names.is_empty(), "an empty list would accept any peer");
        for name in names {
            writeln!(text, "  {name}").unwrap();
        }
    };
    check("");
    check("{action: Allow}");
    check("{action: Allow, rules: [{from: [{namespaces: [shop]}]}]}");
    check(
        "{action: Allow, rules: [{from: [{identities: ['spiffe://test.mesh/ns/shop/sa/a', 'spiffe://test.mesh/ns/else/sa/b'], namespaces: [shop]}]}]}",
    );
    check("{action: Allow, rules: [{from: [{identities: ['spiffe://other.mesh/*']}]}]}");
    check("{action: Allow, rules: [{from: [{namespaces: [shop]}], to: [{methods: [GET]}]}]}");
    check("{action: Deny, rules: [{from: [{identities: ['*']}]}]}");
    check("{action: Deny, rules: [{from: [{namespaces: [shop]}], to: [{methods: [GET]}]}]}");
    check("{action: Deny, rules: [{from: [{namespaces: [shop]}], to: [{ports: [9]}]}]}");
    insta::assert_snapshot!("callers", text);
}

#[test]
fn audit_policy_does_not_change_allowed_peers() {
    let mut log = opaque_mesh();
    let open = san_patterns(&log);
    apply_policy(
        &mut log,
        "{audit: true, rules: [{from: [{namespaces: [bank]}]}]}",
    );
    assert_eq!(san_patterns(&log), open);
    let enforced = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: yy, namespace: shop}\nspec: {rules: [{from: [{namespaces: [shop]}]}]}\n";
    log.run(puts(enforced)).into_result().unwrap();
    let both = san_patterns(&log);
    log.delete(Kind::AuthorizationPolicy, "shop", "zz")
        .into_result()
        .unwrap();
    assert_eq!(both, san_patterns(&log));
    assert_ne!(both, open);
}

/// Returns the TLS context and target cluster of a filter chain in `web-4`'s inbound listener.
fn chain(log: &TestLog, name: &str) -> (DownstreamTlsContext, String) {
    let listener: Listener = decode_resource(log, TypeUrl::Listener, "in/shop/web-4");
    let mut chains = listener.filter_chains.into_iter();
    let mut chain = chains.find(|chain| chain.name == name).unwrap();
    let Some(ConfigType::TypedConfig(last)) = chain.filters.pop().unwrap().config_type else {
        panic!("{name} unexpectedly ends in an ECDS filter")
    };
    let proxy = TcpProxy::decode(last.value).unwrap();
    let Some(ClusterSpecifier::Cluster(cluster)) = proxy.cluster_specifier else {
        panic!("{proxy:?}")
    };
    let socket = chain.transport_socket.and_then(|socket| socket.config_type);
    let context = socket.map(|transport_socket::ConfigType::TypedConfig(any)| any.value);
    let context = DownstreamTlsContext::decode(context.unwrap_or_default()).unwrap();
    (context, cluster)
}

#[test]
fn rules_apply_in_the_handshake_without_changing_the_listener() {
    let mut log = opaque_mesh();
    let (context, cluster) = chain(&log, "mesh tcp 8080");
    let trusted = context.common_tls_context.unwrap().validation_context_type;
    let Some(ValidationContextType::ValidationContextSdsSecretConfig(secret)) = trusted else {
        panic!("{trusted:?}")
    };
    assert_eq!(secret.name, CALLERS);
    assert_eq!(cluster, "app/shop/web-4:8080");
    let listener = |log: &TestLog| {
        let name = "in/shop/web-4".into();
        let found = translate(log.state.mesh(), TypeUrl::Listener, &name, None).unwrap();
        let link = (TypeUrl::Secret, CALLERS.into());
        assert!(found.links.contains(&link));
        found.resource.version().to_string()
    };
    let before = listener(&log);
    apply_policy(
        &mut log,
        "{action: Deny, rules: [{from: [{namespaces: [else], trustDomains: [test.mesh]}]}]}",
    );
    assert_eq!(listener(&log), before);
}

#[test]
fn plaintext_clients_are_authorized_as_anonymous() {
    let check = |spec: &str, expected: &str| {
        let mut log = opaque_mesh();
        apply_policy(&mut log, spec);
        assert_eq!(chain(&log, "clear tcp 8080").1, expected, "{spec}");
    };
    let served = "app/shop/web-4:8080/clear";
    let denied = BLACKHOLE;
    check(
        "{action: Deny, rules: [{from: [{namespaces: [shop]}]}]}",
        denied,
    );
    check(
        "{action: Deny, rules: [{from: [{namespaces: [shop], trustDomains: [test.mesh]}]}]}",
        served,
    );
    check("{action: Deny, rules: [{}]}", denied);
    check("{action: Deny, rules: [{to: [{methods: [GET]}]}]}", denied);
    check(
        "{action: Allow, rules: [{from: [{namespaces: [shop]}]}]}",
        denied,
    );
    check("{action: Allow, rules: [{to: [{methods: [GET]}]}]}", denied);
    check("{action: Allow, rules: [{}]}", served);
    check("{action: Allow, rules: [{to: [{ports: [8080]}]}]}", served);
}
