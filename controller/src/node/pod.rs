//! One pod in a session: what its daemon is told, and how its labels and annotations change.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use tonic::Status;
use tracing::warn;
use xds_api::application_ports::REDIRECTED_PORTS_ANNOTATION;
use xds_api::enrolment::{
    CLOSE_ANNOTATION, ERROR_ANNOTATION, MODE_LABEL, OOM_KILL_ANNOTATION, PLAINTEXT_ANNOTATION,
    RULES_LOST_ANNOTATION, STEP_LABEL,
};
use xds_api::maille::v1::{Enrolment, NodePod, NodePodStatus};
use xds_api::network_policy::{CutOff, CutOffCause};

use super::ladder::{self, Move};
use super::peers::Wait;
use super::port_order::PortProgress;
use super::service::NodeService;
use crate::port_protection::protected_ports;
use controller_admission::{InjectionContext, NodePlan};
use controller_core::identity::{ServiceAccount, now};
use controller_k8s::PodObject;
use controller_model::kinds::MtlsPort;
use controller_model::kinds::mesh_settings::VipRange;
use controller_model::upgrade::PLAINTEXT_BYPASS_LEVEL;
use controller_model::{Name, State};

/// An event's note has at most 1,024 bytes.
const MAX_ERROR_BYTES: usize = 1_000;
/// The annotations that are warnings, each with the reason of its events.
const EVENTS: [(&str, &str); 2] = [
    (ERROR_ANNOTATION, "NotEnrolled"),
    (OOM_KILL_ANNOTATION, "ProxyOOMKilled"),
];

/// What one pass of a session knows.
#[derive(Clone, Copy)]
pub(super) struct Pass<'a> {
    pub(super) service: &'a NodeService,
    pub(super) state: &'a State,
    pub(super) statuses: &'a BTreeMap<String, NodePodStatus>,
    pub(super) is_uninstalled: bool,
}

/// A pod, and its plan.
pub(super) struct TrackedPod {
    object: Arc<PodObject>,
    /// The namespace's metadata.
    namespace: Value,
    vip_range: Option<VipRange>,
    plan: Option<NodePlan>,
    /// Whether this version of the object is outdated, because a patch was sent.
    is_patched: bool,
    wait: Option<Wait>,
}

impl TrackedPod {
    /// Plans the pod, unless nothing has changed since `previous`.
    pub(super) fn new(
        previous: Option<Self>,
        object: &Arc<PodObject>,
        namespace: Value,
        pass: Pass<'_>,
    ) -> Self {
        let vip_range = pass
            .state
            .mesh()
            .settings()
            .map(|it| &it.object.spec.vip_range);
        let wait = match previous {
            Some(it)
                if Arc::ptr_eq(&it.object, object)
                    && it.namespace == namespace
                    && it.vip_range.as_ref() == vip_range =>
            {
                return it;
            }
            previous => previous.and_then(|it| it.wait),
        };
        let context = InjectionContext {
            namespace: &namespace,
            is_file: false,
            vip_range,
            resource_policy: None,
        };
        let plan = pass
            .service
            .backends
            .injector
            .plan_node_proxy(&json!(**object), context);
        Self {
            object: Arc::clone(object),
            namespace,
            vip_range: vip_range.cloned(),
            plan,
            is_patched: false,
            wait,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    fn name(&self) -> Name {
        let metadata = &self.object.metadata;
        let [namespace, name] =
            [&metadata.namespace, &metadata.name].map(|it| it.clone().unwrap_or_default());
        Name::new(namespace, name)
    }

    fn annotation(&self, name: &str) -> Option<&String> {
        self.object.metadata.annotations.as_ref()?.get(name)
    }

    fn label(&self) -> Option<Enrolment> {
        Enrolment::from_label(self.object.metadata.labels.as_ref()?.get(STEP_LABEL)?)
    }

    fn status<'a>(&self, pass: Pass<'a>) -> Option<&'a NodePodStatus> {
        pass.statuses.get(self.object.metadata.uid.as_ref()?)
    }

    /// Returns the pod's progress, if peers dial its own ports.
    fn port_progress(&self, plan: &NodePlan, pass: Pass<'_>) -> Option<PortProgress> {
        let is_redirected = self.annotation(REDIRECTED_PORTS_ANNOTATION).is_some();
        let status = self.status(pass);
        let applies = pass.state.mesh().mtls_port() >= MtlsPort::PreferApplication
            && !plan.redirected_ports.is_empty()
            && status.map_or(is_redirected, |it| it.supports_application_ports);
        applies.then(|| PortProgress {
            is_redirected,
            is_advertised: self.annotation(plan.annotations[0].0).is_some(),
        })
    }

    /// Returns the pod's step, and whether it is to be meshed. One that has not started yet stays at
    /// its gate if the daemon is uninstalled.
    fn position(&self, plan: &NodePlan, pass: Pass<'_>) -> (Option<Enrolment>, bool) {
        let phase = self
            .object
            .status
            .as_ref()
            .and_then(|it| it.phase.as_deref());
        let is_held = phase == Some("Pending") && self.label() == Some(Enrolment::Enrolled);
        let is_wanted = plan.is_selected && (is_held || !pass.is_uninstalled);
        (
            ladder::current(self.label(), is_wanted, self.status(pass)),
            is_wanted,
        )
    }

