//! Lists of objects: `kind: List`, typed lists such as `ServiceList`, and the JSON of `maille get`.

use super::node::{self, Node, NodeExt, Value};

/// Calls `visit` with the document, or with every object in it if it is a list.
pub(super) fn for_each_object(mut document: Node, visit: &mut impl FnMut(Node)) {
    let Some(item_kind) = item_kind(&document).map(str::to_owned) else {
        return visit(document);
    };
    let Some((_, items)) = document.remove("items") else {
        return;
    };
    let Value::List(items) = items.value else {
        return;
    };
    let version = document.get("apiVersion").and_then(Node::text);
    for mut item in items {
        // The API server omits the type of the items in a typed list.
        if let Some(version) = version.filter(|_| !item_kind.is_empty())
            && item.get("kind").is_none()
            && let Value::Map(entries) = &mut item.value
        {
            entries.push(node::entry("apiVersion", &version.into()));
            entries.push(node::entry("kind", &item_kind.as_str().into()));
        }
        for_each_object(item, visit);
    }
}

/// Returns the kind of a list's items, which is empty if they may have any kind.
fn item_kind(document: &Node) -> Option<&str> {
    if !matches!(document.get("items")?.value, Value::List(_) | Value::Null) {
        return None;
    }
    let is_short = |text: &&str| text.len() <= super::schema::MAX_WORD_LEN;
    let version = document.get("apiVersion").and_then(Node::text);
    match document.get("kind") {
        None => Some(""),
        // Both texts are copied into every item.
        Some(kind) if version.iter().all(is_short) => {
            kind.text().filter(is_short)?.strip_suffix("List")
        }
        Some(_) => None,
    }
}
