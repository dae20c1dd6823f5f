//! Object writes: atomic puts and deletes, which must leave all references consistent.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    AnyObject, ApplyResult, Kind, Mesh, Name, ObjectKey, ObjectOutcome, Rejection, RejectionCode,
    State, WriteOutcome,
    command::{DeleteObject, PutObject, WriteObjects},
    limits::{MAX_OBJECT_BYTES, MAX_OBJECTS_PER_WRITE, MAX_PROBLEMS},
    references,
    rollout::Rollout,
    services::vip::RangeFull,
};

/// The mesh after a write, validated except for virtual IP allocation.
pub(super) struct StagedWrite {
    pub(super) mesh: Mesh,
    pub(super) outcomes: Vec<ObjectOutcome>,
    /// The objects that the write changed.
    pub(super) changed_keys: Vec<ObjectKey>,
}

impl StagedWrite {
    fn changed_of_kind(&self, kind: Kind) -> impl Iterator<Item = &ObjectKey> {
        self.changed_keys
            .iter()
            .filter(move |key| key.kind() == kind)
    }

    /// Returns the Services whose own virtual IPs, or those of their import, may have changed.
    pub(super) fn services(&self) -> Vec<Name> {
        self.changed_of_kind(Kind::Service)
            .chain(self.changed_of_kind(Kind::ServiceExport))
            .map(|key| key.name.clone())
            .collect()
    }

    pub(super) fn may_change_any_vip(&self) -> bool {
        let mut kinds = self.changed_keys.iter().map(ObjectKey::kind);
        kinds.any(|kind| matches!(kind, Kind::MeshSettings | Kind::Peering))
    }
}

impl State {
    pub(super) fn write_objects(
        &mut self,
        command: &WriteObjects,
        author: &Arc<str>,
    ) -> Result<ApplyResult, Rejection> {
        self.check_not_k8s_managed(command)?;
        let staged = self.stage_write(command, author)?;
        self.check_rollout(&staged)?;
        let (services, ranges_changed) = (staged.services(), staged.may_change_any_vip());
        let mut mesh = staged.mesh;
        if !staged.changed_keys.is_empty() {
            let mut pool = self.vip_pool.clone();
            let settled = pool.reconcile(&mut mesh, &services, ranges_changed, self.log_index);
            // Kubernetes Services may already lack a virtual IP, which must not block other writes.
            if let Err(full) = settled
                && mesh.unaddressed_count() > self.mesh.unaddressed_count()
            {
                return Err(range_full(full));
            }
            self.vip_pool = pool;
            self.mesh = mesh;
            self.touch_mesh();
        }
        Ok(ApplyResult {
            objects: staged.outcomes,
            ..ApplyResult::default()
        })
    }

    /// Applies a write to a copy of the mesh and validates the result.
    pub(super) fn stage_write(
        &self,
        command: &WriteObjects,
        author: &Arc<str>,
    ) -> Result<StagedWrite, Rejection> {
        check_sizes(command)?;
        let mut writer = ObjectWriter {
            mesh: self.mesh.clone(),
            index: self.log_index,
            author,
            outcomes: Vec::new(),
        };
        for put in &command.puts {
            writer.put(put)?;
        }
        for delete in &command.deletes {
            writer.delete(delete)?;
        }
        let ObjectWriter { mesh, outcomes, .. } = writer;
        let changed_keys: Vec<ObjectKey> = changed(&outcomes)
            .map(|outcome| outcome.key.clone())
            .collect();
        check_references(&self.mesh, &mesh, &changed_keys)?;
        Ok(StagedWrite {
            mesh,
            outcomes,
            changed_keys,
        })
    }

    /// Checks that a write changes no object of the current rollout, and is consistent with it.
    fn check_rollout(&self, staged: &StagedWrite) -> Result<(), Rejection> {
        let Some(rollout) = self.mesh.rollout() else {
            return Ok(());
        };
        let (id, changed_keys) = (rollout.id(), &staged.changed_keys);
        if let Some(key) = rollout.keys().find(|key| changed_keys.contains(key)) {
            let message =
                format!("{key} is part of rollout {id}; finish or abort the rollout first");
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        let mut rebased = Rollout::clone(rollout);
        rebased.rebase(&staged.mesh);
        let result = check_references(rollout.mesh(), rebased.mesh(), changed_keys);
        result.map_err(|rejection| Rejection {
            message: format!(
                "the objects conflict with rollout {id}, so nothing was written; finish or abort the rollout first"
            ),
            ..rejection
        })
    }
}

/// Returns the rejection for an exhausted virtual IP range.
fn range_full(full: RangeFull) -> Rejection {
    let message = format!(
        "MeshSettings {} has too few free virtual IPs for all Services; widen the range, or wait until released addresses can be reused",
        full.0
    );
    Rejection::new(RejectionCode::Exhausted, message)
}

/// Checks the references of the changed objects.
fn check_references(
    older: &Mesh,
    newer: &Mesh,
    changed_keys: &[ObjectKey],
) -> Result<(), Rejection> {
    let mut problems = references::check(older, newer, changed_keys);
    let count = problems.len();
    if count == 0 {
        return Ok(());
    }
    // Bounded, because the response is cached.
    problems.truncate(MAX_PROBLEMS);
    let message = if count > MAX_PROBLEMS {
        format!("the objects do not fit together in {count} places; nothing was written")
    } else {
        "the objects do not fit together; nothing was written".to_owned()
    };
    Err(Rejection {
        problems,
        ..Rejection::new(RejectionCode::BrokenReferences, message)
    })
}

struct ObjectWriter<'a> {
    mesh: Mesh,
    index: u64,
    author: &'a Arc<str>,
    outcomes: Vec<ObjectOutcome>,
}

