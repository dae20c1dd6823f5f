//! Proptest strategies for pods, including unknown fields, empty lists and nulls.

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Map, Value, json};

/// Generates a small JSON value of any type.
fn any_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        "[a-z$(){}\" é]{0,6}".prop_map(Value::from),
    ];
    leaf.prop_recursive(2, 8, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::from),
            btree_map("[a-z]{1,4}", inner, 0..3).prop_map(Value::from_iter),
        ]
    })
}

/// Generates an object with a subset of these fields, plus some unknown ones.
fn object(known: Vec<(&'static str, BoxedStrategy<Value>)>) -> BoxedStrategy<Value> {
    let fields: Vec<_> = known
        .into_iter()
        .map(|(name, value)| option::of(value.prop_map(move |value| (name.to_owned(), value))))
        .collect();
    let unknown = btree_map("x-[a-z]{1,3}", any_value(), 0..2);
    let combined = (fields, unknown).prop_map(|(fields, unknown)| {
        let fields: Map<String, Value> = fields.into_iter().flatten().chain(unknown).collect();
        Value::Object(fields)
    });
    combined.boxed()
}

fn port() -> BoxedStrategy<Value> {
    prop_oneof![
        (1..4000_u16).prop_map(Value::from),
        select(vec!["http", "grpc", "none"]).prop_map(Value::from),
    ]
    .boxed()
}

fn probe() -> BoxedStrategy<Value> {
    let text = |choices: &[&'static str]| select(choices.to_vec()).prop_map(Value::from).boxed();
    let header = json!([{"name": "X-A", "value": "$(b)"}]);
    let http = vec![
        ("port", port()),
        ("path", text(&["/", "up?a=b", "/a b", "/$(A)$$"])),
        ("scheme", text(&["HTTP", "HTTPS"])),
        ("host", text(&["", "example.org"])),
        ("httpHeaders", select(vec![json!([]), header]).boxed()),
    ];
    let handlers = prop_oneof![
        object(http).prop_map(|value| ("httpGet", value)),
        object(vec![("port", port()), ("host", text(&["", "10.0.0.1"]))])
            .prop_map(|value| ("tcpSocket", value)),
        object(vec![
            ("port", port()),
            ("service", text(&["", "shop.Orders"]))
        ])
        .prop_map(|value| ("grpc", value)),
        any_value().prop_map(|value| ("exec", value)),
    ];
    let timings = object(vec![(
        "timeoutSeconds",
        (0..9).prop_map(Value::from).boxed(),
    )]);
    let combined = (handlers, timings).prop_map(|((handler_type, handler), mut probe)| {
        probe[handler_type] = handler;
        probe
    });
    combined.boxed()
}

fn containers(prefix: &'static str, count: std::ops::Range<usize>) -> BoxedStrategy<Value> {
    let ports =
        json!([{"name": "http", "containerPort": 8080}, {"name": "grpc", "containerPort": 9000}]);
    let fields = vec![
        ("ports", select(vec![Value::Null, json!([]), ports]).boxed()),
        ("startupProbe", probe()),
        ("readinessProbe", probe()),
        ("livenessProbe", probe()),
        (
            "lifecycle",
            object(vec![("postStart", probe()), ("preStop", probe())]),
        ),
    ];
    let named = vec(object(fields), count).prop_map(move |mut items| {
        for (index, value) in items.iter_mut().enumerate() {
            value["name"] = json!(format!("{prefix}-{index}"));
        }
        Value::from(items)
    });
    named.boxed()
}

/// Generates a list or map that is populated, empty or null.
fn maybe_empty(full: BoxedStrategy<Value>, empty: Value) -> BoxedStrategy<Value> {
    prop_oneof![2 => full, 1 => Just(empty), 1 => Just(Value::Null)].boxed()
}

pub(super) fn pod() -> impl Strategy<Value = Value> {
    let annotations = btree_map(
        "[a-z]{1,3}/[a-z~]{1,3}",
        "[a-z]{0,3}".prop_map(Value::from),
        0..3,
    );
    let annotations = annotations.prop_map(Value::from_iter).boxed();
    let metadata = object(vec![("annotations", maybe_empty(annotations, json!({})))]);
    let volumes = vec(object(vec![("name", Just(json!("data")).boxed())]), 0..3);
    let spec = object(vec![
        (
            "initContainers",
            maybe_empty(containers("init", 0..3), json!([])),
        ),
        (
            "volumes",
            maybe_empty(volumes.prop_map(Value::from).boxed(), json!([])),
        ),
        (
            "restartPolicy",
            select(vec![json!("Always"), json!("Never")]).boxed(),
        ),
        (
            "terminationGracePeriodSeconds",
            select(vec![Value::Null, json!(0), json!(1), json!(30)]).boxed(),
        ),
    ]);
    let metadata = option::of(maybe_empty(metadata, json!({})));
    (metadata, spec, containers("app", 1..4)).prop_map(|(metadata, mut spec, containers)| {
        spec["containers"] = containers;
        spec["serviceAccountName"] = json!("web");
        let mut pod = json!({"spec": spec});
        if let Some(metadata) = metadata {
            pod["metadata"] = metadata;
        }
        pod
    })
}
