//! Verifies that an edit has changed the injection annotation and nothing else.

use serde_json::Value;
use xds_api::yaml::{self, Budget};

use super::{ENABLED, INJECT_KEY, InjectAction, InjectError};

/// Compares two texts as parsed values. `templates` has the JSON pointers of the edited templates.
pub(super) fn only_annotations_differ(
    before: &str,
    after: &str,
    templates: &[String],
    action: InjectAction,
) -> Result<(), InjectError> {
    let mut before = documents(before)?;
    let mut after = documents(after).map_err(|_| InjectError::Unsafe)?;
    let expected = (action == InjectAction::Inject).then(|| Value::from(ENABLED));
    let has_effect = templates.iter().all(|pointer| {
        before.pointer_mut(pointer).and_then(take_annotation);
        after.pointer_mut(pointer).and_then(take_annotation) == expected
    });
    if has_effect && before == after {
        Ok(())
    } else {
        Err(InjectError::Unsafe)
    }
}

fn documents(text: &str) -> Result<Value, yaml::Error> {
    yaml::parse(text, &mut Budget::for_filter(text.len()))
        .map(|document| Ok(document?.root.merged().to_json()))
        .collect()
}

/// Removes the annotation from a template, and with it the maps that are then empty.
fn take_annotation(template: &mut Value) -> Option<Value> {
    let metadata = template.get_mut("metadata")?;
    let annotations = metadata
        .get_mut("annotations")
        .and_then(Value::as_object_mut);
    let taken = annotations.and_then(|annotations| annotations.remove(INJECT_KEY));
    remove_if_empty(metadata, "annotations");
    remove_if_empty(template, "metadata");
    taken
}

fn remove_if_empty(map: &mut Value, name: &str) {
    let is_empty = map[name].is_null() || map[name].as_object().is_some_and(|map| map.is_empty());
    if let Some(map) = map.as_object_mut().filter(|_| is_empty) {
        map.remove(name);
    }
}
