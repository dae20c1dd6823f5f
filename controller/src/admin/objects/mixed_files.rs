//! Skips the parts of a file that are not meant for the mesh, and that it cannot store.
//!
//! Files that were written for Kubernetes often have Secrets, ConfigMaps, Namespaces and another
//! controller's Gateways beside the mesh's objects. The rest of such a file must still apply. An
//! object that is applied alone is meant for the mesh, so it is never skipped.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Status;

use super::documents::WritePlan;
use super::ownership::foreign_objects;
use super::problems::validation_status;
use crate::admin::{Principal, permissions};
use controller_core::consensus::Consensus;
use controller_core::identity::KeySealer;
use controller_model::manifest::ParsedObject;
use controller_model::{AnyObject, Kind, ManagedBy, Mesh, ObjectKey, State};

const FOREIGN: &str = "no Gateway of Maille's uses it";

impl WritePlan {
    /// Completes the plan of an apply. Without this, its Secrets have no keys, and its invalid
    /// objects are not reported.
    pub(in crate::admin) async fn complete(
        &mut self,
        principal: &Principal,
        consensus: &dyn Consensus,
        sealer: Option<&KeySealer>,
    ) -> Result<(), Status> {
        if !self.concerns_gateways() {
            return Ok(());
        }
        let state = consensus.read().await?;
        if !self.is_mixed {
            return self.seal_keys(principal, &state, sealer).await;
        }
        let foreign = foreign_objects(self, state.mesh());
        self.skip_invalid(&foreign)?;
        let mut reasons = BTreeMap::new();
        for parsed in &self.objects {
            let key = &parsed.key;
            if (key.kind().is_general_purpose() || foreign.contains(key))
                && let Some(reason) = why_unwritable(key, principal, &state).await
            {
                reasons.insert(key.clone(), reason);
            }
        }
        self.skip(&reasons);
        self.seal_keys(principal, &state, sealer).await?;
        self.skip_rejected(&foreign, principal, &state);
        Ok(())
    }

    /// Completes the plan of a delete by documents. Removes the objects that are not meant for the
    /// mesh, unless they are stored and the caller's to delete.
    pub(in crate::admin) async fn complete_deletes(
        &mut self,
        principal: &Principal,
        consensus: &dyn Consensus,
    ) -> Result<(), Status> {
        let has_skipped = self.skipped.iter().any(|it| it.kind().is_general_purpose());
        if !self.is_mixed || !(has_skipped || self.concerns_gateways()) {
            return Ok(());
        }
        let state = consensus.read().await?;
        let foreign = foreign_objects(self, state.mesh());
        self.skip_invalid(&foreign)?;
        for delete in std::mem::take(&mut self.write.deletes) {
            let (key, permission) = (&delete.key, permissions::delete(delete.key.kind()));
            let is_kept = !(key.kind().is_general_purpose() || foreign.contains(key))
                || (state.mesh().stored(key).is_some()
                    && state.manager_of(key) != Some(ManagedBy::Kubernetes)
                    && principal.require_on_object(key, permission).await.is_ok());
            if is_kept {
                self.write.deletes.push(delete);
            }
        }
        Ok(())
    }

    /// Fails if the new version of a stored htpasswd file is skipped, because its old passwords
    /// would stay valid.
    pub(in crate::admin) async fn reject_skipped_passwords(
        &self,
        principal: &Principal,
        mesh: &Mesh,
    ) -> Result<(), Status> {
        for key in self.skipped.iter().filter(|key| key.kind() == Kind::Secret) {
            let stored = mesh.secrets().get(&key.name);
            let permission = permissions::delete(Kind::Secret);
            if stored.is_some_and(|it| it.object.spec.users_id().is_some())
                && principal.require_on_object(key, permission).await.is_ok()
            {
                return Err(Status::invalid_argument(format!(
                    "the new version of {key} has no user with a supported hash; add one with \
                     `htpasswd -B`, or deny everyone with `maille delete`"
                )));
            }
        }
        Ok(())
    }

    fn concerns_gateways(&self) -> bool {
        let is_affected = |parsed: &ParsedObject| {
            parsed.gateway_link().is_some() || has_gateway_parent(&parsed.object)
        };
        !self.invalid.is_empty() || self.objects.iter().any(is_affected)
    }

    /// Skips the invalid objects that are `foreign`, and fails if there are others.
    fn skip_invalid(&mut self, foreign: &BTreeSet<ObjectKey>) -> Result<(), Status> {
        let mut errors = Vec::new();
        for invalid in std::mem::take(&mut self.invalid) {
            let (key, problems) = (invalid.key, &self.problems[invalid.problems]);
            if !foreign.contains(&key) {
                errors.extend_from_slice(problems);
            } else if let Some(first) = problems.first() {
                let mut warning = first.clone();
                warning.message = format!("skipped {key}: {FOREIGN}; {}", first.message);
                self.warnings.push(warning.to_string());
                self.skipped.push(key);
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(validation_status(errors))
        }
    }

    /// Skips the `foreign` objects whose references the mesh would reject.
    fn skip_rejected(
        &mut self,
        foreign: &BTreeSet<ObjectKey>,
        principal: &Principal,
        state: &State,
    ) {
        if foreign.is_empty() {
            return;
        }
        let (_, applied) = state.dry_run(principal.as_str(), self.command());
        let Err(rejection) = applied.into_result() else {
            return;
        };
        let problems = rejection.problems.iter();
        let problems = problems.filter(|it| foreign.contains(&it.key));
        let reasons = problems.map(|it| (it.key.clone(), format!("{FOREIGN}; {}", it.message)));
        self.skip(&reasons.collect::<BTreeMap<_, _>>());
    }

    fn skip(&mut self, reasons: &BTreeMap<ObjectKey, String>) {
        for parsed in &self.objects {
            if let Some(reason) = reasons.get(&parsed.key) {
                let warning = parsed.problem("", format!("skipped {}: {reason}", parsed.key));
                self.warnings.push(warning.to_string());
            }
        }
        self.objects.retain(|it| !reasons.contains_key(&it.key));
        self.write.puts.retain(|it| !reasons.contains_key(&it.key));
    }
}

async fn why_unwritable(key: &ObjectKey, principal: &Principal, state: &State) -> Option<String> {
    let [_, update] = permissions::put(key.kind());
    if state.manager_of(key) == Some(ManagedBy::Kubernetes) {
        Some("it is managed by Kubernetes; change it with kubectl".to_owned())
    } else if matches!(key.kind(), Kind::Secret | Kind::ConfigMap)
        || principal.require_on_object(key, update).await.is_ok()
    {
        None
    } else if key.kind() == Kind::Namespace {
        Some("changing its labels needs permissions for the whole mesh".to_owned())
    } else {
        Some(format!("{FOREIGN}, and you may not write it"))
    }
}

/// Returns whether the object is a route with a Gateway or a ListenerSet as a parent.
fn has_gateway_parent(object: &AnyObject) -> bool {
    let parents = object.route().map(|route| route.parents());
    parents
        .into_iter()
        .flatten()
        .any(|parent| parent.kind.has_listeners())
}
