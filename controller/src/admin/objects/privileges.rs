//! The writes that affect other namespaces, and so need more than the permission on their objects.

use tonic::{Code, Status};
use xds_api::runtime::address_guard::classify;

use super::documents::WritePlan;
use crate::admin::{Principal, permissions};
use controller_model::mesh::settings_name;
use controller_model::{AnyObject, Kind, ObjectKey, State};

impl WritePlan {
    /// Checks that the principal may cause the effects of the write on the whole mesh.
    pub(in crate::admin) async fn authorize_effects(
        &self,
        principal: &Principal,
        state: &State,
    ) -> Result<(), Status> {
        let mut puts = self.write.puts.iter();
        let newer = puts.find(|put| state.is_finalized_by_object(put.key.kind(), &put.json));
        if let Some(put) = newer {
            // A user who may write the settings decides on the hold of the feature level anyway.
            let settings = ObjectKey::new(Kind::MeshSettings, settings_name());
            let [_, update] = permissions::put(Kind::MeshSettings);
            let allowed = principal.require_on_object(&settings, update).await;
            let reason = format!(
                "{} needs a higher feature level, so ask an administrator to run `maille upgrade finalize`",
                put.key
            );
            explain(allowed, &reason)?;
        }
        if let Some(reason) = self.find_host_local_address() {
            let allowed = principal.require(permissions::PUBLISH_HOST_LOCAL).await;
            explain(allowed, &reason)?;
        }
        Ok(())
    }

    /// Describes the first address of a `Workload` that leads each client to its own host.
    fn find_host_local_address(&self) -> Option<String> {
        self.objects.iter().find_map(|parsed| {
            let AnyObject::Workload(workload) = &parsed.object else {
                return None;
            };
            let mut addresses = workload.spec.addresses.iter();
            let address = addresses.find(|address| classify(**address).is_some())?;
            Some(format!(
                "{} has the address {address}, which would lead each client to its own host or link, so only an administrator may write it",
                parsed.key
            ))
        })
    }
}

/// Adds the reason why a permission was needed to its denial.
fn explain(allowed: Result<(), Status>, reason: &str) -> Result<(), Status> {
    allowed.map_err(|status| {
        if status.code() == Code::PermissionDenied {
            Status::permission_denied(format!("{reason}: {}", status.message()))
        } else {
            status
        }
    })
}