    /// Returns what the daemon is told, if it has to do with the pod.
    pub(super) fn assignment(&self, uid: &str, pass: Pass<'_>) -> Result<Option<NodePod>, Status> {
        let step = self
            .plan
            .as_ref()
            .and_then(|plan| self.position(plan, pass).0);
        let (Some(plan), Some(step), name) = (&self.plan, step, self.name()) else {
            return Ok(None);
        };
        let progress = self.port_progress(plan, pass);
        let account = self
            .object
            .spec
            .as_ref()
            .and_then(|it| it.service_account_name.clone());
        let account = ServiceAccount {
            namespace: name.namespace.clone(),
            name: account.unwrap_or_else(|| "default".to_owned()),
            pod: name.name.clone(),
            uid: uid.to_owned(),
        };
        Ok(Some(NodePod {
            name: name.to_string(),
            step: progress.map_or(step, |it| it.daemon_step(step)).into(),
            settings: plan.proxy.clone().ok(),
            grant: pass
                .service
                .backends
                .sealer
                .grant(pass.state, account, now())
                .map_err(|error| Status::unavailable(error.to_string()))?,
            close_plaintext: self
                .annotation(CLOSE_ANNOTATION)
                .is_some_and(|it| it == "true"),
            protected_ports: self.ports_to_close(pass),
        }))
    }

    /// Returns the ports on which the daemon closes the connections that predate the enrolment.
    fn ports_to_close(&self, pass: Pass<'_>) -> Option<String> {
        let mesh = pass.state.mesh();
        if mesh.level() < PLAINTEXT_BYPASS_LEVEL {
            return None;
        }
        // Few pods have such connections, and the others need no evaluation in every pass.
        let status = self.status(pass);
        let has_plaintext = status.is_some_and(|it| it.plaintext_connections > 0);
        if has_plaintext && self.label() == Some(Enrolment::Enrolled) {
            Some(protected_ports(mesh, &self.name()).to_string())
        } else {
            Some(String::new())
        }
    }

    /// Moves the pod to its next step if that is due, and records its status.
    pub(super) async fn advance(&mut self, pass: Pass<'_>) {
        let Some(plan) = self.plan.clone().filter(|_| !self.is_patched) else {
            return;
        };
        let ((step, is_wanted), status) = (self.position(&plan, pass), self.status(pass));
        let is_new = step.is_none() && self.object.metadata.deletion_timestamp.is_none();
        // During an upgrade, only the session of the daemon that runs the proxy writes.
        if !is_new && status.is_none() {
            self.wait = None;
            return;
        }
        let obstacle = is_wanted
            .then(|| self.obstacle(&plan, step, pass))
            .flatten();
        let mut progress = self.port_progress(&plan, pass);
        let due = due_move(step, is_wanted, status, progress).filter(|_| obstacle.is_none());
        let mut next = match (step, due) {
            (Some(from), Some(Move::AfterPeers(to))) => {
                Some(self.wait_for_peers(from, to, pass).await)
            }
            (_, Some(Move::Now(next))) => {
                self.wait = None;
                next
            }
            _ => {
                self.wait = None;
                step
            }
        };
        if let Some(progress) = &mut progress {
            if next > step && next == Some(Enrolment::Enrolled) && !progress.is_advertised {
                // The peers' outbound traffic is redirected. They are waited for again, once they
                // can use mTLS.
                (progress.is_redirected, next, self.wait) = (true, step, None);
            }
            *progress = progress.at(next, status.and_then(ladder::reached));
        }
        let reported = status.filter(|it| next.is_some() && !it.error.is_empty());
        let mut error = obstacle.or_else(|| Some(reported?.error.clone()));
        if let Some(error) = &mut error {
            error.truncate(error.floor_char_boundary(MAX_ERROR_BYTES));
        }
        let annotations = self.annotation_changes(&plan, [step, next], progress, error, status);
        if next != self.label() || !annotations.is_empty() {
            let labels = json!({STEP_LABEL: next.map(Enrolment::label)});
            self.patch(json!({"labels": labels, "annotations": annotations}), pass)
                .await;
        }
    }

    /// Returns why a selected pod must not proceed.
    fn obstacle(&self, plan: &NodePlan, step: Option<Enrolment>, pass: Pass<'_>) -> Option<String> {
        if let Err(reason) = &plan.proxy {
            let effect = step.map_or("", |_| "the previous settings stay in effect: ");
            return Some(format!("{effect}{reason}"));
        }
        let policies = &pass.service.backends.network_policies;
        let pod = (step < Some(Enrolment::Outbound)).then(|| json!(*self.object))?;
        let is_supported = self
            .status(pass)
            .is_none_or(|it| it.supports_application_ports);
        let (redirected, mesh) = (
            is_supported.then_some(&plan.redirected_ports),
            pass.state.mesh(),
        );
        let cut_off = policies.cut_off(&self.name().namespace, &pod, redirected, mesh);
        let cut_off = cut_off.filter(CutOff::is_certain)?;
        // Another kind of policy may allow the controllers, which the proxy's start then shows.
        let is_blocked = cut_off.cause != CutOffCause::Controllers
            || step.is_some() && self.status(pass).and_then(ladder::reached).is_none();
        is_blocked.then(|| cut_off.to_string())
    }

