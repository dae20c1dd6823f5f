//! Injects and uninjects the pod templates of YAML or JSON manifests. Other documents are
//! unchanged.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;
use xds_api::pod_templates;
use xds_api::yaml::{self, Budget};

use super::inject::{InjectOutcome, InjectionContext, Injector};
use super::uninject::uninject;

/// The outcome for one workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InjectionReport {
    /// The kind and name, such as `deployment web`.
    pub object: String,
    /// A human-readable description.
    pub text: String,
}

impl std::fmt::Display for InjectionReport {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}: {}", self.object, self.text)
    }
}

/// An error that prevents any output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InjectFileError {
    /// A document cannot be parsed.
    #[error("document {number} is not valid YAML or JSON: {text}")]
    Parse {
        /// The 1-based number of the document.
        number: usize,
        /// The parser's message.
        text: String,
    },
    /// Some workloads have invalid or conflicting settings.
    #[error("{}", lines(.0))]
    Rejected(Vec<InjectionReport>),
}

fn lines(reports: &[InjectionReport]) -> String {
    let lines: Vec<String> = reports.iter().map(ToString::to_string).collect();
    lines.join("\n")
}

/// Injects every workload that does not opt out. Annotations of namespaces in the same text apply.
///
/// # Errors
/// The text cannot be parsed, or a workload is rejected.
pub fn inject_file(
    text: &str,
    injector: &Injector,
) -> Result<(String, Vec<InjectionReport>), InjectFileError> {
    let documents = parse_documents(text)?;
    let namespaces = namespaces(&documents);
    let mut rejected = Vec::new();
    let (output, mut reports) = rewrite(text, documents, |namespace, pod| {
        let context = InjectionContext {
            namespace: namespaces.get(namespace).unwrap_or(&Value::Null),
            is_file: true,
            vip_range: None,
            resource_policy: None,
        };
        match injector.inject(pod, context) {
            InjectOutcome::Injected { pod, warnings, .. } => {
                let notes = ["injected".to_owned()].into_iter().chain(warnings);
                (Some(pod), notes.collect::<Vec<_>>().join("; "))
            }
            InjectOutcome::Skipped(skip) => (None, format!("skipped: {skip}")),
            InjectOutcome::Rejected(problems) => {
                let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
                rejected.push(texts.join("; "));
                (None, texts.join("; "))
            }
        }
    });
    if rejected.is_empty() {
        return Ok((output, reports));
    }
    reports.retain(|report| rejected.contains(&report.text));
    Err(InjectFileError::Rejected(reports))
}

/// Removes injected sidecars. Fails if the text cannot be parsed.
pub fn uninject_file(text: &str) -> Result<(String, Vec<InjectionReport>), InjectFileError> {
    let documents = parse_documents(text)?;
    Ok(rewrite(text, documents, |_, pod| match uninject(pod) {
        Some((pod, _)) => (Some(pod), "sidecar removed".to_owned()),
        None => (None, "skipped: no sidecar to remove".to_owned()),
    }))
}

/// A document with its byte range in the text.
struct SourceDocument {
    bytes: Range<usize>,
    value: Value,
}

fn parse_documents(text: &str) -> Result<Vec<SourceDocument>, InjectFileError> {
    let mut budget = Budget::for_filter(text.len());
    let convert = |(index, document): (usize, Result<yaml::Document, yaml::Error>)| {
        let document = document.map_err(|error| InjectFileError::Parse {
            number: index + 1,
            text: error.to_string(),
        })?;
        Ok(SourceDocument {
            bytes: document.root.span.range().start..document.end,
            value: document.root.merged().to_json(),
        })
    };
    let documents = yaml::parse(text, &mut budget).enumerate();
    documents.map(convert).collect()
}

fn namespaces(documents: &[SourceDocument]) -> BTreeMap<String, Value> {
    let values = documents.iter().map(|document| &document.value);
    let namespaces = values.filter(|value| value["kind"] == "Namespace");
    let by_name = namespaces.filter_map(|value| {
        let metadata = &value["metadata"];
        Some((metadata["name"].as_str()?.to_owned(), metadata.clone()))
    });
    by_name.collect()
}

/// Replaces the documents that `transform` changes, and copies the rest of the text.
fn rewrite(
    text: &str,
    documents: Vec<SourceDocument>,
    mut transform: impl FnMut(&str, &Value) -> (Option<Value>, String),
) -> (String, Vec<InjectionReport>) {
    let (mut output, mut copied, mut reports) = (String::new(), 0, Vec::new());
    for SourceDocument { bytes, mut value } in documents {
        let mut has_changed = false;
        for_each_object(&mut value, &mut |object| {
            has_changed |= rewrite_object(object, &mut transform, &mut reports);
        });
        if !has_changed {
            continue;
        }
        output.push_str(text[copied..bytes.start].trim_end_matches(' '));
        if !output.is_empty() && !output.ends_with('\n') {
            output.push('\n');
        }
        copied = bytes.end;
        output += &if text[bytes].starts_with('{') {
            format!("{value:#}")
        } else {
            serde_saphyr::to_string(&value).expect("every JSON value can be written as YAML")
        };
    }
    (output + &text[copied..], reports)
}

/// Visits an object, or each item of a `List`.
fn for_each_object(value: &mut Value, transform: &mut dyn FnMut(&mut Value)) {
    let kind = value["kind"].as_str().unwrap_or_default();
    let is_list = kind.ends_with("List");
    match value.get_mut("items").and_then(Value::as_array_mut) {
        Some(items) if is_list => items
            .iter_mut()
            .for_each(|item| for_each_object(item, transform)),
        _ => transform(value),
    }
}

/// Rewrites every pod template of an object. Returns whether one has changed.
fn rewrite_object(
    object: &mut Value,
    transform: &mut impl FnMut(&str, &Value) -> (Option<Value>, String),
    reports: &mut Vec<InjectionReport>,
) -> bool {
    let metadata = &object["metadata"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let kind = text(&object["kind"]).to_lowercase();
    let name = format!("{kind} {}", text(&metadata["name"]));
    let namespace = text(&metadata["namespace"]);
    let mut has_changed = false;
    for path in pod_templates::find(object) {
        let pod = object.pointer_mut(&pod_templates::pointer(&path));
        let Some(pod) = pod.filter(|pod| pod["spec"]["containers"].is_array()) else {
            continue;
        };
        let (changed, text) = transform(&namespace, pod);
        let object = name.clone();
        reports.push(InjectionReport { object, text });
        if let Some(changed) = changed {
            *pod = changed;
            has_changed = true;
        }
    }
    has_changed
}
