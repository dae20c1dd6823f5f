//! Probes with fields that a later Kubernetes may add.

use super::*;

/// Injects a pod with one probe or hook, and returns that and the warnings.
fn inject_probe(field: &str, probe: &Value) -> (Value, Vec<String>) {
    let pointer = format!("/spec/containers/0/{field}");
    let mut pod = web();
    *pod.pointer_mut(&pointer).unwrap() = probe.clone();
    let injector = injector(|_| ());
    let (output, warnings) = injected(&injector, &pod);
    assert_eq!(uninject(&output).unwrap().0, pod);
    assert_eq!(
        inject(&injector, &output),
        InjectOutcome::Skipped(SkipReason::Injected)
    );
    (output.pointer(&pointer).unwrap().clone(), warnings)
}

#[test]
fn a_handler_with_an_unsupported_field_is_unchanged_and_gets_a_warning() {
    let headers = json!([{"name": "a", "value": "", "valueFrom": {}}]);
    for (field, handler_type, name, value) in [
        ("livenessProbe", "grpc", "mode", json!("TLS")),
        ("readinessProbe", "httpGet", "protocol", json!("HTTP2")),
        ("readinessProbe", "httpGet", "scheme", json!("QUIC")),
        ("readinessProbe", "httpGet", "httpHeaders", headers),
        ("startupProbe", "tcpSocket", "future", json!(false)),
        ("lifecycle/preStop", "httpGet", "method", json!("POST")),
    ] {
        let probe = json!({handler_type: {"port": 8080, name: value}});
        let (output, warnings) = inject_probe(field, &probe);
        assert_eq!(output, probe);
        let path = format!("`{}.{handler_type}.{name}`", field.replace('/', "."));
        assert!(
            matches!(&warnings[..], [only] if only.contains(&path)),
            "{warnings:?}"
        );
    }
}

#[test]
fn a_default_does_not_prevent_rewriting_and_a_field_beside_the_handler_survives() {
    for mut probe in [
        json!({"grpc": {"port": 8080, "mode": "Plaintext"}}),
        json!({"httpGet": {"port": 8080, "protocol": "HTTP1"}}),
        json!({"tcpSocket": {"port": 8080, "future": null}}),
    ] {
        probe["futureMillis"] = json!(5);
        let (output, warnings) = inject_probe("livenessProbe", &probe);
        let proxied = json!({"path": "/probe/app/liveness", "port": 4791});
        assert_eq!(output, json!({"httpGet": proxied, "futureMillis": 5}));
        assert!(warnings.is_empty(), "{warnings:?}");
    }
}
