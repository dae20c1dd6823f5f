//! From documents to a command, and from a refusal back to the lines that it is about. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::{Message, Name as _};
use tokio::sync::SemaphorePermit;
use tonic::{Code, Status};
use xds_api::generated::{
    google::{protobuf::Any, rpc},
    maille::v1 as api,
};
use xds_api::yaml::MAX_INPUT_BYTES;

use super::{Author, permissions};
use crate::{
    capabilities,
    consensus::refusal_status,
    manifest::{self, Problem, Reading, Written, kind},
    model::{
        Applied, Command, Kind, Mesh, Name, ObjectKey, Refusal, RefusalCode, State,
        command::{DeleteObject, PutObject, WriteObjects},
        kinds::{
            http_route::{ParentRef, mirror::placed},
            metadata::DEFAULT_NAMESPACE,
        },
        limits::WRITE_BYTES,
        mesh::settings_name,
    },
};

/// Problems in one answer: more are not read, and an answer has to fit into a header block.
const PROBLEMS: usize = 100;

/// What a request would write, and where each part of it was written down.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) write: WriteObjects,
    pub(super) warnings: Vec<String>,
    written: Vec<Written>,
    /// The objects of mesh kinds that the documents define but the mesh skips.
    pub(super) skipped: Vec<ObjectKey>,
    /// The memory of the parsed documents, in bytes.
    pub(super) memory: usize,
    /// That memory's share of the budget of all requests.
    pub(super) permit: Option<SemaphorePermit<'static>>,
}

/// Documents to put.
pub(super) fn puts(documents: &[api::Document], namespace: &str) -> Result<Plan, Status> {
    let reading = read(documents, namespace)?;
    let put = |written: &Written| PutObject {
        key: written.key.clone(),
        json: written.object.to_json(),
        expected: None,
    };
    let write = WriteObjects {
        puts: reading.objects.iter().map(put).collect(),
        deletes: Vec::new(),
    };
    let bytes = write.encoded_len();
    if bytes > WRITE_BYTES {
        let message = format!(
            "these objects total {bytes} bytes, but one atomic write is limited to {WRITE_BYTES}; \
             apply them in parts, Services before the objects that refer to them"
        );
        return Err(Status::invalid_argument(message));
    }
    Ok(Plan {
        write,
        warnings: reading.warnings.iter().map(ToString::to_string).collect(),
        written: reading.objects,
        skipped: reading.skipped_keys,
        memory: reading.memory,
        permit: None,
    })
}

/// A reference, or documents, to delete.
pub(super) fn deletes(request: &api::DeleteRequest) -> Result<Plan, Status> {
    if !request.objects.is_empty() {
        let keys = request.objects.iter().map(|object| {
            let kind = one_kind(&object.kind)?;
            let name = place(kind, &object.namespace, &object.name);
            Ok(ObjectKey::new(kind, name))
        });
        return Ok(deletion(keys.collect::<Result<_, Status>>()?, Vec::new()));
    }
    if request.documents.is_empty() {
        let kind = one_kind(&request.kind)?;
        if request.name.is_empty() {
            return Err(Status::invalid_argument(
                "the object name is missing; specify a name after the kind",
            ));
        }
        let key = ObjectKey::new(kind, place(kind, &request.namespace, &request.name));
        return Ok(deletion([key].into(), Vec::new()));
    }
    // What a document says is of no matter here, but one that is wrong may name something else than is meant.
    let reading = read(&request.documents, &request.namespace)?;
    let keys = reading.objects.iter().map(|written| written.key.clone());
    let keys = keys.chain(reading.skipped_keys.iter().cloned()).collect();
    Ok(Plan {
        memory: reading.memory,
        skipped: reading.skipped_keys,
        ..deletion(keys, reading.objects)
    })
}

fn deletion(keys: Vec<ObjectKey>, written: Vec<Written>) -> Plan {
    let deletes = keys
        .into_iter()
        .map(|key| DeleteObject {
            key,
            expected: None,
        })
        .collect();
    let write = WriteObjects {
        puts: Vec::new(),
        deletes,
    };
    Plan {
        write,
        warnings: Vec::new(),
        written,
        skipped: Vec::new(),
        memory: 0,
        permit: None,
    }
}

fn read(documents: &[api::Document], namespace: &str) -> Result<Reading, Status> {
    let bytes: usize = documents.iter().map(|document| document.text.len()).sum();
    if bytes > MAX_INPUT_BYTES {
        let message = format!(
            "the documents total {bytes} bytes; apply them in parts of at most {MAX_INPUT_BYTES} bytes"
        );
        return Err(Status::invalid_argument(message));
    }
    let mut reading = manifest::read(
        documents
            .iter()
            .map(|document| (document.file.as_str(), document.text.as_str())),
    );
    reading.require_namespace(namespace);
    if !reading.problems.is_empty() {
        return Err(refused(reading.problems));
    }
    if reading.objects.is_empty() && reading.skipped == 0 {
        return Err(Status::invalid_argument(
            "the input contains no objects; check the file",
        ));
    }
    let mut seen: BTreeSet<_> = reading.objects.iter().map(|one| one.key.clone()).collect();
    reading.skipped_keys.retain_mut(|key| {
        if key.name.namespace.is_empty() {
            key.name = place(key.kind(), namespace, &key.name.name);
        }
        (namespace.is_empty() || key.name.namespace == namespace) && seen.insert(key.clone())
    });
    Ok(reading)
}

