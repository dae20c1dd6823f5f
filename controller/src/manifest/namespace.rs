//! The namespace of a request (`maille apply -n`), which works as it does in kubectl.

use serde_json::Value;

use super::{Problem, Reading, Written, format::Format, problem::Findings, validate};
use crate::model::{AnyObject, Kind};

const PATH: &str = "metadata.namespace";

impl Reading {
    /// Moves the objects that specify no namespace into `namespace`, and reports the objects that
    /// specify another one. Does nothing if `namespace` is empty.
    pub fn require_namespace(&mut self, namespace: &str) {
        if namespace.is_empty() {
            return;
        }
        for written in &mut self.objects {
            if written.key.kind() != Kind::MeshSettings {
                self.problems.extend(assign(written, namespace).err());
            }
        }
    }
}

fn assign(written: &mut Written, namespace: &str) -> Result<(), Problem> {
    let metadata = written.node.get("metadata");
    match metadata.and_then(|metadata| metadata.get("namespace")?.text()) {
        Some(own) if own == namespace => return Ok(()),
        None | Some("") => {}
        Some(own) => {
            let message = format!(
                "the object's namespace `{own}` does not match `--namespace {namespace}`; remove one"
            );
            return Err(written.problem(PATH, message));
        }
    }
    let object = moved(&written.object, namespace)
        .map_err(|reason| written.problem(PATH, format!("invalid --namespace: {reason}")))?;
    // Some checks resolve references relative to the object's namespace.
    let mut findings = Findings::default();
    validate::object(&object, &written.node, &mut findings);
    if let Some(error) = findings.errors.into_iter().next() {
        return Err(error.in_file(&written.file));
    }
    written.object = object;
    namespace.clone_into(&mut written.key.name.namespace);
    Ok(())
}

fn moved(object: &AnyObject, namespace: &str) -> Result<AnyObject, String> {
    Format::Label.check(namespace)?;
    let json = serde_json::from_str::<Value>(&object.to_json());
    let mut json = json.map_err(|error| error.to_string())?;
    json["metadata"]["namespace"] = namespace.into();
    AnyObject::from_json(object.kind(), &json.to_string()).map_err(|error| error.to_string())
}
