//! The namespace of a request (`maille apply -n`), which works as it does in kubectl.

use serde_json::Value;

use super::{ManifestProblem, ParsedManifests, ParsedObject, problem::Findings, validate};
use crate::{AnyObject, kinds::StringFormat};

const PATH: &str = "metadata.namespace";

impl ParsedManifests {
    /// Moves the objects that specify no namespace into `namespace`, and reports the objects that
    /// specify another one. Does nothing if `namespace` is empty.
    pub fn require_namespace(&mut self, namespace: &str) {
        if namespace.is_empty() {
            return;
        }
        for parsed in &mut self.objects {
            if !parsed.key.kind().is_cluster_scoped() {
                self.problems.extend(assign(parsed, namespace).err());
            }
        }
    }
}

fn assign(parsed: &mut ParsedObject, namespace: &str) -> Result<(), ManifestProblem> {
    let metadata = parsed.node.get("metadata");
    match metadata.and_then(|metadata| metadata.get("namespace")?.text()) {
        Some(declared) if declared == namespace => return Ok(()),
        None | Some("") => {}
        Some(declared) => {
            let message = format!(
                "the object's namespace `{declared}` does not match `--namespace {namespace}`; remove one"
            );
            return Err(parsed.problem(PATH, message));
        }
    }
    let object = with_namespace(&parsed.object, namespace)
        .map_err(|reason| parsed.problem(PATH, format!("invalid --namespace: {reason}")))?;
    // Some checks resolve references relative to the object's namespace.
    let mut findings = Findings::default();
    validate::object(&object, &parsed.node, &mut findings);
    if let Some(error) = findings.errors.into_iter().next() {
        return Err(error.in_file(&parsed.file));
    }
    parsed.object = object;
    namespace.clone_into(&mut parsed.key.name.namespace);
    Ok(())
}

fn with_namespace(object: &AnyObject, namespace: &str) -> Result<AnyObject, String> {
    StringFormat::Label.check(namespace)?;
    let json = serde_json::from_str::<Value>(&object.to_json());
    let mut json = json.map_err(|error| error.to_string())?;
    json["metadata"]["namespace"] = namespace.into();
    AnyObject::from_json(object.kind(), &json.to_string()).map_err(|error| error.to_string())
}
