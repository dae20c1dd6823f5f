//! The schema that `maille explain` shows, derived from the tables that validate documents.

use xds_api::maille::v1::{ExplainResponse, FieldSchema};

use crate::manifest::schema::{Field, Presence, Shape};
use crate::manifest::{reference, schemas};
use crate::model::Kind;

/// Describes every field of a kind.
pub(in crate::admin) fn explain(kind: Kind) -> ExplainResponse {
    let object = |name: &str, description: &str, fields: Vec<FieldSchema>| FieldSchema {
        name: name.to_owned(),
        r#type: "object".to_owned(),
        required: true,
        default: String::new(),
        description: description.to_owned(),
        fields,
    };
    let identity = "The object's name, namespace, labels and annotations.";
    let parts = vec![
        object("metadata", identity, fields(schemas::METADATA)),
        object("spec", "The desired state.", fields(schemas::spec(kind))),
    ];
    ExplainResponse {
        api_version: kind.api_version().to_owned(),
        schema: Some(object(kind.name(), schemas::description(kind), parts)),
    }
}

fn fields(table: &[Field]) -> Vec<FieldSchema> {
    let schema = |field: &Field| FieldSchema {
        name: field.name.to_owned(),
        r#type: type_name(&field.shape),
        required: field.presence == Presence::Required,
        default: match field.presence {
            Presence::Optional(meaning) => meaning.to_owned(),
            _ => String::new(),
        },
        description: field.doc.to_owned(),
        fields: children(&field.shape),
    };
    table.iter().map(schema).collect()
}

fn children(shape: &Shape) -> Vec<FieldSchema> {
    match shape {
        Shape::Object(table) | Shape::Tagged(table, _) => fields(table),
        Shape::List(item, _) => children(item),
        _ => Vec::new(),
    }
}

fn type_name(shape: &Shape) -> String {
    match shape {
        Shape::Object(_) | Shape::Tagged(..) => "object".to_owned(),
        Shape::List(item, _) => format!("list of {}", type_name(item)),
        scalar => reference::describe(scalar).replace('`', ""),
    }
}
