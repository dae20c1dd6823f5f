//! Chart values, the fields of the CRDs, and annotations and labels.

use std::path::Path;

use maille_tests::binaries::{Binaries, repository};
use maille_tests::help::Help;
use serde_json::Value;

use super::{Lines, check};

#[test]
fn no_chart_value_is_gone() -> anyhow::Result<()> {
    let mut lines = Lines::new();
    for chart in ["maille", "maille-cni", "maille-node"] {
        let schema = std::fs::read(repository(&format!("charts/{chart}/values.schema.json")))?;
        let schema = serde_json::from_slice(&schema)?;
        add_schema_paths(&mut lines, &format!("{chart} "), &schema);
    }
    check("chart-values", &lines)
}

#[test]
fn no_field_of_a_crd_is_gone() -> anyhow::Result<()> {
    let mut lines = Lines::new();
    for entry in std::fs::read_dir(repository("charts/maille-crds/templates"))? {
        let crd: Value = serde_saphyr::from_str(&std::fs::read_to_string(entry?.path())?)?;
        let name = crd["metadata"]["name"].as_str().unwrap_or_default();
        for version in crd["spec"]["versions"].as_array().into_iter().flatten() {
            let prefix = format!("{name}/{} ", version["name"].as_str().unwrap_or_default());
            add_schema_paths(&mut lines, &prefix, &version["schema"]["openAPIV3Schema"]);
        }
    }
    check("crds", &lines)
}

/// Adds the path of every property of a JSON schema, and every value of its enums.
fn add_schema_paths(lines: &mut Lines, path: &str, schema: &Value) {
    for value in schema["enum"].as_array().into_iter().flatten() {
        lines.insert(format!("{path} = {value}"));
    }
    if let Some(items) = schema.get("items") {
        add_schema_paths(lines, &format!("{path}[]"), items);
    }
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        add_schema_paths(lines, &path, property);
        lines.insert(path);
    }
}

#[test]
fn no_annotation_or_label_is_gone() -> anyhow::Result<()> {
    let help = Help::read(&Binaries::get().controller(), &["inject".to_owned()])?;
    let settings = help.text.lines().filter_map(|line| {
        let (name, _) = line.strip_prefix("  ")?.split_once(": ")?;
        (!name.contains(' ')).then(|| format!("config.maille.dev/{name}"))
    });
    let mut lines: Lines = settings.collect();
    // No table lists the others, so they are found as string literals.
    for folder in ["controller", "cli", "init/src", "xds-api/src"] {
        add_literals(&mut lines, &repository(folder))?;
    }
    // Only a test build of the release had this one.
    lines.remove("maille.dev/note");
    check("annotations", &lines)
}

fn add_literals(lines: &mut Lines, path: &Path) -> anyhow::Result<()> {
    if path.file_stem().is_some_and(|stem| stem == "tests") {
        return Ok(());
    }
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            add_literals(lines, &entry?.path())?;
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let source = std::fs::read_to_string(path)?;
        let product = source.split("\nmod tests {").next().unwrap_or_default();
        let is_name = |text: &&str| text.starts_with("maille.dev/") && !text.contains([' ', '{']);
        lines.extend(product.split('"').filter(is_name).map(str::to_owned));
    }
    Ok(())
}
