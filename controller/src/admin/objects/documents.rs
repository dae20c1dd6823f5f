//! Converts manifests to write commands, and maps rejections back to source positions. No I/O.

use std::collections::BTreeSet;

use prost::Message;
use tokio::sync::SemaphorePermit;
use tonic::Status;
use xds_api::generated::maille::v1 as api;
use xds_api::text::MAX_INPUT_BYTES;

use super::problems::{status_with_summary, validation_status};
use crate::admin::{Principal, permissions};
use controller_capabilities::unaccepted_bundle;
use controller_core::consensus::rejection_status;
use controller_core::identity::now;
use controller_model::manifest;
use controller_model::manifest::{
    InvalidGatewayObject, ManifestProblem, ParsedManifests, ParsedObject, kind,
};
use controller_model::{
    ApplyResult, Command, Kind, Mesh, Name, ObjectKey, Rejection, RejectionCode, State,
    command::{DeleteObject, PutObject, WriteObjects},
    kinds::{
        fields::metadata::DEFAULT_NAMESPACE,
        route::{ParentRef, http::mirror::all_backends},
    },
    limits::{MAX_PROBLEMS, MAX_WRITE_BYTES},
    mesh::cluster_name,
    upgrade::FINALIZATION_WARNING,
};

/// The write that a request would perform, with the source positions of its objects.
#[derive(Debug, Default)]
pub(in crate::admin) struct WritePlan {
    pub(in crate::admin) write: WriteObjects,
    pub(in crate::admin) warnings: Vec<String>,
    /// For an apply, these are in the order of `write.puts`.
    pub(in crate::admin) objects: Vec<ParsedObject>,
    /// The objects of mesh kinds that the documents define but the mesh skips.
    pub(in crate::admin) skipped: Vec<ObjectKey>,
    /// Whether the documents may have objects that are not meant for the mesh.
    pub(in crate::admin) is_mixed: bool,
    /// The objects that are skipped or rejected once the mesh's Gateways are known.
    pub(in crate::admin) invalid: Vec<InvalidGatewayObject>,
    /// The errors of `invalid`.
    pub(in crate::admin) problems: Vec<ManifestProblem>,
    /// The memory of the parsed documents, in bytes.
    pub(in crate::admin) memory: usize,
    /// That memory's share of the budget of all requests.
    pub(in crate::admin) permit: Option<SemaphorePermit<'static>>,
}

/// Plans an apply of documents.
pub(in crate::admin) fn plan_puts(
    documents: &[api::Document],
    namespace: &str,
) -> Result<WritePlan, Status> {
    let manifests = parse_documents(documents, namespace)?;
    let put = |parsed: &ParsedObject| PutObject {
        key: parsed.key.clone(),
        json: parsed.object.to_json(),
        expected: None,
    };
    let write = WriteObjects {
        puts: manifests.objects.iter().map(put).collect(),
        deletes: Vec::new(),
    };
    let bytes = write.encoded_len();
    if bytes > MAX_WRITE_BYTES {
        let message = format!(
            "these objects total {bytes} bytes, but one atomic write is limited to {MAX_WRITE_BYTES}; \
             apply them in parts, Services before the objects that refer to them"
        );
        return Err(Status::invalid_argument(message));
    }
    Ok(WritePlan {
        write,
        is_mixed: is_mixed(&manifests),
        invalid: manifests.invalid,
        problems: manifests.problems,
        warnings: manifests.warnings.iter().map(ToString::to_string).collect(),
        objects: manifests.objects,
        skipped: manifests.skipped_keys,
        memory: manifests.memory,
        permit: None,
    })
}

/// Plans a delete by references or by documents.
pub(in crate::admin) fn plan_deletes(request: &api::DeleteRequest) -> Result<WritePlan, Status> {
    if !request.objects.is_empty() {
        let keys = request.objects.iter().map(|object| {
            let kind = parse_kind(&object.kind)?;
            let name = qualify(kind, &object.namespace, &object.name);
            Ok(ObjectKey::new(kind, name))
        });
        return Ok(delete_plan(keys.collect::<Result<_, Status>>()?));
    }
    if request.documents.is_empty() {
        let kind = parse_kind(&request.kind)?;
        if request.name.is_empty() {
            return Err(Status::invalid_argument(
                "the object name is missing; specify a name after the kind",
            ));
        }
        let key = ObjectKey::new(kind, qualify(kind, &request.namespace, &request.name));
        return Ok(delete_plan(vec![key]));
    }
    // Only the names matter, but an invalid document may name an unintended object.
    let manifests = parse_documents(&request.documents, &request.namespace)?;
    let keys = manifests.objects.iter().map(|parsed| parsed.key.clone());
    let keys = keys.chain(manifests.skipped_keys.iter().cloned()).collect();
    Ok(WritePlan {
        is_mixed: is_mixed(&manifests),
        invalid: manifests.invalid,
        problems: manifests.problems,
        memory: manifests.memory,
        skipped: manifests.skipped_keys,
        objects: manifests.objects,
        ..delete_plan(keys)
    })
}

