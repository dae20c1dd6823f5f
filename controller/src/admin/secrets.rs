//! The Secrets, ConfigMaps and Namespaces of a write. Seals private keys before they are proposed.
//!
//! Files that were written for Kubernetes often have these kinds beside the mesh's objects. If the
//! mesh cannot store them, they are skipped, and the rest of the file still applies.

use std::sync::Arc;

use tonic::Status;

use super::documents::{WritePlan, validation_status};
use super::{Principal, permissions};
use crate::consensus::Consensus;
use crate::identity::KeySealer;
use crate::manifest::ParsedObject;
use crate::model::kinds::gateway::GATEWAY_LEVEL;
use crate::model::{AnyObject, Kind, ManagedBy, ObjectKey, State};

impl WritePlan {
    /// Completes the plan of an apply. Without this, its Secrets have no keys.
    pub(super) async fn seal_keys(
        &mut self,
        principal: &Principal,
        consensus: &dyn Consensus,
        sealer: Option<&KeySealer>,
    ) -> Result<(), Status> {
        let is_general = |parsed: &ParsedObject| parsed.key.kind().is_general_purpose();
        if !self.objects.iter().any(is_general) {
            return Ok(());
        }
        let state = consensus.read().await?;
        if !self.objects.iter().all(is_general) {
            self.skip_unwritable(principal, &state).await;
        }
        for index in 0..self.objects.len() {
            let parsed = &mut self.objects[index];
            if parsed.key.kind() == Kind::Secret {
                seal(parsed, principal, &state, sealer).await?;
                self.write.puts[index].json = parsed.object.to_json();
            }
        }
        Ok(())
    }

    async fn skip_unwritable(&mut self, principal: &Principal, state: &State) {
        let objects = std::mem::take(&mut self.objects);
        let puts = std::mem::take(&mut self.write.puts);
        for (parsed, put) in objects.into_iter().zip(puts) {
            if let Some(reason) = skip_reason(&parsed.key, principal, state).await {
                let (kind, name) = (parsed.key.kind(), &parsed.key.name.name);
                let warning = parsed.problem("", format!("skipped {kind} {name}: {reason}"));
                self.warnings.push(warning.to_string());
            } else {
                self.objects.push(parsed);
                self.write.puts.push(put);
            }
        }
    }

    /// Removes the deletes of such objects that are not stored or not the caller's to delete, from
    /// a plan that has other objects too.
    pub(super) async fn skip_undeletable(
        &mut self,
        principal: &Principal,
        consensus: &dyn Consensus,
    ) -> Result<(), Status> {
        let deletes = &mut self.write.deletes;
        let general = deletes
            .iter()
            .filter(|it| it.key.kind().is_general_purpose());
        let count = general.count();
        if count == 0 || count == deletes.len() {
            return Ok(());
        }
        let state = consensus.read().await?;
        for delete in std::mem::take(deletes) {
            let (key, permission) = (&delete.key, permissions::delete(delete.key.kind()));
            let is_kept = !key.kind().is_general_purpose()
                || (state.mesh().stored(key).is_some()
                    && state.manager_of(key) != Some(ManagedBy::Kubernetes)
                    && principal.require_on_object(key, permission).await.is_ok());
            if is_kept {
                deletes.push(delete);
            }
        }
        Ok(())
    }
}

async fn skip_reason(
    key: &ObjectKey,
    principal: &Principal,
    state: &State,
) -> Option<&'static str> {
    let [_, update] = permissions::put(key.kind());
    if !key.kind().is_general_purpose() {
        None
    } else if state.mesh().level() < GATEWAY_LEVEL {
        Some("not all controllers support gateways yet")
    } else if state.manager_of(key) == Some(ManagedBy::Kubernetes) {
        Some("it is managed by Kubernetes; change it with kubectl")
    } else if key.kind() == Kind::Namespace
        && principal.require_on_object(key, update).await.is_err()
    {
        Some("changing its labels needs permissions for the whole mesh")
    } else {
        None
    }
}

/// Seals a Secret's key into its object. Without a key, keeps the stored one if it still matches.
async fn seal(
    parsed: &mut ParsedObject,
    principal: &Principal,
    state: &State,
    sealer: Option<&KeySealer>,
) -> Result<(), Status> {
    let AnyObject::Secret(secret) = &mut parsed.object else {
        return Ok(());
    };
    let (key, spec) = (&parsed.key, &mut Arc::make_mut(secret).spec);
    if let Some(private_key) = parsed.private_key.take() {
        let sealer = sealer.ok_or_else(|| Status::internal("this controller cannot seal keys"))?;
        let sealed = sealer.seal(state, &key.name, spec, &private_key);
        return sealed.map_err(|error| {
            Status::unavailable(format!("cannot encrypt the key of {key}: {error}"))
        });
    }
    if spec.certificate.is_empty() {
        return Ok(());
    }
    // The outcome reveals whether the Secret exists.
    let permission = permissions::view(Kind::Secret);
    principal.require_on_object(key, permission).await?;
    let stored = state.mesh().secrets().get(&key.name);
    let stored = stored.map(|entry| &entry.object.spec);
    if let Some(stored) = stored.filter(|it| it.key_id == spec.key_id && !it.sealed_key.is_empty())
    {
        spec.sealed_key.clone_from(&stored.sealed_key);
        return Ok(());
    }
    let message = "`tls.key` is missing, and the mesh has no key for this certificate; add it from the original file, because `maille get` never shows keys";
    Err(validation_status(vec![parsed.problem("data", message)]))
}
