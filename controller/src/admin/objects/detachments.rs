//! The warnings about a change that takes a policy's target away.

use crate::admin::{Principal, permissions};
use controller_model::{Mesh, State};
use controller_xds::Detachments;

/// Returns the warnings, which name only the policies that the principal may view.
pub(super) async fn warnings(principal: &Principal, before: &Mesh, after: &Mesh) -> Vec<String> {
    let found = Detachments::find(before, after);
    let mut visible = Vec::new();
    for policy in found.policies() {
        let permission = permissions::view(policy.kind());
        if policy.kind().is_cluster_scoped()
            || principal
                .require_on_object(policy, permission)
                .await
                .is_ok()
        {
            visible.push(policy);
        }
    }
    found.warnings(&visible)
}

/// Returns a warning if a write repeats one whose response was lost, along with its warnings.
pub(super) fn repetition_warning(
    principal: &Principal,
    state: &State,
    (client, sequence): &(String, u64),
) -> Option<String> {
    principal.cached_response(state, client, *sequence)?;
    let mesh = state.mesh();
    let has_policies =
        !mesh.authorization_policies().is_empty() || mesh.attached_policies().next().is_some();
    has_policies.then(|| {
        "the first response to this write was lost, and with it any warning about a policy; check that the change leaves no request unprotected".to_owned()
    })
}