fn delete_plan(keys: Vec<ObjectKey>) -> WritePlan {
    let delete = |key| DeleteObject {
        key,
        expected: None,
    };
    let mut plan = WritePlan::default();
    plan.write.deletes = keys.into_iter().map(delete).collect();
    plan
}

fn parse_documents(
    documents: &[api::Document],
    namespace: &str,
) -> Result<ParsedManifests, Status> {
    let bytes: usize = documents.iter().map(|document| document.text.len()).sum();
    if bytes > MAX_INPUT_BYTES {
        let message = format!(
            "the documents total {bytes} bytes; apply them in parts of at most {MAX_INPUT_BYTES} bytes"
        );
        return Err(Status::invalid_argument(message));
    }
    let files = documents
        .iter()
        .map(|document| (document.file.as_str(), document.text.as_str()));
    let mut manifests = manifest::read(files);
    manifests.require_namespace(namespace);
    let undecided: usize = manifests.invalid.iter().map(|it| it.problems.len()).sum();
    if manifests.problems.len() > undecided || (undecided > 0 && !is_mixed(&manifests)) {
        return Err(validation_status(manifests.problems));
    }
    if manifests.objects.is_empty() && manifests.skipped == 0 && undecided == 0 {
        return Err(Status::invalid_argument(
            "the input contains no objects; check the file",
        ));
    }
    for InvalidGatewayObject { key, .. } in &mut manifests.invalid {
        let written = key.name.namespace.as_str();
        let namespace = if written.is_empty() {
            namespace
        } else {
            written
        };
        key.name = qualify(key.kind(), namespace, &key.name.name);
    }
    let keys = manifests.objects.iter().map(|object| object.key.clone());
    let mut seen: BTreeSet<_> = keys.collect();
    manifests.skipped_keys.retain_mut(|key| {
        if key.name.namespace.is_empty() {
            key.name = qualify(key.kind(), namespace, &key.name.name);
        }
        (namespace.is_empty() || key.name.namespace == namespace) && seen.insert(key.clone())
    });
    Ok(manifests)
}

/// Returns whether there are several objects, and not only Secrets, ConfigMaps and Namespaces.
fn is_mixed(manifests: &ParsedManifests) -> bool {
    let valid = manifests.objects.iter().map(|it| it.key.kind());
    let mut kinds = valid.chain(manifests.invalid.iter().map(|it| it.key.kind()));
    let count = manifests.objects.len() + manifests.invalid.len() + manifests.skipped;
    count > 1 && (manifests.skipped > 0 || !kinds.all(Kind::is_general_purpose))
}

impl WritePlan {
    /// Checks that the principal may perform the whole write.
    pub(in crate::admin) async fn authorize(&self, principal: &Principal) -> Result<(), Status> {
        let [_, update] = permissions::put(Kind::Service);
        for namespace in self.foreign_namespaces() {
            principal.require_in_namespace(&namespace, update).await?;
        }
        for put in &self.write.puts {
            for permission in permissions::put(put.key.kind()) {
                principal.require_on_object(&put.key, permission).await?;
            }
        }
        for delete in &self.write.deletes {
            let permission = permissions::delete(delete.key.kind());
            principal.require_on_object(&delete.key, permission).await?;
        }
        Ok(())
    }

    /// Returns the other namespaces to which the plan's routes send a local service's traffic. With
    /// kubectl, this would require a `ReferenceGrant`.
    fn foreign_namespaces(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for parsed in &self.objects {
            let (name, mut object) = (&parsed.key.name, parsed.object.clone());
            let Some(route) = object.route_mut() else {
                continue;
            };
            // The model requires a grant for the backends of a Gateway's route.
            let is_local = |parent: &ParentRef| {
                let service = parent.service(name);
                service.is_some_and(|service| service.namespace == name.namespace)
            };
            if !route.parents().iter().any(is_local) {
                continue;
            }
            for rule in route.rules() {
                let backends = all_backends(rule.backend_refs, rule.filters);
                let namespaces = backends.map(|(_, backend)| backend.service(name).namespace);
                found.extend(namespaces.filter(|other| *other != name.namespace));
            }
        }
        found
    }

    /// Returns the objects that the plan puts. Those of a deletion only name what it deletes.
    pub(super) fn written(&self) -> impl Iterator<Item = &ParsedObject> {
        self.objects.iter().take(self.write.puts.len())
    }

