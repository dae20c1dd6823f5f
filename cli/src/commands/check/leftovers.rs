//! Finds the webhooks of an installation that no longer exists. They are cluster-scoped, so they
//! outlive the deletion of its namespace.

use cli_core::kubernetes::Kubernetes;

use super::control_plane::{INJECTOR, VALIDATOR, get_webhook};
use super::{CheckId, Finding};
use crate::commands::install::CONTROLLER_SETS;

const GUARD: &str = "validatingwebhookconfigurations/maille-guard";

/// Returns `None` unless webhooks are left, and it is certain that no namespace has controllers.
pub(super) async fn finding(kubernetes: &Kubernetes, id: CheckId) -> Option<Finding> {
    if !kubernetes.list(CONTROLLER_SETS).await.ok()?.is_empty() {
        return None;
    }
    let mut left = Vec::new();
    for path in [INJECTOR, VALIDATOR, GUARD] {
        if get_webhook(kubernetes, path).await.ok()?.is_some() {
            left.push(path);
        }
    }
    let detail = format!(
        "a deleted installation has left its webhooks, which reject meshed pods and Maille's objects; install Maille again, or run `kubectl delete {}`",
        left.join(" ")
    );
    (!left.is_empty()).then(|| Finding::failed(id, detail))
}