impl ObjectWriter<'_> {
    fn put(&mut self, put: &PutObject) -> Result<(), Rejection> {
        let stored = self.mesh.stored(&put.key);
        check_expected(
            &put.key,
            put.expected,
            stored.map(|stored| stored.changed_at),
        )?;
        if stored.is_some_and(|stored| **stored.json == *put.json) {
            self.push_outcome(&put.key, WriteOutcome::Unchanged);
            return Ok(());
        }
        let object = AnyObject::from_json(put.key.kind(), &put.json).map_err(|error| {
            Rejection::new(
                RejectionCode::Invalid,
                format!("{}: {}", put.key, with_source(&error)),
            )
        })?;
        let metadata = object.metadata();
        if Name::new(metadata.namespace.as_str(), metadata.name.as_str()) != put.key.name {
            let message = format!(
                "{}: its metadata names {}/{}",
                put.key, metadata.namespace, metadata.name
            );
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        let existed = self.mesh.put(object, &put.json, self.index, self.author);
        let outcome = if existed {
            WriteOutcome::Configured
        } else {
            WriteOutcome::Created
        };
        self.push_outcome(&put.key, outcome);
        Ok(())
    }

    fn delete(&mut self, delete: &DeleteObject) -> Result<(), Rejection> {
        let Some(stored) = self.mesh.stored(&delete.key) else {
            let message = format!("there is no {}", delete.key);
            return Err(Rejection::new(RejectionCode::NotFound, message));
        };
        check_expected(&delete.key, delete.expected, Some(stored.changed_at))?;
        self.mesh.remove(&delete.key);
        self.push_outcome(&delete.key, WriteOutcome::Deleted);
        Ok(())
    }

    fn push_outcome(&mut self, key: &ObjectKey, outcome: WriteOutcome) {
        self.outcomes.push(ObjectOutcome {
            key: key.clone(),
            outcome: outcome as i32,
        });
    }
}

fn changed(outcomes: &[ObjectOutcome]) -> impl Iterator<Item = &ObjectOutcome> {
    outcomes
        .iter()
        .filter(|outcome| outcome.outcome() != WriteOutcome::Unchanged)
}

fn check_sizes(command: &WriteObjects) -> Result<(), Rejection> {
    let count = command.puts.len() + command.deletes.len();
    if count > MAX_OBJECTS_PER_WRITE {
        let message = format!(
            "one write can change at most {MAX_OBJECTS_PER_WRITE} objects, found {count}; apply them in batches"
        );
        return Err(Rejection::new(RejectionCode::Exhausted, message));
    }
    if let Some(put) = command
        .puts
        .iter()
        .find(|put| put.json.len() > MAX_OBJECT_BYTES)
    {
        let message = format!(
            "{} is {} bytes, above the limit of {MAX_OBJECT_BYTES}; split it",
            put.key,
            put.json.len()
        );
        return Err(Rejection::new(RejectionCode::Exhausted, message));
    }
    let mut seen = BTreeSet::new();
    let keys = command
        .puts
        .iter()
        .map(|put| &put.key)
        .chain(command.deletes.iter().map(|delete| &delete.key));
    for key in keys {
        if !seen.insert(key) {
            return Err(Rejection::new(
                RejectionCode::Invalid,
                format!("{key} appears twice in one write; remove one"),
            ));
        }
    }
    Ok(())
}

fn check_expected(
    key: &ObjectKey,
    expected: Option<u64>,
    actual: Option<u64>,
) -> Result<(), Rejection> {
    let Some(expected) = expected.filter(|expected| *expected != actual.unwrap_or(0)) else {
        return Ok(());
    };
    let message = match actual {
        Some(actual) => format!(
            "{key} was modified at index {actual}, expected {expected}; read it again and retry"
        ),
        None => format!("{key} does not exist, but was expected at index {expected}"),
    };
    Err(Rejection::new(RejectionCode::Conflict, message))
}

/// Formats an error with its direct source only.
fn with_source(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
