//! The examples of the docs, for tests that follow a guide. Paths are relative to `docs`.

use anyhow::Context;
use serde_json::Value;

use crate::binaries::repository;

/// Returns the code blocks of a page that are in this language. Fails if the page is missing.
pub fn blocks(path: &str, language: &str) -> anyhow::Result<Vec<String>> {
    let (text, fence) = (read(path)?, format!("```{language}\n"));
    let blocks = text.split(&fence).skip(1);
    let blocks = blocks.filter_map(|rest| Some(rest.split_once("```")?.0.to_owned()));
    Ok(blocks.collect())
}

/// Returns the documents of a YAML file, or of a page's `yaml` blocks. Fails if the file is missing
/// or invalid.
pub fn documents(path: &str) -> anyhow::Result<Vec<Value>> {
    let text = if path.ends_with(".yaml") {
        read(path)?
    } else {
        blocks(path, "yaml")?.join("---\n")
    };
    serde_saphyr::from_str_multiple(&text).with_context(|| format!("cannot parse docs/{path}"))
}

/// Returns the first of the [`documents`] with this kind and name. Fails if there is none.
pub fn object(path: &str, kind: &str, name: &str) -> anyhow::Result<Value> {
    let is_match = |object: &Value| object["kind"] == kind && object["metadata"]["name"] == name;
    let found = documents(path)?.into_iter().find(is_match);
    found.with_context(|| format!("docs/{path} has no {kind} named {name}"))
}

fn read(path: &str) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(repository("docs").join(path));
    text.with_context(|| format!("cannot read docs/{path}"))
}
