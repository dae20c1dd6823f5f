//! The schema that `maille explain` shows, derived from the one that validates manifests.

use xds_api::maille::v1::{ExplainResponse, FieldSchema};

use controller_model::Kind;
use controller_model::manifest::reference;
use controller_model::manifest::schema::{self, Field, Presence, Shape};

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
        object("metadata", identity, fields(&schema::METADATA)),
        object(
            kind.body_field(),
            "The desired state.",
            fields(schema::spec(kind)),
        ),
    ];
    ExplainResponse {
        api_version: kind.api_version().to_owned(),
        schema: Some(object(kind.name(), schema::description(kind), parts)),
    }
}

fn fields(shape: &Shape) -> Vec<FieldSchema> {
    let schema = |field: &Field| FieldSchema {
        name: field.name.clone(),
        r#type: type_name(&field.shape),
        required: field.presence == Presence::Required,
        default: match &field.presence {
            Presence::Optional(default) => default.clone(),
            Presence::Required => String::new(),
        },
        description: field.doc.clone(),
        fields: fields(&field.shape),
    };
    shape.fields().iter().map(schema).collect()
}

fn type_name(shape: &Shape) -> String {
    match shape {
        Shape::Object(_) | Shape::Tagged(..) => "object".to_owned(),
        Shape::List(item, _) => format!("list of {}", type_name(item)),
        scalar => reference::describe(scalar).replace('`', ""),
    }
}
