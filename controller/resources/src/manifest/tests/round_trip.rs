//! Checks that the types read every document that a schema allows, and reject unknown fields.

use proptest::{prelude::*, strategy::BoxedStrategy};
use schemars::JsonSchema;
use serde_json::{Map, Value, json};

use crate::kinds::mesh_settings::Defaults;
use crate::kinds::{Metadata, StringFormat};
use crate::manifest::schema::{self, Field, Presence, Shape};
use crate::{AnyObject, Kind};

/// Generates any value that is valid for a shape.
fn value(shape: &'static Shape) -> BoxedStrategy<Value> {
    match shape {
        Shape::Object(fields) => object(fields, &[]),
        Shape::Tagged(fields, variants) => object(fields, variants),
        Shape::List(item, min) => prop::collection::vec(value(item), *min..min + 2)
            .prop_map(Value::from)
            .boxed(),
        Shape::Map(..) => Just(json!({"app": "web"})).boxed(),
        Shape::Text(format) => Just(Value::from(sample(*format))).boxed(),
        Shape::Bool => any::<bool>().prop_map(Value::from).boxed(),
        Shape::Integer(min, max) => {
            let (min, max) = (i64::try_from(*min).unwrap(), i64::try_from(*max).unwrap());
            (min..=max).prop_map(Value::from).boxed()
        }
        Shape::Enum(words) => prop::sample::select(words.clone())
            .prop_map(Value::from)
            .boxed(),
        Shape::Duration => prop::sample::select(vec!["10s", "1h30m", "250ms"])
            .prop_map(Value::from)
            .boxed(),
        Shape::PortRef => prop_oneof![Just(json!(8080)), Just(json!("http"))].boxed(),
        Shape::RetryOn(words) => prop_oneof![
            prop::sample::select(words.clone()).prop_map(Value::from),
            Just(json!(503))
        ]
        .boxed(),
    }
}

fn object(fields: &'static [Field], variants: &'static [(String, String)]) -> BoxedStrategy<Value> {
    let mut strategy = Just(Map::new()).boxed();
    for field in fields {
        let is_optional = field.presence != Presence::Required;
        let is_present = any::<bool>().prop_map(move |is_present| is_present || !is_optional);
        strategy = (strategy, is_present, value(&field.shape))
            .prop_map(|(mut map, is_present, value)| {
                if is_present {
                    map.insert(field.name.clone(), value);
                }
                map
            })
            .boxed();
    }
    if variants.is_empty() {
        return strategy.prop_map(Value::Object).boxed();
    }
    let chosen = |(tag, name): &'static (String, String)| {
        let field = fields.iter().find(|field| field.name == *name).unwrap();
        value(&field.shape)
            .prop_map(move |value| json!({"type": tag, name: value}))
            .boxed()
    };
    prop::strategy::Union::new(variants.iter().map(chosen)).boxed()
}

const fn sample(format: StringFormat) -> &'static str {
    match format {
        StringFormat::Any
        | StringFormat::Label
        | StringFormat::Subdomain
        | StringFormat::LabelKey => "some",
        StringFormat::LabelValue
        | StringFormat::AnnotationKey
        | StringFormat::PortName
        | StringFormat::HeaderName
        | StringFormat::HeaderValue
        | StringFormat::ValuePattern
        | StringFormat::Hostname => "some",
        StringFormat::Path
        | StringFormat::FullPath
        | StringFormat::PathPrefix
        | StringFormat::PathValue
        | StringFormat::PathPattern => "/some",
        StringFormat::Method => "GET",
        StringFormat::ServerName | StringFormat::HostPattern => "*.example",
        StringFormat::Origin => "https://*.example:8443",
        StringFormat::Address => "192.0.2.1",
        StringFormat::SocketAddress => "[::1]:80",
        StringFormat::Cidr4 | StringFormat::Network => "10.0.0.0/16",
        StringFormat::Cidr6 => "fd00::/64",
        StringFormat::IdentityPattern => "spiffe://test.mesh/ns/a/sa/b",
        StringFormat::TrustDomain => "east.test",
        StringFormat::HostPort => "east.test:4700",
        StringFormat::Locality => "eu/a",
        StringFormat::Timestamp => "2030-01-31T17:00:00Z",
    }
}

#[test]
fn valid_documents_deserialize_and_round_trip() {
    for kind in Kind::ALL {
        let config = ProptestConfig {
            cases: 60,
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        proptest!(config, |(spec in value(schema::spec(kind)))| {
            let document = json!({
                "apiVersion": kind.api_version(),
                "kind": kind.name(),
                "metadata": {"name": "some"},
                "spec": spec,
            });
            let object = AnyObject::from_json(kind, &document.to_string());
            prop_assert!(object.is_ok(), "{document}\n{:?}", object.err().map(|error| {
                std::error::Error::source(&error).map(ToString::to_string)
            }));
            let json = object.unwrap().to_json();
            let again = AnyObject::from_json(kind, &json).unwrap();
            prop_assert_eq!(again.to_json(), json);
        });
    }
}

#[test]
fn every_type_rejects_unknown_fields() {
    let mut generator = schemars::SchemaGenerator::default();
    let specs = Kind::ALL.map(|kind| kind.json_schema(&mut generator).to_value());
    let types = specs.iter().chain(generator.definitions().values());
    for schema in types.filter(|schema| schema["type"] == "object") {
        assert_eq!(schema["additionalProperties"], false, "{schema}");
    }
}

/// Fields that occur only in stored objects. Users do not write them.
const OBSERVED: [&str; 9] = [
    "clusterIPs",
    "creationTimestamp",
    "exposure",
    "internalTrafficPolicy",
    "keyId",
    "kubernetesOnly",
    "problem",
    "refused",
    "skippedUsers",
];

/// A field with `#[schemars(skip)]` is in its type's `order`, but not in its `properties`.
#[test]
fn the_schemas_skip_only_observed_fields() {
    let mut generator = schemars::SchemaGenerator::default();
    let specs = Kind::ALL.map(|kind| kind.json_schema(&mut generator).to_value());
    let metadata = Metadata::json_schema(&mut generator).to_value();
    let types = specs.iter().chain(generator.definitions().values());
    for schema in types.chain([&metadata]) {
        for name in schema["order"].as_array().into_iter().flatten() {
            let name = name.as_str().unwrap();
            let is_skipped = schema["properties"].get(name).is_none();
            assert!(
                !is_skipped || OBSERVED.contains(&name),
                "`{name}` is skipped: {schema}"
            );
        }
    }
}

/// Both are read as `ValueMatch`, but `queryParams` has the schema of `QueryParamMatch`.
#[test]
fn query_parameter_matches_have_the_fields_of_header_matches() {
    let names = |path: &str| {
        let fields = schema::spec(Kind::HttpRoute).at(path).fields();
        let mut names: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
        names.sort_unstable();
        names
    };
    assert_eq!(
        names("rules.matches.queryParams"),
        names("rules.matches.headers")
    );
}

/// `Defaults` has the schema of `TrafficPolicySpec`. serde's error lists the fields of the type.
#[test]
fn the_mesh_defaults_have_the_fields_of_a_traffic_policy() {
    let error = serde_json::from_value::<Defaults>(json!({"unknown": 1})).unwrap_err();
    let error = error.to_string();
    let mut actual: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
    let fields = schema::spec(Kind::MeshSettings).at("defaults").fields();
    let mut expected: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
    actual.sort_unstable();
    expected.sort_unstable();
    assert_eq!(actual, expected);
}