    /// Rejects the new and edited policies that do not say where their checks go.
    pub(super) fn require_check_paths(&self, mesh: &Mesh) -> Result<(), Status> {
        let mut problems = Vec::new();
        for parsed in self.written() {
            if let Some((path, message)) = mesh.missing_check_path(&parsed.object) {
                problems.push(parsed.problem(path, message));
            }
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(validation_status(problems))
        }
    }

    pub(in crate::admin) fn command(&self) -> Command {
        Command::WriteObjects(self.write.clone())
    }

    /// Returns the warnings about the documents, and about the finalization of an upgrade.
    pub(super) fn document_warnings(&self, before: &State) -> Vec<String> {
        let mut warnings = self.warnings.clone();
        let mut puts = self.objects.iter().zip(&self.write.puts);
        let newer = puts.find(|(_, put)| before.is_finalized_by_object(put.key.kind(), &put.json));
        if let Some((parsed, _)) = newer {
            let text = format!("{} {FINALIZATION_WARNING}", parsed.key);
            warnings.push(parsed.problem("", text).to_string());
        }
        for parsed in self.written() {
            let mut problems = before.hold_warnings(parsed.key.kind(), parsed.object.metadata());
            problems.extend(unaccepted_bundle(before, &parsed.object, now()));
            warnings.extend(
                problems
                    .into_iter()
                    .map(|(path, text)| parsed.problem(&path, text).to_string()),
            );
        }
        warnings
    }

    /// Returns the errors that the fetching of the written policies' keys has left in `mesh`.
    pub(super) fn key_warnings(&self, mesh: &Mesh) -> Vec<String> {
        // A source that has not been fetched yet has no error to report.
        let failing = self
            .objects
            .iter()
            .filter(|parsed| mesh.has_key_errors(&parsed.key));
        let problems = failing.filter_map(|parsed| {
            Some(parsed.problem("spec.issuers", mesh.keys_condition(&parsed.key)?.message))
        });
        problems.map(|problem| problem.to_string()).collect()
    }

    /// Returns the result of an accepted write, or the gRPC status of its rejection.
    pub(in crate::admin) fn accepted(&self, applied: ApplyResult) -> Result<ApplyResult, Status> {
        let result = applied.into_result();
        result.map_err(|rejection| self.to_status(&rejection))
    }

    /// Converts a rejection to a gRPC status with source positions.
    fn to_status(&self, rejection: &Rejection) -> Status {
        if rejection.code() != RejectionCode::BrokenReferences {
            return rejection_status(rejection);
        }
        let problems = rejection.problems.iter().map(|problem| {
            match self.objects.iter().find(|parsed| parsed.key == problem.key) {
                Some(parsed) => parsed.problem(&problem.path, problem.message.as_str()),
                None => ManifestProblem {
                    file: problem.key.to_string(),
                    position: manifest::node::Position::default(),
                    path: problem.path.clone(),
                    message: problem.message.clone(),
                },
            }
        });
        if rejection.problems.len() < MAX_PROBLEMS {
            validation_status(problems.collect())
        } else {
            // The state machine has dropped the others, and only its message has their number.
            status_with_summary(&rejection.message, problems.collect())
        }
    }
}

/// Parses a kind's name or `all`.
pub(in crate::admin) fn parse_kinds(name: &str) -> Result<Vec<Kind>, Status> {
    match name {
        "all" => Ok(Kind::ALL.to_vec()),
        name => Ok(vec![parse_kind(name)?]),
    }
}

/// Parses a kind's name or alias.
pub(in crate::admin) fn parse_kind(name: &str) -> Result<Kind, Status> {
    kind::from_alias(name).ok_or_else(|| Status::invalid_argument(kind::unknown_alias(name)))
}

/// Qualifies an object name. A cluster-scoped kind has a fixed namespace; others use `default`.
pub(in crate::admin) fn qualify(kind: Kind, namespace: &str, name: &str) -> Name {
    match (kind, namespace) {
        _ if kind.is_cluster_scoped() => cluster_name(name),
        (_, "") => Name::new(DEFAULT_NAMESPACE, name),
        _ => Name::new(namespace, name),
    }
}

/// Returns the outcome for each object.
pub(in crate::admin) fn results(applied: &ApplyResult) -> Vec<api::ObjectResult> {
    let result = |outcome: &controller_model::ObjectOutcome| api::ObjectResult {
        kind: outcome.key.kind().name().to_owned(),
        namespace: outcome.key.name.namespace.clone(),
        name: outcome.key.name.name.clone(),
        outcome: outcome.outcome,
    };
    applied.objects.iter().map(result).collect()
}
