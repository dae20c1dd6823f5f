//! Reads the Kubernetes objects of `-f`, without a controller.

use std::path::PathBuf;

use cli_core::failure::{Exit, Failure, Outcome};
use serde_json::{Value, json};
use xds_api::yaml::{self, Budget, Key, Node};

use crate::objects::manifests;

/// Passes each object to `add`, whose error gets the file and line. Every object has a `kind`.
pub(super) fn read(
    files: &[PathBuf],
    recursive: bool,
    mut add: impl FnMut(Value) -> Result<(), String>,
) -> Outcome {
    let files = manifests::read(files, recursive)?;
    let mut budget = Budget::for_input(files.iter().map(|it| it.text.len()).sum());
    for file in &files {
        let invalid = |problem: String| {
            Failure::new(
                Exit::Refused,
                format!("cannot read {}: {problem}", file.file),
            )
        };
        for document in yaml::parse(&file.text, &mut budget) {
            let node = document.and_then(yaml::Document::into_node);
            let node = node.and_then(|node| node.reject_duplicate_keys().map(|()| node));
            let node = node.map_err(|error| {
                invalid(error.to_string()).hint("render a Helm chart first, with `helm template`")
            })?;
            if let Some(key) = label_without_value(&node) {
                return Err(invalid(format!(
                    "line {}: the selector's label `{}` has no value; set one, or remove the label",
                    key.position.line, key.name
                )));
            }
            let added = flatten(node.to_json(), "", &Value::Null, &mut add);
            added.map_err(|problem| invalid(format!("line {}: {problem}", node.position.line)))?;
        }
    }
    Ok(())
}

/// Finds a selector's label with nothing after it. Without the label, the selector would match
/// more.
fn label_without_value(node: &Node) -> Option<&Key> {
    if let yaml::Value::List(items) = &node.value {
        return items.iter().find_map(label_without_value);
    }
    node.entries().iter().find_map(|(key, value)| {
        // A Service's selector is a map of labels, and a workload's has these two fields.
        let is_label = |key: &Key| !matches!(&*key.name, "matchLabels" | "matchExpressions");
        if matches!(&*key.name, "selector" | "matchLabels") {
            let mut entries = value.entries().iter();
            if let Some((label, _)) = entries.find(|(key, value)| is_label(key) && value.is_null())
            {
                return Some(label);
            }
        }
        label_without_value(value)
    })
}

/// Adds an object or a list. The items of a list such as `IngressList` need no kind or version.
fn flatten(
    mut document: Value,
    item_kind: &str,
    item_version: &Value,
    add: &mut impl FnMut(Value) -> Result<(), String>,
) -> Result<(), String> {
    let kind = document["kind"]
        .as_str()
        .unwrap_or(item_kind)
        .trim()
        .to_owned();
    let items = if kind.ends_with("List") {
        document.get("items")
    } else {
        Some(&document)
    };
    if let Some(items) = items.and_then(Value::as_array) {
        let kind = kind.strip_suffix("List").unwrap_or_default();
        return items
            .iter()
            .try_for_each(|it| flatten(it.clone(), kind, &document["apiVersion"], add));
    }
    if kind.is_empty() || !document.is_object() {
        return Err("the document has no `kind`; pass only Kubernetes manifests".to_owned());
    }
    if !item_kind.is_empty() && document["apiVersion"].is_null() {
        document["apiVersion"] = item_version.clone();
    }
    document["kind"] = json!(kind);
    add(document)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_selector_cannot_have_a_label_without_a_value() {
        let check = |text: &str, expected: Option<&str>| {
            let node = yaml::parse_one(text).unwrap();
            let found = label_without_value(&node).map(|key| key.name.as_str());
            assert_eq!(found, expected, "{text}");
        };
        check("spec: {podSelector: {matchLabels: {app: }}}", Some("app"));
        check("items: [{spec: {selector: {a: b, c: }}}]", Some("c"));
        check("spec: {selector: {matchLabels: , app: ''}}", None);
        check("metadata: {labels: {app: }}", None);
    }
}
