//! `maille describe`: prints objects in detail, in a human-readable form.

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{Printer, eprint};
use cli_core::util::json::ValueExt;
use cli_core::util::yaml::to_yaml_text;
use serde_json::Value;
use xds_api::generated::maille::v1 as api;

use super::get::table;
use crate::args::objects::Describe;
use crate::objects::query::{self, ObjectQuery};

/// The column at which values start, after the longest title.
const TITLE_WIDTH: usize = 14;

pub(in crate::commands) async fn run(
    args: &Describe,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let base = api::GetRequest {
        namespace: args.scope.namespace.clone(),
        all_namespaces: args.scope.all_namespaces,
        ..Default::default()
    };
    let query = ObjectQuery::new(&args.selection, base, cluster).await?;
    let mut found = query.run(cluster).await?;
    if let [missing] = &found.missing[..]
        && query.is_single()
        && args.selection.files.is_empty()
    {
        found.objects = query::siblings(missing, cluster).await;
        let has_prefix = |object: &api::Object| object.name.starts_with(&missing.name);
        found.objects.retain(has_prefix);
        if !found.objects.is_empty() {
            found.missing.clear();
        }
    }
    if !found.objects.is_empty() {
        // The user may be allowed to read the objects, but not to list proxies.
        let proxies = table::lagging_proxies(&found.objects, cluster).await.ok();
        let mut texts = Vec::new();
        for object in &found.objects {
            texts.push(describe(object, proxies.as_deref())? + &in_effect(object, cluster).await);
        }
        printer.text(&(), || texts.join("\n\n"))?;
    } else if found.missing.is_empty() {
        eprint(&args.scope.empty_message());
    }
    query::require_all(&found.missing, cluster).await
}

fn describe(object: &api::Object, proxies: Option<&[api::Proxy]>) -> Outcome<String> {
    let mut value = query::parse(object)?;
    shorten_differences(&mut value);
    let last_change = if object.implicit {
        "none; this object was never applied".to_owned()
    } else {
        format!("mesh index {}, by {}", object.changed_at, object.author)
    };
    let sync = match proxies {
        Some(proxies) => table::sync_status(object.changed_at, proxies),
        None => "unknown; see `maille proxies`".to_owned(),
    };
    let version = value["apiVersion"].text();
    let lines = [
        ("Name:", object.name.clone()),
        ("Namespace:", object.namespace.clone()),
        ("Labels:", pairs(&value["metadata"]["labels"], "=")),
        (
            "Annotations:",
            pairs(&value["metadata"]["annotations"], ": "),
        ),
        ("API Version:", version.to_owned()),
        ("Kind:", object.kind.clone()),
        ("Last Change:", last_change),
        ("Sync:", sync),
        (
            "Warnings:",
            object.cells.last().cloned().unwrap_or_default(),
        ),
    ];
    let mut text: String = lines.map(|(title, value)| entry(title, &value)).concat();
    for (title, part) in [("Spec:", &value["spec"]), ("Status:", &value["status"])] {
        text += &section(title, part)?;
    }
    Ok(text)
}

/// Keeps two conditions from repeating the long text of the warnings.
fn shorten_differences(object: &mut Value) {
    let conditions = object
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten() {
        if condition["reason"] == "ClientsDiffer" {
            condition["message"] = "see the warnings above".into();
        }
    }
}

/// Lists the routes and policies that apply to a Service or a Gateway.
async fn in_effect(object: &api::Object, cluster: &Cluster) -> String {
    if !matches!(&*object.kind, "Service" | "Gateway") {
        return String::new();
    }
    let request = api::InEffectRequest {
        kind: object.kind.clone(),
        namespace: object.namespace.clone(),
        name: object.name.clone(),
    };
    let response = cluster.call(async |mut client: Client| client.in_effect(request.clone()).await);
    let list = |objects: &[api::AppliedObject]| {
        let lines = objects
            .iter()
            .map(|it| format!("{} ({})", it.object, it.scope));
        lines.collect::<Vec<_>>().join("\n")
    };
    let [routes, policies] = match response.await.map(tonic::Response::into_inner) {
        Ok(found) => [list(&found.routes), list(&found.policies)],
        Err(status) => [(); 2].map(|()| format!("unknown; {}", status.message())),
    };
    entry("Routes:", &routes) + &entry("Policies:", &policies)
}

fn pairs(map: &Value, separator: &str) -> String {
    let entries = map.as_object().into_iter().flatten();
    let lines = entries.map(|(key, value)| [key, value.text()].join(separator));
    lines.collect::<Vec<_>>().join("\n")
}

/// Formats a title and a value, whose lines are aligned.
fn entry(title: &str, value: &str) -> String {
    let value = if value.is_empty() { "<none>" } else { value };
    let titles = std::iter::once(title).chain(std::iter::repeat(""));
    let lines = titles.zip(value.lines());
    lines
        .map(|(title, line)| format!("{title:TITLE_WIDTH$}{line}") + "\n")
        .collect()
}

/// Formats part of the object as indented YAML, so that field names match the manifests.
fn section(title: &str, part: &Value) -> Outcome<String> {
    if part.as_object().is_none_or(|fields| fields.is_empty()) {
        return Ok(entry(title, ""));
    }
    let yaml = to_yaml_text(part).context("cannot write the object as YAML")?;
    let lines: String = yaml.lines().flat_map(|line| ["  ", line, "\n"]).collect();
    Ok(format!("{title}\n{lines}"))
}
