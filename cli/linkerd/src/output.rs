//! The result of the translation: findings for each source object, and Maille's objects.

use std::collections::{BTreeMap, BTreeSet};

use controller_ingress::{Finding, Severity};
use controller_model::Kind;
use controller_model::manifest::value::read_generated;
use serde_json::{Value, json};

use super::source::{SourceId, SourceObject};

/// The label on every generated object. Its value is `linkerd`.
pub const GENERATED_LABEL: &str = "maille.dev/migrated-from";
/// The annotation with a hash of a policy's translated rules. It tells an outdated policy from one
/// that the user has edited.
pub const TRANSLATION_HASH: &str = "maille.dev/translation-hash";
/// The limit of a DNS label, which is a valid name for every kind.
const MAX_NAME_BYTES: usize = 63;

#[derive(Debug, Default)]
pub struct Migration {
    /// Every object that has a verdict. Its most severe finding decides that.
    pub findings: BTreeMap<SourceId, Vec<Finding>>,
    /// Valid manifests, by namespace, kind and name.
    pub objects: BTreeMap<(String, String, String), Value>,
    /// JSON patch operations (RFC 6902) for the objects that stay the user's own.
    pub patches: BTreeMap<SourceId, Vec<Value>>,
    /// The `metadata` whose keys are translated or reported, by object and JSON pointer.
    pub(crate) read_metadata: BTreeSet<(SourceId, String)>,
}

impl Migration {
    /// Lists an object in the report. It works unless it has a finding.
    pub(crate) fn list(&mut self, source: &SourceId) {
        self.findings.entry(source.clone()).or_default();
    }

    /// `subject` is a field or an annotation, and `message` says what to do.
    pub(crate) fn note(&mut self, source: &SourceId, subject: &str, message: impl Into<String>) {
        self.add(source, Severity::Note, subject, message.into());
    }

    pub(crate) fn differ(&mut self, source: &SourceId, subject: &str, message: impl Into<String>) {
        self.add(source, Severity::Difference, subject, message.into());
    }

    pub(crate) fn refuse(&mut self, source: &SourceId, subject: &str, message: impl Into<String>) {
        self.add(source, Severity::Refusal, subject, message.into());
    }

    fn add(&mut self, source: &SourceId, severity: Severity, subject: &str, message: String) {
        let finding = Finding {
            severity,
            subject: subject.to_owned(),
            message,
        };
        let findings = self.findings.entry(source.clone()).or_default();
        if !findings.contains(&finding) {
            findings.push(finding);
            findings.sort_by_key(|it| std::cmp::Reverse(it.severity));
        }
    }

    /// Adds a manifest to the output. If it is invalid, or another one has its name, refuses
    /// `source` instead and returns `false`.
    pub(crate) fn emit(&mut self, source: &SourceId, manifest: Value) -> bool {
        if let Err(problem) = self.validate(&manifest) {
            self.refuse(source, "spec", problem);
            return false;
        }
        self.list(source);
        self.objects.insert(key_of(&manifest), manifest);
        true
    }

    /// Returns the reason for which [`Migration::emit`] would refuse a manifest.
    pub(crate) fn validate(&self, manifest: &Value) -> Result<(), String> {
        let key = key_of(manifest);
        if self
            .objects
            .get(&key)
            .is_some_and(|other| other != manifest)
        {
            let (_, kind, name) = key;
            return Err(format!(
                "another object also yields the {kind} `{name}`; rename one"
            ));
        }
        read_generated(manifest)
            .map(drop)
            .map_err(|it| it.replace("the Ingress", "the object"))
    }
}

fn key_of(manifest: &Value) -> (String, String, String) {
    let metadata = &manifest["metadata"];
    let fields = [&metadata["namespace"], &manifest["kind"], &metadata["name"]];
    fields
        .map(|it| it.as_str().unwrap_or_default().to_owned())
        .into()
}

/// Returns whether an earlier run printed the object.
pub fn is_generated(object: &SourceObject) -> bool {
    object.manifest["metadata"]["labels"][GENERATED_LABEL] == "linkerd"
}

/// Builds a manifest. `namespace` is empty for a kind that has none.
pub(crate) fn manifest(kind: Kind, namespace: &str, name: &str, spec: Value) -> Value {
    let mut metadata = json!({"name": object_name(name), "labels": {GENERATED_LABEL: "linkerd"}});
    if !namespace.is_empty() {
        metadata["namespace"] = json!(namespace);
    }
    let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.name()});
    object["metadata"] = metadata;
    object["spec"] = spec;
    object
}

/// Hashes with FNV-1a, because the result must not change between releases.
pub(super) fn stable_hash(text: &str) -> String {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    format!("{:08x}", text.bytes().fold(0x811c_9dc5, step))
}

/// Converts a text to a DNS label. If that changes the text, a hash keeps the result distinct.
pub(crate) fn object_name(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let words = lower.split(|it: char| !it.is_ascii_alphanumeric());
    let mut name = Vec::from_iter(words.filter(|it| !it.is_empty())).join("-");
    if name == text && (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return name;
    }
    let hash = stable_hash(text);
    name.truncate(MAX_NAME_BYTES - 1 - hash.len());
    match name.trim_end_matches('-') {
        "" => hash,
        name => format!("{name}-{hash}"),
    }
}
