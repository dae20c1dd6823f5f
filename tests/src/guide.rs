//! The YAML examples of the docs, for tests that follow a guide.

use anyhow::Context;
use serde_json::Value;

use crate::binaries::repository;

/// Returns the YAML documents of a file below `docs`, or those of a page's `yaml` blocks. Fails if
/// the file is missing or invalid.
pub fn documents(path: &str) -> anyhow::Result<Vec<Value>> {
    let file = repository("docs").join(path);
    let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    if path.ends_with(".yaml") {
        return Ok(serde_saphyr::from_str_multiple(&text)?);
    }
    let mut documents = Vec::new();
    for rest in text.split("```yaml\n").skip(1) {
        let (block, _) = rest.split_once("```").context("a block is not closed")?;
        documents.extend(serde_saphyr::from_str_multiple::<Value, Vec<_>>(block)?);
    }
    Ok(documents)
}

/// Returns the first of the [`documents`] with this kind and name. Fails if there is none.
pub fn object(path: &str, kind: &str, name: &str) -> anyhow::Result<Value> {
    let is_match = |object: &Value| object["kind"] == kind && object["metadata"]["name"] == name;
    let found = documents(path)?.into_iter().find(is_match);
    found.with_context(|| format!("docs/{path} has no {kind} named {name}"))
}
