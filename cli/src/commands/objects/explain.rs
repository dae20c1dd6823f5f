//! `maille explain`: prints the controllers' documentation of a kind or a field.

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::Printer;
use serde_json::{Value, json};
use xds_api::generated::maille::v1::{self as api, FieldSchema};

use crate::args::objects::Explain;
use crate::util::suggest::closest_match;

/// The width at which descriptions wrap, as in kubectl.
const COLUMNS: usize = 80;

pub(in crate::commands) async fn run(
    args: &Explain,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let mut path = args.path.trim_end_matches('.').split('.');
    let request = api::ExplainRequest {
        kind: path.next().unwrap_or_default().to_owned(),
    };
    let call = async |mut client: Client| client.explain(request.clone()).await;
    let context = format!("cannot explain {}", args.path);
    let response = cluster.request(&context, call).await?;
    let kind = response.schema.unwrap_or_default();
    let field = path.try_fold(&kind, child)?;
    printer.text(&to_json(field), || {
        let mut text = format!("KIND:     {}\n", kind.name);
        text += &format!("VERSION:  {}\n", response.api_version);
        if *field != kind {
            text += &format!("\nFIELD: {}\n", signature(field));
        }
        text += &format!("\nDESCRIPTION:\n{}", description(field));
        if !field.fields.is_empty() {
            text += "\nFIELDS:\n";
        }
        if args.recursive {
            return text + &tree(field, "  ");
        }
        let entry = |field| format!("  {}\n{}", signature(field), description(field));
        text + &field
            .fields
            .iter()
            .map(entry)
            .collect::<Vec<_>>()
            .join("\n")
    })
}

fn child<'a>(parent: &'a FieldSchema, name: &str) -> Outcome<&'a FieldSchema> {
    let found = parent.fields.iter().find(|field| field.name == name);
    found.ok_or_else(|| {
        let names: Vec<&str> = parent
            .fields
            .iter()
            .map(|field| field.name.as_str())
            .collect();
        let hint = match closest_match(name, &names) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None if names.is_empty() => format!("its type is {}", parent.r#type),
            None => format!("its fields are {}", names.join(", ")),
        };
        let message = format!("`{}` has no field `{name}`", parent.name);
        Failure::new(Exit::NotFound, message).hint(hint)
    })
}

fn signature(field: &FieldSchema) -> String {
    let required = if field.required { " -required-" } else { "" };
    format!("{} <{}>{required}", field.name, field.r#type)
}

/// Formats the description and the default as an indented paragraph.
fn description(field: &FieldSchema) -> String {
    let mut paragraph = field.description.clone();
    if !field.default.is_empty() {
        paragraph += &format!(" Default: {}.", field.default);
    }
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => *line += &format!(" {word}"),
            _ => lines.push(format!("    {word}")),
        }
    }
    lines.join("\n") + "\n"
}

fn tree(parent: &FieldSchema, indent: &str) -> String {
    let deeper = format!("{indent}  ");
    let branch = |field| format!("{indent}{}\n", signature(field)) + &tree(field, &deeper);
    parent.fields.iter().map(branch).collect()
}

fn to_json(field: &FieldSchema) -> Value {
    json!({
        "name": field.name,
        "type": field.r#type,
        "required": field.required,
        "default": field.default,
        "description": field.description,
        "fields": field.fields.iter().map(to_json).collect::<Vec<_>>(),
    })
}
