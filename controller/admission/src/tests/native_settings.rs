//! Annotations for the HTTP and TCP limits and the client's address.

use super::*;

const SAMPLES: [(&str, &str); 8] = [
    ("http-max-header-bytes", "8192"),
    ("http-max-headers", "20000"),
    ("http-max-concurrent-streams", "1"),
    ("http-unreachable-timeout", "5s"),
    ("tcp-dead-peer-timeout", "15m"),
    ("forwarded-for", "off"),
    ("preserve-source-ports", "5432, 80,80"),
    ("proxy-protocol-ports", "25"),
];

fn annotated(settings: &[(&str, &str)]) -> Value {
    let mut pod = web();
    for (name, value) in settings {
        pod["metadata"]["annotations"][format!("config.maille.dev/{name}")] = json!(value);
    }
    pod
}

fn container<'a>(pod: &'a Value, name: &str) -> &'a Value {
    let mut containers = skip::containers(&pod["spec"]);
    containers
        .find(|container| container["name"] == name)
        .unwrap()
}

fn rejection(injector: &Injector, pod: &Value) -> String {
    match inject(injector, pod) {
        InjectOutcome::Rejected(problems) => problems.iter().map(ToString::to_string).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_annotated_fields_reach_the_configuration() {
    let check = |settings: &[(&str, &str)], http: Value, client_address: Value| {
        let (pod, _) = injected(&injector(|_| ()), &annotated(settings));
        let text = container(&pod, "maille-proxy")["args"][2].as_str().unwrap();
        let configuration: Value = serde_saphyr::from_str(text).unwrap();
        assert_eq!(configuration["http"], http);
        assert_eq!(configuration["clientAddress"], client_address);
    };
    check(&[], Value::Null, Value::Null);
    check(&SAMPLES[1..2], json!({"maxHeaders": 20000}), Value::Null);
    check(
        &SAMPLES,
        json!({
            "maxHeaderBytes": 8192, "maxHeaders": 20000, "maxConcurrentStreams": 1,
            "unreachableTimeout": "5000ms",
        }),
        json!({"forwardedFor": "off", "preservePorts": [80, 5432], "proxyProtocolPorts": [25]}),
    );
}

#[test]
fn invalid_values_are_rejected_with_the_valid_ones() {
    for (name, value, expected) in [
        ("http-max-header-bytes", "8191", "from 8192 to 4194304"),
        ("http-max-header-bytes", "1Mi", "from 8192 to 4194304"),
        ("http-max-headers", "20001", "from 100 to 20000"),
        ("http-max-concurrent-streams", "0", "from 1 to 100000"),
        ("http-unreachable-timeout", "4s", "at least `5s`"),
        ("tcp-dead-peer-timeout", "16m", "maximum of 900s"),
        ("forwarded-for", "on", "use one of add, append, off"),
        ("preserve-source-ports", "80-90", "`80-90` is not a port"),
        ("proxy-protocol-ports", "25,0", "`0` is not a port"),
    ] {
        let text = rejection(&injector(|_| ()), &annotated(&[(name, value)]));
        assert!(text.contains(name) && text.contains(expected), "{text}");
    }
}

#[test]
fn only_preserving_the_source_address_adds_a_capability_and_a_flag() {
    for (setting, cni) in SAMPLES
        .iter()
        .flat_map(|sample| [(sample, false), (sample, true)])
    {
        let preserves = setting.0 == "preserve-source-ports";
        let (pod, _) = injected(
            &injector(|config| config.cni = cni),
            &annotated(&[*setting]),
        );
        let security = &container(&pod, "maille-proxy")["securityContext"];
        let added = preserves.then_some(["NET_RAW"]);
        assert_eq!(security["capabilities"]["add"], json!(added), "{setting:?}");
        let arguments = container(&pod, "maille-init")["args"].to_string();
        assert_eq!(arguments.contains(r#""--preserve-source""#), preserves);
        let for_node = pod["metadata"]["annotations"]["maille.dev/redirection"].to_string();
        assert_eq!(for_node.contains(" --preserve-source"), preserves && cni);
    }
}

#[test]
fn a_pod_security_level_that_denies_the_capability_causes_a_warning() {
    let labels =
        json!({"maille.dev/inject": "enabled", "pod-security.kubernetes.io/enforce": "baseline"});
    let change = |pod: &mut Value| *pod = annotated(&[("preserve-source-ports", "80")]);
    check(json!({"labels": labels}), change, "denies NET_RAW");
}

#[test]
fn an_envoy_pod_is_rejected_unless_it_clears_the_setting() {
    let with_envoy = |settings: &[(&str, &str)]| {
        let mut pod = annotated(settings);
        pod["metadata"]["annotations"]["maille.dev/sidecar"] = json!("envoy");
        pod
    };
    for (name, value) in SAMPLES {
        let expected = format!("config.maille.dev/{name} of the pod: Envoy does not support");
        let plain = injector(|config| config.envoy_image = Some("envoy:1".to_owned()));
        assert!(rejection(&plain, &with_envoy(&[(name, value)])).starts_with(&expected));
        let with_default = injector(|config| {
            config.envoy_image = Some("envoy:1".to_owned());
            config.defaults.insert(name.to_owned(), value.to_owned());
        });
        assert!(rejection(&with_default, &with_envoy(&[])).starts_with(&expected));
        injected(&with_default, &with_envoy(&[(name, "")]));
    }
}
