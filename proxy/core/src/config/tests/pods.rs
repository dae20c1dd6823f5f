//! Tests of the configuration that the injector writes for a pod.

use super::check;
use crate::config::{Config, ProxyConfig};

/// A pod's configuration after Kubernetes has substituted its values.
const POD: &str = "
controllers: ['maille.maille-system.svc.cluster.local:4700']
serviceAccountTokenFile: /var/run/maille/identity/token
rootsFile: /var/run/maille/identity/roots.pem
dataDir: /var/run/maille/data/proxy
trustDomain: cluster.local
workload: {namespace: shop, name: web.v1-5d4f, serviceAccount: web, addresses: [10.0.0.7,fd00::7], ports: [{name: http, port: 8080}]}
probes:
- {container: app, kind: readiness, timeout: 1s, http: {port: 8080, path: '/healthz?full=1', scheme: HTTPS, host: '', headers: {X-A: b}}}
- {container: app, kind: startup, http: {port: 8080}}
- {container: db, kind: liveness, timeout: 5s, tcp: {port: 5432}}
- {container: api, kind: startup, timeout: 500ms, grpc: {port: 9000, service: shop.Orders}}
";

#[test]
fn pod_config_round_trips() {
    let config: Config = POD.parse().unwrap();
    insta::assert_snapshot!(config.to_yaml());
    let reparsed: Config = config.to_yaml().parse().unwrap();
    assert_eq!(config.to_yaml(), reparsed.to_yaml());
    assert_eq!(config.pod, reparsed.pod);
    assert_eq!(config.probes, reparsed.probes);
}

#[test]
fn a_header_of_a_probe_may_have_text_outside_ascii() {
    let text = format!(
        "{POD}- {{kind: startup, container: web, http: {{port: 80, headers: {{a: Zoë}}}}}}"
    );
    let config: ProxyConfig = text.parse().unwrap();
    assert!(config.to_yaml().contains("a: Zoë"));
}

#[test]
fn public_settings_omit_the_secrets_of_hooks() {
    let secret = xds_api::hooks::new_secret();
    let http = format!("{{port: 8080, headers: {{authorization: '{secret}'}}}}");
    let text = format!("{POD}- {{container: web-{secret}, kind: pre-stop, http: {http}}}");
    let config: ProxyConfig = text.parse().unwrap();
    assert_eq!(config.to_yaml().matches(&secret).count(), 2);
    let public = config.to_public_yaml();
    assert!(public.contains("container: web\n"), "{public}");
    assert!(!public.contains(&secret), "{public}");
}

#[test]
fn only_a_sidecar_with_a_drain_delay_is_non_native() {
    let check = |text: &str| text.parse::<Config>().unwrap().is_non_native_sidecar();
    assert!(!check(POD));
    assert!(check(&format!("{POD}drainDelay: 5s")));
}

#[test]
fn pod_requires_addresses() {
    let without_addresses = POD.replace("addresses: [10.0.0.7,fd00::7], ", "");
    check(
        &without_addresses,
        &["workload.addresses: is missing; set it to the pod's IP addresses (status.podIPs)"],
    );
}

#[test]
fn pod_requires_the_values_that_a_join_token_would_supply() {
    check(
        "
joinToken: x
serviceAccountTokenFile: /token
workload: {namespace: shop, name: web-1, addresses: [10.0.0.7]}
",
        &[
            "rootsFile: is missing; a pod needs the root certificates to verify the first controller that it contacts",
        ],
    );
    check(
        "
joinToken: x
serviceAccountTokenFile: /token
rootsFile: /roots
workload: {namespace: shop, name: web-1, addresses: [10.0.0.7]}
",
        &[
            "workload.serviceAccount: is missing; it determines the pod's identity",
            "serviceAccountTokenFile: cannot be combined with a join token; remove one of them",
            "controllers: is missing; it is required with serviceAccountTokenFile",
            "trustDomain: is missing; it is required with serviceAccountTokenFile",
        ],
    );
    check(
        "
controllers: [c1:4700]
rootsFile: /roots
workload: {namespace: shop, name: web.1, addresses: [10.0.0.7]}
",
        &[
            "rootsFile: is only valid with serviceAccountTokenFile; a join token identifies the root CA itself",
            "workload.name: \"web.1\": must be 1 to 63 characters of a-z, 0-9 and -, and must not start or end with -",
        ],
    );
}

#[test]
fn container_probes_are_validated() {
    let probes =
        |probes: &str| format!("{}probes:\n{probes}", &POD[..POD.find("probes:").unwrap()]);
    check(
        &probes(
            "
- {container: app, kind: readiness, tcp: {port: 1}, http: {port: 1}}
- {container: app, kind: ready}
- {kind: liveness, http: {scheme: http, path: 'a b', headers: {'a b': c}}}
- {container: app, kind: startup, tcp: {port: 0}}
- {container: db, kind: startup, tcp: {port: 1}}
- {container: db, kind: startup, tcp: {port: 2}, timeout: 1ms}
",
        ),
        &[
            "probes[0].http: cannot be combined with tcp; remove one of them",
            "probes[1].kind: \"ready\": must be startup, readiness, liveness, post-start or pre-stop",
            "probes[1].http: is missing; set one of http, grpc and tcp",
            "probes[2].container: is missing",
            "probes[2].http.port: is missing",
            "probes[2].http.path: \"/a b\": is not a valid request path",
            "probes[2].http.scheme: \"http\": must be HTTP or HTTPS",
            "probes[2].http.headers: a b: \"c\" is not a valid header",
            "probes[3].tcp.port: 0: must be an integer from 1 to 65535",
            "probes[5].timeout: 1ms: must be between 100ms and 3600s",
            "probes: the startup probe of db is listed twice",
        ],
    );
}
