//! The proxies on a request's way that lag, or that do not fully support an object.

use super::Walk;
use super::trace::Branch;
use crate::cause::Cause;
use crate::client::describe_proxy;
use crate::configs::View;
use controller_capabilities::{Dialect, SupportLevel, limitations};
use controller_model::{Mesh, MeshMode, Name};

/// A proxy that applies an object.
#[derive(Clone, Copy)]
pub(super) struct Enforcer<'a> {
    pub(super) workload: Option<&'a Name>,
    pub(super) proxy: MeshMode,
    pub(super) mesh: &'a Mesh,
}

impl super::Sender {
    pub(super) fn enforcer(&self) -> Enforcer<'_> {
        Enforcer {
            workload: self.client.workload.as_ref(),
            proxy: self.client.proxy,
            mesh: &self.mesh,
        }
    }
}

impl Walk<'_, '_> {
    /// Records a workload's proxy, and warns if a rollout decides which configuration it has.
    pub(super) fn note_state(&mut self, workload: &Name, view: View) {
        self.trace.workloads.insert(workload.clone());
        if self.configs.base.rollout().is_some() {
            let state = if view.is_staged {
                "has"
            } else {
                "does not have"
            };
            self.trace.warn(format!(
                "a staged rollout is in progress, and {workload} {state} its change"
            ));
        }
    }

    /// Warns about what a proxy does not support of an object. If that may reject traffic, the
    /// branch is no longer certain to be allowed.
    pub(super) fn note_support(&mut self, branch: &mut Branch, by: Enforcer<'_>, cause: &Cause) {
        let Some(workload) = by.workload else {
            return;
        };
        let dialect = Dialect::ALL.into_iter().find(|it| it.mode() == by.proxy);
        let is_native = dialect == Some(Dialect::Native);
        if is_native && self.context.proxies.older_level(workload).is_none() {
            return;
        }
        let key = cause.object.as_ref().filter(|key| {
            key.kind().is_cluster_scoped()
                || !self.is_hidden(&key.name.namespace)
                || key.kind() == controller_model::Kind::MeshSettings
        });
        let Some((dialect, object)) = dialect.zip(key.and_then(|key| by.mesh.parsed(key))) else {
            return;
        };
        let (name, proxy) = (cause.object_text(), describe_proxy(by.proxy));
        let limited = self.context.proxies.limited.filter(|it| it == workload);
        let gaps = limited.gaps(self.configs.base, &object).into_iter();
        // The configuration of an older native proxy already has the denial.
        let gaps = gaps.map(|gap| (gap.message(), gap.denies() && !is_native));
        let differences = limitations(dialect, &object).map(|(label, support)| {
            let text = format!("{workload} uses {proxy}; {label}: {support}");
            (text, matches!(support, SupportLevel::Rejected(_)))
        });
        for (text, may_reject) in gaps.chain(differences) {
            self.trace.warn(format!("{name}: {text}"));
            if may_reject {
                branch.limitation.get_or_insert((cause.clone(), text));
            }
        }
    }
}
