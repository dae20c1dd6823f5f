//! Marks workloads for the injector, or takes the mark away, in texts that people keep: order, comments and everything unknown stay as they are.

mod edit;
mod tree;

use std::ops::Range;

use edit::Edits;
use tree::{Entry, Node, Shape};

pub use tree::Unreadable;

/// The annotation, or label, that the injector asks for.
pub(crate) const MARK: &str = "maille.dev/inject";
/// Its value where a sidecar is wanted.
const ENABLED: &str = "enabled";

/// What is done with every workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// It shall have a sidecar.
    Inject,
    /// It shall be as it was.
    Uninject,
}

/// What became of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// `deployment/web`.
    pub object: String,
    /// Why it stays as it is; nothing where it was changed.
    pub skipped: Option<&'static str>,
}

/// Changes every workload in a text of YAML or JSON documents.
///
/// # Errors
/// The text is neither.
pub fn change(text: &str, wish: Wish) -> Result<(String, Vec<Done>), Unreadable> {
    let mut edits = Edits::new(text);
    let mut done = Vec::new();
    for document in tree::read(text)? {
        object(&document, wish, &mut edits, &mut done);
    }
    Ok((edits.apply(), done))
}

fn object(node: &Node, wish: Wish, edits: &mut Edits<'_>, done: &mut Vec<Done>) {
    let kind = node.text(&["kind"]).unwrap_or_default();
    if let (true, Some(Shape::List(items))) = (
        kind.ends_with("List"),
        node.at(&["items"]).map(|items| &items.shape),
    ) {
        for item in items {
            object(item, wish, edits, done);
        }
        return;
    }
    if kind.is_empty() {
        return;
    }
    let name = node
        .text(&["metadata", "name"])
        .or_else(|| node.text(&["metadata", "generateName"]));
    let skipped = match marked(kind) {
        None => Some("this kind has no pods"),
        Some(path) => match (node.at(path), wish) {
            (None, _) => Some("it has no pod template"),
            (Some(template), Wish::Inject) => inject(template, edits).err(),
            (Some(template), Wish::Uninject) => uninject(template, edits).err(),
        },
    };
    done.push(Done {
        object: format!("{}/{}", kind.to_lowercase(), name.unwrap_or("?")),
        skipped,
    });
}

/// Where the object is whose metadata has the mark: the pod, its template, or the namespace.
fn marked(kind: &str) -> Option<&'static [&'static str]> {
    match kind {
        "Pod" | "Namespace" => Some(&[]),
        "Deployment"
        | "StatefulSet"
        | "DaemonSet"
        | "ReplicaSet"
        | "ReplicationController"
        | "Job" => Some(&["spec", "template"]),
        "CronJob" => Some(&["spec", "jobTemplate", "spec", "template"]),
        _ => None,
    }
}

fn inject(template: &Node, edits: &mut Edits<'_>) -> Result<(), &'static str> {
    if template.text(&["spec", "hostNetwork"]) == Some("true") {
        return Err("it uses hostNetwork, so a sidecar cannot intercept its traffic");
    }
    if template.text(&["metadata", "labels", MARK]) == Some("disabled") {
        return Err("its label maille.dev/inject is set to disabled");
    }
    match template.text(&["metadata", "annotations", MARK]) {
        Some(ENABLED) => return Err("injection is already enabled"),
        Some("disabled") => return Err("its annotation maille.dev/inject is set to disabled"),
        _ => {}
    }
    // The deepest map that is there gets what is missing below it.
    let path = ["metadata", "annotations", MARK];
    let mut place = template;
    for (depth, name) in path.iter().enumerate() {
        let missing = &path[depth..];
        let entry = match &place.shape {
            Shape::Map(entries) => entries.iter().find(|entry| entry.key == *name),
            Shape::Alias => return Err("its metadata is a YAML alias; expand the alias first"),
            _ => return Err("its metadata is not a map"),
        };
        let Some(entry) = entry else {
            edits.add(place, missing, ENABLED);
            return Ok(());
        };
        if entry.value.is_null() || depth == path.len() - 1 {
            edits.replace(entry, &missing[1..], ENABLED);
            return Ok(());
        }
        place = &entry.value;
    }
    Ok(())
}

fn uninject(template: &Node, edits: &mut Edits<'_>) -> Result<(), &'static str> {
    if template.text(&["metadata", "annotations", MARK]) == Some("disabled") {
        return Err("its annotation maille.dev/inject is already set to disabled");
    }
    let mut place = template;
    // What has nothing but the mark was made with it, and goes with it; braces in a block were there before.
    let mut going: Option<(&Node, usize)> = None;
    for name in ["metadata", "annotations", MARK] {
        let Shape::Map(entries) = &place.shape else {
            return Err("it has no maille.dev/inject annotation");
        };
        let found = entries.iter().position(|entry| entry.key == name);
        let index = found.ok_or("it has no maille.dev/inject annotation")?;
        let braces = place.flow && going.is_some_and(|(above, _)| !above.flow);
        if entries.len() > 1 || going.is_none() || braces {
            going = Some((place, index));
        }
        place = &entries[index].value;
    }
    if let Some((map, index)) = going {
        edits.remove(map, index);
    }
    Ok(())
}

/// The bytes of an entry, from its key to the end of its value.
fn extent(entry: &Entry) -> Range<usize> {
    entry.at.start..entry.value.at.end.max(entry.at.end)
}

#[cfg(test)]
mod tests;
