//! Converts the JSON Schema that `schemars` derives into a [`Shape`].
//!
//! `model::kinds` lists the attributes. An incomplete declaration is a bug and panics, so the tests
//! of the reference and the CRDs find it.

use schemars::{Schema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Field, Presence, Shape};
use crate::kinds::StringFormat;

/// Returns the description and the shape of the struct whose schema `derive` generates.
pub(super) fn root(derive: impl FnOnce(&mut SchemaGenerator) -> Schema) -> (String, Shape) {
    let mut generator = SchemaGenerator::default();
    let schema = derive(&mut generator).to_value();
    let converter = Converter {
        definitions: generator.definitions(),
        attributes: &Value::Null,
        variants: &Value::Null,
    };
    (description(&schema), converter.shape(&schema))
}

#[derive(Clone, Copy)]
struct Converter<'a> {
    /// The schemas of named types.
    definitions: &'a Map<String, Value>,
    /// The schema of the enclosing field. Its attributes also apply within options and lists.
    attributes: &'a Value,
    /// The variants that the next tagged enum may have, or null for all.
    variants: &'a Value,
}

impl<'a> Converter<'a> {
    fn shape(self, schema: &'a Value) -> Shape {
        if let Some((_, name)) = schema["$ref"].as_str().and_then(|uri| uri.rsplit_once('/')) {
            let definition = &self.definitions[name];
            // Each untagged enum has its own shape.
            return match name {
                "PortRef" => Shape::PortRef,
                "RetryOn" => Shape::RetryOn(words(definition)),
                _ => self.shape(definition),
            };
        }
        // `Option<T>` adds the type `null` as a second alternative.
        if schema["anyOf"][1]["type"] == "null" {
            return self.shape(&schema["anyOf"][0]);
        }
        match schema["type"].as_str().or(schema["type"][0].as_str()) {
            // A struct without fields has no `properties`.
            Some("object") if schema["properties"].is_object() || schema["order"].is_array() => {
                self.object(schema)
            }
            Some("object") => Shape::Map(self.format("keyFormat"), self.format("format")),
            Some("array") => {
                let min = usize::deserialize(&schema["minItems"]).unwrap_or(0);
                Shape::List(Box::new(self.shape(&schema["items"])), min)
            }
            Some("boolean") => Shape::Bool,
            Some("integer") => integer(schema),
            Some("string") if schema["format"] == "duration" => Shape::Duration,
            Some("string") if words(schema).is_empty() => Shape::Text(self.format("format")),
            Some("string") => Shape::Enum(words(schema)),
            None if is_one_of(schema, "string") => Shape::Enum(words(schema)),
            None if is_one_of(schema, "object") => self.tagged(schema),
            _ => panic!("unsupported type; add a `Shape` for this schema: {schema}"),
        }
    }

    fn object(self, schema: &'a Value) -> Shape {
        assert!(schema["order"].is_array(), "`ordered` is missing: {schema}");
        let names = list(&schema["order"]).iter();
        let names = names.filter(|name| !list(&self.attributes["omit"]).contains(name));
        let fields = names.filter_map(|name| {
            let is_required = list(&schema["required"]).contains(name);
            let name = name.as_str()?;
            // A field with `#[schemars(skip)]` has no property.
            let property = schema["properties"].get(name)?;
            Some(self.field(name, property, &description(property), is_required))
        });
        Shape::Object(fields.collect())
    }

    /// Converts an enum with `#[serde(tag = "type")]` whose variants have one field each.
    fn tagged(self, schema: &'a Value) -> Shape {
        let inner = Self {
            variants: &Value::Null,
            ..self
        };
        let (mut fields, mut variants) = (Vec::new(), Vec::new());
        for variant in list(&schema["oneOf"]) {
            let tag = &variant["properties"]["type"]["const"];
            if self.variants.is_array() && !list(self.variants).contains(tag) {
                continue;
            }
            let properties = variant["properties"].as_object().into_iter().flatten();
            for (name, property) in properties.filter(|(name, _)| *name != "type") {
                fields.push(inner.field(name, property, &description(variant), false));
                variants.push((tag.as_str().unwrap_or_default().to_owned(), name.clone()));
            }
        }
        let tag = Field {
            name: "type".to_owned(),
            shape: Shape::Enum(variants.iter().map(|(tag, _)| tag.clone()).collect()),
            presence: Presence::Required,
            doc: "The type. Set the field of the same name, and no other.".to_owned(),
        };
        fields.insert(0, tag);
        Shape::Tagged(fields, variants)
    }

    fn field(self, name: &str, property: &'a Value, doc: &str, is_required: bool) -> Field {
        let inner = Self {
            attributes: property,
            variants: property.get("variants").unwrap_or(self.variants),
            ..self
        };
        let (doc, default) = doc.rsplit_once(" Default: ").unwrap_or((doc, "none"));
        let presence = if is_required {
            Presence::Required
        } else {
            Presence::Optional(default.trim_end_matches('.').to_owned())
        };
        Field {
            name: name.to_owned(),
            shape: inner.shape(property),
            presence,
            doc: doc.to_owned(),
        }
    }

    fn format(self, attribute: &str) -> StringFormat {
        let format = self.attributes.get(attribute);
        format.map_or(StringFormat::Any, |format| {
            StringFormat::deserialize(format).expect("a format is a `StringFormat`")
        })
    }
}

fn integer(schema: &Value) -> Shape {
    let bound = |name: &str| {
        let bound = schema[name].as_i64();
        i128::from(bound.unwrap_or_else(|| panic!("`range` is missing: {schema}")))
    };
    match (bound("minimum"), bound("maximum")) {
        // A `u16` without a range is a port.
        (0, 65_535) if schema["format"] == "uint16" => Shape::Integer(1, 65_535),
        (min, max) => Shape::Integer(min, max),
    }
}

/// Returns whether a schema is a `oneOf` whose alternatives all have this JSON type.
fn is_one_of(schema: &Value, json_type: &str) -> bool {
    let variants = list(&schema["oneOf"]);
    !variants.is_empty() && variants.iter().all(|variant| variant["type"] == json_type)
}

/// Returns the strings that an enum allows.
fn words(schema: &Value) -> Vec<String> {
    let values = list(&schema["enum"]).iter().chain(schema.get("const"));
    let values = values.filter_map(Value::as_str).map(str::to_owned);
    let alternatives = list(&schema["oneOf"]).iter().chain(list(&schema["anyOf"]));
    values.chain(alternatives.flat_map(words)).collect()
}

/// Returns a doc comment as one line.
fn description(schema: &Value) -> String {
    let doc = schema["description"].as_str();
    let doc = doc.unwrap_or_else(|| panic!("a doc comment is missing: {schema}"));
    doc.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
