//! Adds or removes the injection annotation by editing the text of a file, so that its order, its
//! comments and its unknown fields stay as they are.
//!
//! The result is parsed again, and is returned only if nothing but the annotation has changed.

mod annotation;
mod edit;
mod other_meshes;
mod targets;
mod verify;

use serde_json::Value;
use xds_api::yaml::{self, Budget, Document};

use edit::TextEdits;
pub(crate) use other_meshes::other_mesh_warnings;

/// The annotation or label that enables injection.
pub(crate) const INJECT_KEY: &str = "maille.dev/inject";
/// The value that requests a sidecar.
const ENABLED: &str = "enabled";
/// Each pass expands one level of aliases around a pod template. Real files have one or two.
const MAX_PASSES: usize = 16;

/// The edit to apply to every workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectAction {
    /// Add the annotation.
    Inject,
    /// Remove the annotation.
    Uninject,
}

/// The result for one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EditResult {
    /// The object, such as `deployment/web`.
    pub object: String,
    /// The reason for skipping the object, or `None` if it was changed.
    pub skipped: Option<&'static str>,
}

/// The reason why a file cannot be changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InjectError {
    /// The text cannot be parsed.
    #[error("invalid YAML or JSON")]
    Invalid(#[from] yaml::Error),
    /// No edit was found that changes only the annotation.
    #[error(
        "the edit would change more than the annotation maille.dev/inject; edit the file by hand"
    )]
    Unsafe,
}

/// Edits every workload in a stream of YAML or JSON documents.
///
/// # Errors
/// Fails if the text cannot be parsed, or cannot be edited safely.
pub(crate) fn rewrite(
    text: &str,
    action: InjectAction,
) -> Result<(String, Vec<EditResult>), InjectError> {
    // The edits find lines by their LF, so a CR without one is converted.
    let lines = Vec::from_iter(text.split("\r\n").map(|line| line.replace('\r', "\n")));
    let mut current = lines.join("\r\n");
    for _ in 0..MAX_PASSES {
        let mut pass = EditPass::new(&current);
        let mut budget = Budget::for_filter(current.len());
        for (index, document) in yaml::parse(&current, &mut budget).enumerate() {
            pass.edit(index, &document?, action);
        }
        if pass.expansions.is_empty() {
            let edited = pass.edits.apply();
            verify::only_annotations_differ(text, &edited, &pass.changed, action)?;
            return Ok((edited, pass.results));
        }
        current = pass.expansions.apply();
    }
    Err(InjectError::Unsafe)
}

/// One attempt to edit a text.
struct EditPass<'a> {
    edits: TextEdits<'a>,
    /// Replaces the aliases through which an edit would reach a second place. If there are any,
    /// they are applied instead of `edits`, and another pass follows.
    expansions: TextEdits<'a>,
    /// The JSON pointer of each edited template, in the list of all documents.
    changed: Vec<String>,
    results: Vec<EditResult>,
}

impl<'a> EditPass<'a> {
    const fn new(text: &'a str) -> Self {
        Self {
            edits: TextEdits::new(text),
            expansions: TextEdits::new(text),
            changed: Vec::new(),
            results: Vec::new(),
        }
    }

    fn edit(&mut self, index: usize, document: &Document, action: InjectAction) {
        let json = document.root.clone().merged().to_json();
        let mut touched = Vec::new();
        for target in targets::find(&json) {
            let edited = target.template.and_then(|path| {
                let pointer = xds_api::pod_templates::pointer(&path);
                let template = json.pointer(&pointer).unwrap_or(&Value::Null);
                let node = annotation::descend(&document.root, &path);
                let node = node.ok_or(targets::NO_TEMPLATE)?;
                touched.push(match action {
                    InjectAction::Inject => annotation::add(node, template, &mut self.edits)?,
                    InjectAction::Uninject => annotation::remove(node, template, &mut self.edits)?,
                });
                self.changed.push(format!("/{index}{pointer}"));
                Ok(())
            });
            self.results.push(EditResult {
                object: target.object,
                skipped: edited.err(),
            });
        }
        for (alias, value) in document.aliases() {
            if touched.iter().any(|span| value.span.contains(*span)) {
                let copy = value.clone().merged().to_json();
                self.expansions.push(alias.range(), copy.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests;
