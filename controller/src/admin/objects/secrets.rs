//! Seals the private keys of a write before they are proposed.

use std::sync::Arc;

use tonic::Status;

use super::documents::WritePlan;
use super::problems::validation_status;
use crate::admin::{Principal, permissions};
use controller_core::identity::KeySealer;
use controller_model::manifest::ParsedObject;
use controller_model::{AnyObject, Kind, State};

impl WritePlan {
    pub(in crate::admin) async fn seal_keys(
        &mut self,
        principal: &Principal,
        state: &State,
        sealer: Option<&KeySealer>,
    ) -> Result<(), Status> {
        for index in 0..self.objects.len() {
            let parsed = &mut self.objects[index];
            if parsed.key.kind() == Kind::Secret {
                seal(parsed, principal, state, sealer).await?;
                self.write.puts[index].json = parsed.object.to_json();
            }
        }
        Ok(())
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
