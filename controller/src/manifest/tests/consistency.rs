//! Checks that the schemas match the serde types: whatever passes validation deserializes, and
//! every field of the types is in a schema.

use proptest::{prelude::*, strategy::BoxedStrategy};
use serde_json::{Map, Value, json};

use crate::{
    manifest::{
        format::StringFormat,
        schema::{Field, Presence, Shape},
        schemas,
    },
    model::{AnyObject, Kind},
};

/// Generates any value that is valid for a shape.
fn value(shape: Shape) -> BoxedStrategy<Value> {
    match shape {
        Shape::Object(fields) => object(fields, &[]),
        Shape::Tagged(fields, variants) => object(fields, variants),
        Shape::List(item, min) => prop::collection::vec(value(*item), min..min + 2)
            .prop_map(Value::from)
            .boxed(),
        Shape::Map(..) => Just(json!({"app": "web"})).boxed(),
        Shape::Text(format) => Just(Value::from(sample(format))).boxed(),
        Shape::Bool => any::<bool>().prop_map(Value::from).boxed(),
        Shape::Integer(min, max) => {
            let (min, max) = (i64::try_from(min).unwrap(), i64::try_from(max).unwrap());
            (min..=max).prop_map(Value::from).boxed()
        }
        Shape::Enum(words) => prop::sample::select(words.to_vec())
            .prop_map(Value::from)
            .boxed(),
        Shape::Duration => prop::sample::select(vec!["10s", "1h30m", "250ms"])
            .prop_map(Value::from)
            .boxed(),
        Shape::PortRef => prop_oneof![Just(json!(8080)), Just(json!("http"))].boxed(),
        Shape::RetryOn(words) => prop_oneof![
            prop::sample::select(words.to_vec()).prop_map(Value::from),
            Just(json!(503))
        ]
        .boxed(),
    }
}

fn object(
    fields: &'static [Field],
    variants: &'static [(&'static str, &'static str)],
) -> BoxedStrategy<Value> {
    let mut strategy = Just(Map::new()).boxed();
    for field in fields {
        let is_optional = field.presence != Presence::Required;
        let is_present = any::<bool>().prop_map(move |is_present| is_present || !is_optional);
        strategy = (strategy, is_present, value(field.shape))
            .prop_map(|(mut map, is_present, value)| {
                if is_present {
                    map.insert(field.name.to_owned(), value);
                }
                map
            })
            .boxed();
    }
    if variants.is_empty() {
        return strategy.prop_map(Value::Object).boxed();
    }
    let chosen = |variant: &(&'static str, &'static str)| {
        let field = fields.iter().find(|field| field.name == variant.1).unwrap();
        let (tag, name) = *variant;
        value(field.shape)
            .prop_map(move |value| json!({"type": tag, name: value}))
            .boxed()
    };
    prop::strategy::Union::new(variants.iter().map(chosen)).boxed()
}

const fn sample(format: StringFormat) -> &'static str {
    match format {
        StringFormat::Any
        | StringFormat::ApiGroup
        | StringFormat::Label
        | StringFormat::Subdomain
        | StringFormat::LabelKey => "some",
        StringFormat::LabelValue
        | StringFormat::AnnotationKey
        | StringFormat::PortName
        | StringFormat::HeaderName
        | StringFormat::HeaderValue
        | StringFormat::Hostname => "some",
        StringFormat::Path
        | StringFormat::FullPath
        | StringFormat::PathPrefix
        | StringFormat::PathValue
        | StringFormat::PathPattern => "/some",
        StringFormat::Method => "GET",
        StringFormat::ServerName => "*.example",
        StringFormat::Origin => "https://*.example:8443",
        StringFormat::Address => "192.0.2.1",
        StringFormat::SocketAddress => "[::1]:80",
        StringFormat::Cidr4 => "10.0.0.0/16",
        StringFormat::Cidr6 => "fd00::/64",
        StringFormat::IdentityPattern => "spiffe://test.mesh/ns/a/sa/b",
        StringFormat::Locality => "eu/a",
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
        proptest!(config, |(spec in value(Shape::Object(schemas::spec(kind))))| {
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

/// Fields that occur only in objects observed in Kubernetes. Users do not write them.
const OBSERVED: [&str; 4] = ["clusterIPs", "exposure", "internalTrafficPolicy", "refused"];

/// Relies on serde listing the known fields in its error for an unknown one.
#[test]
fn the_types_have_no_field_that_the_schemas_lack() {
    let known = |kind: Kind, path: &[&str]| -> Vec<String> {
        let mut inner = json!({"zzz": 1});
        for step in path.iter().rev() {
            inner = if let Some(name) = step.strip_suffix("[]") {
                json!({name: [inner]})
            } else {
                json!({*step: inner})
            };
        }
        let document = json!({
            "apiVersion": kind.api_version(), "kind": kind.name(), "metadata": {"name": "a"}, "spec": inner,
        });
        let error = AnyObject::from_json(kind, &document.to_string()).unwrap_err();
        let text = std::error::Error::source(&error).unwrap().to_string();
        let list = text
            .split("expected")
            .nth(1)
            .unwrap_or_else(|| panic!("{kind} {path:?}: {text}"));
        list.split('`')
            .skip(1)
            .step_by(2)
            .map(str::to_owned)
            .collect()
    };
    fn visit(
        kind: Kind,
        fields: &[Field],
        path: &[&str],
        known: &dyn Fn(Kind, &[&str]) -> Vec<String>,
    ) {
        let mut expected: Vec<String> = fields.iter().map(|field| field.name.to_owned()).collect();
        let mut actual = known(kind, path);
        actual.retain(|field| !OBSERVED.contains(&field.as_str()));
        // All routes share one backend type, but connection routes have no filters.
        actual.retain(|field| !kind.routes_connections() || field != "filters");
        expected.sort();
        actual.sort();
        assert_eq!(expected, actual, "{kind} {path:?}");
        for field in fields {
            let (step, shape) = match field.shape {
                Shape::List(item, _) => (format!("{}[]", field.name), *item),
                shape => (field.name.to_owned(), shape),
            };
            // serde reads a tagged object's tag first and lists no fields. The other test covers
            // those.
            if let Shape::Object(fields) = shape {
                visit(kind, fields, &[path, &[step.as_str()]].concat(), known);
            }
        }
    }
    for kind in Kind::ALL {
        visit(kind, schemas::spec(kind), &[], &known);
    }
}
