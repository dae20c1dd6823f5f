//! Workloads in YAML or JSON, as people keep them: every pod in them is injected, or taken back. What has no pod in it comes out as it went in.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_saphyr::UserMessageFormatter;

use super::inject::{Injector, Outcome, Surroundings};
use super::uninject::uninject;

/// Where kinds that make pods keep how these look: Deployments and their like, Jobs, CronJobs, PodTemplates, and pods themselves.
const TEMPLATES: [&str; 4] = [
    "/spec/template",
    "/spec/jobTemplate/spec/template",
    "/template",
    "",
];

/// What became of one workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// `deployment web`.
    pub object: String,
    /// For a person.
    pub text: String,
}

impl std::fmt::Display for Report {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}: {}", self.object, self.text)
    }
}

/// Nothing comes out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// A document cannot be read.
    #[error("document {number} is not valid YAML or JSON: {text}")]
    Unreadable {
        /// From 1.
        number: usize,
        /// What is wrong with it.
        text: String,
    },
    /// Some workloads ask for what they cannot have.
    #[error("{}", lines(.0))]
    Refused(Vec<Report>),
}

fn lines(reports: &[Report]) -> String {
    let lines: Vec<String> = reports.iter().map(ToString::to_string).collect();
    lines.join("\n")
}

/// Injects every workload that does not say that it is not to be. Namespaces in the same text count with their annotations.
///
/// # Errors
/// The text cannot be read, or a workload must not be injected as it is.
pub fn inject_file(text: &str, injector: &Injector) -> Result<(String, Vec<Report>), FileError> {
    let documents = read(text)?;
    let namespaces = namespaces(&documents);
    let mut refused = Vec::new();
    let done = rewrite(documents, |namespace, pod| {
        let around = Surroundings {
            namespace: namespaces.get(namespace).unwrap_or(&Value::Null),
            is_file: true,
            vip_range: None,
            resource_policy: None,
        };
        match injector.inject(pod, around) {
            Outcome::Injected { pod, warnings, .. } => {
                let told = ["injected".to_owned()].into_iter().chain(warnings);
                (Some(pod), told.collect::<Vec<_>>().join("; "))
            }
            Outcome::Skipped(skip) => (None, format!("skipped: {skip}")),
            Outcome::Refused(problems) => {
                let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
                refused.push(texts.join("; "));
                (None, texts.join("; "))
            }
        }
    });
    match refused.is_empty() {
        true => Ok(done),
        false => Err(FileError::Refused(
            done.1
                .into_iter()
                .filter(|report| refused.contains(&report.text))
                .collect(),
        )),
    }
}

/// Takes sidecars out again.
///
/// # Errors
/// The text cannot be read.
pub fn uninject_file(text: &str) -> Result<(String, Vec<Report>), FileError> {
    Ok(rewrite(read(text)?, |_, pod| match uninject(pod) {
        Some((pod, _)) => (Some(pod), "sidecar removed".to_owned()),
        None => (None, "skipped: no sidecar to remove".to_owned()),
    }))
}

/// A document, and how it was written.
struct Document<'a> {
    text: &'a str,
    value: Value,
}

fn read(text: &str) -> Result<Vec<Document<'_>>, FileError> {
    let mut documents = Vec::new();
    for (at, text) in split(text).into_iter().enumerate() {
        let value = parse(text).map_err(|text| FileError::Unreadable {
            number: at + 1,
            text,
        })?;
        documents.push(Document { text, value });
    }
    Ok(documents)
}

fn parse(text: &str) -> Result<Value, String> {
    if is_json(text)
        && let Ok(value) = serde_json::from_str(text)
    {
        return Ok(value);
    }
    // As kubectl reads it: `0644` is a file's mode, `yes` a truth value. A whole cluster's workloads may stand in one text.
    let options = serde_saphyr::options! {
        budget: None,
        legacy_octal_numbers: true,
        with_snippet: false,
    };
    let value = serde_saphyr::from_str_with_options::<Option<Value>>(text, options);
    value
        .map(Option::unwrap_or_default)
        .map_err(|error| error.render_with_formatter(&UserMessageFormatter))
}

/// Or YAML that looks like it, which comes out as JSON then.
fn is_json(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

/// At the lines that begin a document: in YAML no text can hold one.
fn split(text: &str) -> Vec<&str> {
    let (mut documents, mut from, mut at) = (Vec::new(), 0, 0);
    for line in text.split_inclusive('\n') {
        let rest = line.strip_prefix("---");
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace)) {
            documents.push(&text[from..at]);
            from = at + line.len();
        }
        at += line.len();
    }
    documents.push(&text[from..]);
    documents
}

fn namespaces(documents: &[Document<'_>]) -> BTreeMap<String, Value> {
    let values = documents.iter().map(|document| &document.value);
    let namespaces = values.filter(|value| value["kind"] == "Namespace");
    let named = namespaces.filter_map(|value| {
        let metadata = &value["metadata"];
        Some((metadata["name"].as_str()?.to_owned(), metadata.clone()))
    });
    named.collect()
}

fn rewrite(
    documents: Vec<Document<'_>>,
    mut with: impl FnMut(&str, &Value) -> (Option<Value>, String),
) -> (String, Vec<Report>) {
    let (mut texts, mut reports) = (Vec::new(), Vec::new());
    for Document { text, mut value } in documents {
        let mut has_changed = false;
        each_object(&mut value, &mut |object| {
            has_changed |= rewrite_object(object, &mut with, &mut reports);
        });
        texts.push(match has_changed {
            false => text.to_owned(),
            true if is_json(text) => format!("{value:#}\n"),
            true => serde_saphyr::to_string(&value).expect("what was YAML can be YAML again"),
        });
    }
    (texts.join("---\n"), reports)
}

/// A list's items are objects of their own.
fn each_object(value: &mut Value, with: &mut dyn FnMut(&mut Value)) {
    let is_list = value["kind"]
        .as_str()
        .is_some_and(|kind| kind.ends_with("List"));
    match value.get_mut("items").and_then(Value::as_array_mut) {
        Some(items) if is_list => items.iter_mut().for_each(|item| each_object(item, with)),
        _ => with(value),
    }
}

/// Answers whether it has changed.
fn rewrite_object(
    object: &mut Value,
    with: &mut impl FnMut(&str, &Value) -> (Option<Value>, String),
    reports: &mut Vec<Report>,
) -> bool {
    let is_pod = |place: &&str| {
        let found = object.pointer(place);
        found.is_some_and(|pod| pod["spec"]["containers"].is_array())
    };
    let Some(place) = TEMPLATES.into_iter().find(is_pod) else {
        return false;
    };
    let metadata = &object["metadata"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let name = format!(
        "{} {}",
        text(&object["kind"]).to_lowercase(),
        text(&metadata["name"])
    );
    let namespace = text(&metadata["namespace"]);
    let pod = object
        .pointer_mut(place)
        .expect("it was found a moment ago");
    let (changed, text) = with(&namespace, pod);
    reports.push(Report { object: name, text });
    match changed {
        Some(changed) => {
            *pod = changed;
            true
        }
        None => false,
    }
}