    /// Returns the step that the pod may have now.
    async fn wait_for_peers(
        &mut self,
        from: Enrolment,
        to: Enrolment,
        pass: Pass<'_>,
    ) -> Enrolment {
        let is_selected =
            !pass.is_uninstalled && self.namespace["labels"].get(MODE_LABEL).is_some();
        let name = self.name();
        self.wait.take_if(|wait| wait.to != to);
        let wait = self.wait.get_or_insert_with(|| Wait::start(from, to));
        let is_over = wait
            .is_over(&name, is_selected, pass.state.mesh(), &pass.service.acks)
            .await;
        if is_over { to } else { from }
    }

    fn annotation_changes(
        &self,
        plan: &NodePlan,
        [step, next]: [Option<Enrolment>; 2],
        progress: Option<PortProgress>,
        error: Option<String>,
        status: Option<&NodePodStatus>,
    ) -> Map<String, Value> {
        let mut wanted = vec![(ERROR_ANNOTATION, error)];
        if step.is_some() {
            let is_meshed =
                progress.map_or(next >= Some(Enrolment::Outbound), |it| it.is_advertised);
            let is_supported = status.is_some_and(|it| it.supports_application_ports);
            let is_enrolled = is_supported && next == Some(Enrolment::Enrolled);
            let is_redirected = progress.map_or(is_enrolled, |it| it.is_redirected);
            // The previous settings stay in effect while the current ones are invalid.
            if plan.proxy.is_ok() || !is_redirected {
                let ports = is_redirected.then(|| plan.redirected_ports.to_string());
                wanted.push((REDIRECTED_PORTS_ANNOTATION, ports));
            }
            wanted.extend(
                plan.annotations
                    .clone()
                    .map(|(name, value)| (name, value.filter(|_| is_meshed))),
            );
        }
        if let Some(status) = status {
            let mut kill = status.oom_kill.clone();
            kill.truncate(kill.floor_char_boundary(MAX_ERROR_BYTES));
            let is_reported = next.is_some() && !kill.is_empty();
            wanted.push((OOM_KILL_ANNOTATION, is_reported.then_some(kill)));
        }
        // A daemon that has just started has not counted yet.
        if let Some(status) = status.filter(|it| it.reached.is_some()) {
            let count = Some(status.plaintext_connections).filter(|count| *count > 0);
            wanted.push((PLAINTEXT_ANNOTATION, count.map(|it| it.to_string())));
            let lost_at = status.rules_lost_at.filter(|_| next.is_some());
            let lost_at = lost_at.and_then(|it| jiff::Timestamp::from_second(it).ok());
            wanted.push((RULES_LOST_ANNOTATION, lost_at.map(|it| it.to_string())));
            if count.is_none() && status.reached() == Enrolment::Enrolled {
                wanted.push((CLOSE_ANNOTATION, None));
            }
        }
        wanted.retain(|(name, value)| self.annotation(name) != value.as_ref());
        wanted
            .into_iter()
            .map(|(name, value)| (name.to_owned(), json!(value)))
            .collect()
    }

    /// Patches the pod, and publishes an event for each new warning among the annotations.
    async fn patch(&mut self, metadata: Value, pass: Pass<'_>) {
        let api = &pass.service.backends.api;
        let annotations = metadata["annotations"].clone();
        match api.patch(&self.object, metadata).await {
            Ok(is_applied) => {
                self.is_patched = true;
                for (name, reason) in EVENTS {
                    if let Some(note) = annotations[name].as_str().filter(|_| is_applied) {
                        api.warn(&self.object, reason, note.to_owned()).await;
                    }
                }
            }
            Err(error) => {
                self.wait = None;
                warn!(pod = %self.name(), error, "cannot record the pod's enrolment; retrying");
            }
        }
    }
}

/// Returns the next move, if one is due. With `progress`, the daemon may be ahead of the pod's
/// step.
fn due_move(
    step: Option<Enrolment>,
    is_wanted: bool,
    status: Option<&NodePodStatus>,
    progress: Option<PortProgress>,
) -> Option<Move> {
    let Some((step, progress)) = step.zip(progress.filter(|it| it.is_redirected)) else {
        return ladder::next(step, is_wanted, status);
    };
    let is_complete = status.and_then(ladder::reached) == Some(progress.daemon_step(step));
    let is_advertising = is_wanted && step == Enrolment::Outbound && !progress.is_advertised;
    let status = status.map(|_| NodePodStatus {
        reached: (is_complete && !is_advertising).then_some(step.into()),
        ..NodePodStatus::default()
    });
    ladder::next(Some(step), is_wanted, status.as_ref())
}
