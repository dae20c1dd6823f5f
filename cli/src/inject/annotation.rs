//! Edits the annotation of one pod template.
//!
//! `template` is the resolved value of the template, and `node` is its syntax tree, with merge keys
//! in place. An edit returns the span of the innermost changed value, or the reason for skipping.

use serde_json::Value;
use xds_api::yaml::{self, Node, Span, Style};

use super::{ENABLED, INJECT_KEY, edit::TextEdits};

const PATH: [&str; 3] = ["metadata", "annotations", INJECT_KEY];

pub(super) fn add(
    node: &Node,
    template: &Value,
    edits: &mut TextEdits<'_>,
) -> Result<Span, &'static str> {
    if template["spec"]["hostNetwork"] == true {
        return Err("it uses hostNetwork, so a sidecar cannot intercept its traffic");
    }
    if template["metadata"]["labels"][INJECT_KEY] == "disabled" {
        return Err("its label maille.dev/inject is set to disabled");
    }
    match template["metadata"]["annotations"][INJECT_KEY].as_str() {
        Some(ENABLED) => return Err("injection is already enabled"),
        Some("disabled") => return Err("its annotation maille.dev/inject is set to disabled"),
        _ => {}
    }
    // The deepest existing map receives the rest of the path.
    let mut current = node;
    for (depth, name) in PATH.iter().enumerate() {
        if !matches!(current.value, yaml::Value::Map(_)) {
            return Err("its metadata is not a map");
        }
        let Some((map, index)) = lookup(current, name) else {
            edits.add(current, &PATH[depth..], ENABLED);
            break;
        };
        current = &map.entries()[index].1;
        if current.is_null() || *name == INJECT_KEY {
            edits.replace(current, &PATH[depth + 1..], ENABLED);
            break;
        }
    }
    Ok(current.span)
}

pub(super) fn remove(
    node: &Node,
    template: &Value,
    edits: &mut TextEdits<'_>,
) -> Result<Span, &'static str> {
    if template["metadata"]["annotations"][INJECT_KEY] == "disabled" {
        return Err("its annotation maille.dev/inject is already set to disabled");
    }
    let mut current = node;
    // A map that holds nothing but the annotation was added with it, and is removed with it.
    let mut removed: Option<(&Node, usize)> = None;
    let mut parent_merges = false;
    for name in PATH {
        let (map, index) = lookup(current, name).ok_or("it has no maille.dev/inject annotation")?;
        // Braces within a block were there before the annotation.
        let outer_style = removed.map(|(outer, _)| outer.style);
        let has_braces = map.style == Style::Flow && outer_style == Some(Style::Block);
        // Removing an entry beside a merge key could uncover a merged entry of the same name.
        let merges = current.entries().iter().any(|(key, _)| key.is_merge);
        if removed.is_none() || map.entries().len() > 1 || has_braces || merges || parent_merges {
            removed = Some((map, index));
        }
        parent_merges = merges;
        current = &map.entries()[index].1;
    }
    if let Some((map, index)) = removed {
        edits.remove(map, index);
    }
    Ok(current.span)
}

/// Follows keys and list indices from a node.
pub(super) fn descend<'a>(node: &'a Node, path: &[String]) -> Option<&'a Node> {
    path.iter().try_fold(node, |node, step| match &node.value {
        yaml::Value::List(items) => items.get(step.parse::<usize>().ok()?),
        _ => lookup(node, step).map(|(map, index)| &map.entries()[index].1),
    })
}

/// Returns the map that defines a key, which may be a merged one, and the index of the entry.
fn lookup<'a>(node: &'a Node, name: &str) -> Option<(&'a Node, usize)> {
    if let yaml::Value::List(merged) = &node.value {
        return merged.iter().find_map(|map| lookup(map, name));
    }
    let entries = node.entries();
    let direct = entries.iter().rposition(|(key, _)| key.name == name);
    let mut merged = entries.iter().filter(|(key, _)| key.is_merge);
    direct
        .map(|index| (node, index))
        .or_else(|| merged.find_map(|(_, maps)| lookup(maps, name)))
}