impl Plan {
    /// Demands that an author may write all of it.
    pub(super) async fn check(&self, author: &Author) -> Result<(), Status> {
        let [_, update] = permissions::put(Kind::Service);
        for namespace in self.reached() {
            author.must_in(&namespace, update).await?;
        }
        for put in &self.write.puts {
            for right in permissions::put(put.key.kind()) {
                author.must_with(&put.key, right).await?;
            }
        }
        for delete in &self.write.deletes {
            let right = permissions::delete(delete.key.kind());
            author.must_with(&delete.key, right).await?;
        }
        Ok(())
    }

    /// Other namespaces to which its routes send what others ask of a service: what a `ReferenceGrant` allows where a route is written with kubectl.
    fn reached(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for written in &self.written {
            let (name, mut object) = (&written.key.name, written.object.clone());
            let Some(route) = object.route_mut() else {
                continue;
            };
            let own = |parent: &ParentRef| parent.service(name).namespace == name.namespace;
            if !route.parents().iter().any(own) {
                continue;
            }
            for rule in route.rules() {
                let backends = placed(rule.backend_refs, rule.filters);
                let namespaces = backends.map(|(_, backend)| backend.service(name).namespace);
                found.extend(namespaces.filter(|one| *one != name.namespace));
            }
        }
        found
    }

    /// Its command.
    pub(super) fn command(&self) -> Command {
        Command::WriteObjects(self.write.clone())
    }

    /// What clients of this mesh do otherwise than it is written.
    pub(super) fn differences(&self, mesh: &Mesh) -> Vec<String> {
        let of = |written: &Written| {
            let found = capabilities::warnings(mesh, &written.object).into_iter();
            let problems = found.map(|(path, text)| written.problem(&path, text).to_string());
            problems.collect::<Vec<_>>()
        };
        self.written.iter().flat_map(of).collect()
    }

    /// What the state would answer. `apply` itself says so, on a copy that is thrown away.
    pub(super) fn try_on(&self, state: &State, author: &str) -> Applied {
        state.tried(author, self.command()).1
    }

    /// A refusal as the caller sees it: with the places in the documents that it is about.
    pub(super) fn status(&self, refusal: &Refusal) -> Status {
        if refusal.code() != RefusalCode::Relations {
            return refusal_status(refusal);
        }
        let problems = refusal.problems.iter().map(|problem| {
            match self
                .written
                .iter()
                .find(|written| written.key == problem.key)
            {
                Some(written) => written.problem(&problem.path, problem.message.as_str()),
                None => Problem {
                    file: problem.key.to_string(),
                    position: manifest::node::Position::default(),
                    path: problem.path.clone(),
                    message: problem.message.clone(),
                },
            }
        });
        refused(problems.collect())
    }
}

/// INVALID_ARGUMENT with everything that is wrong in its details, as `maille.v1.Problems`.
fn refused(mut problems: Vec<Problem>) -> Status {
    problems.sort();
    let count = problems.len();
    let message = match problems.as_slice() {
        [only] => only.to_string(),
        [first, ..] => format!("{count} validation errors; the first: {first}"),
        [] => "nothing was written".to_owned(),
    };
    let problems = problems
        .into_iter()
        .take(PROBLEMS)
        .map(|problem| api::Problem {
            file: problem.file,
            line: problem.position.line,
            column: problem.position.column,
            path: problem.path,
            message: problem.message,
        });
    let details = Any {
        type_url: api::Problems::type_url(),
        value: api::Problems {
            problems: problems.collect(),
        }
        .encode_to_vec()
        .into(),
    };
    let status = rpc::Status {
        code: Code::InvalidArgument as i32,
        message: message.clone(),
        details: vec![details],
    };
    Status::with_details(
        Code::InvalidArgument,
        message,
        Bytes::from(status.encode_to_vec()),
    )
}

/// The kinds that a name means: one, or `all`.
pub(super) fn kinds(name: &str) -> Result<Vec<Kind>, Status> {
    match name {
        "all" => Ok(Kind::ALL.to_vec()),
        name => Ok(vec![one_kind(name)?]),
    }
}

/// One kind by any usual form of its name.
pub(super) fn one_kind(name: &str) -> Result<Kind, Status> {
    kind::by_alias(name).ok_or_else(|| Status::invalid_argument(kind::unknown_alias(name)))
}

/// Where an object lives: the one `MeshSettings` has a namespace of its own, and others are in `default` unless told.
pub(super) fn place(kind: Kind, namespace: &str, name: &str) -> Name {
    if kind == Kind::MeshSettings {
        return Name::new(settings_name().namespace, name);
    }
    Name::new(
        if namespace.is_empty() {
            DEFAULT_NAMESPACE
        } else {
            namespace
        },
        name,
    )
}

/// What became of each object.
pub(super) fn results(applied: &Applied) -> Vec<api::ObjectResult> {
    let result = |outcome: &crate::model::ObjectOutcome| api::ObjectResult {
        kind: outcome.key.kind().name().to_owned(),
        namespace: outcome.key.name.namespace.clone(),
        name: outcome.key.name.name.clone(),
        outcome: outcome.outcome,
    };
    applied.objects.iter().map(result).collect()
}
