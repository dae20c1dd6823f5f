//! The node mode: which pods the node daemon meshes, the settings of their proxies, and the gate
//! that holds a new pod until it is enrolled. No I/O.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use xds_api::enrolment::{GATE_CONTAINER, MODE_LABEL, NODE_MODE, STEP_LABEL};
use xds_api::maille::v1::{Enrolment, NodeProxySettings};
use xds_api::port_set::PortSet;
use xds_api::quantity;

use super::annotations::{
    ACCESS_LOG, INJECT, INJECTED, ORIGINAL, REDIRECTED_PORTS, SETTING_PREFIX, SIDECAR,
};
use super::inject::{InjectOutcome, InjectionContext, Injector, with_resources};
use super::patch::PatchBuilder;
use super::resources::ResourceSizer;
use super::settings::{InjectedUsers, PRESERVE_SOURCE, SettingError, SidecarKind, SidecarSettings};
use super::skip::{SkipReason, ineligible_reason, is_copied, is_injected, items};
use super::undo::UndoRecord;
use super::{containers as parts, order, pre_stop, probes, proxy_config};

/// A sidecar has no limit by default, but these proxies share their DaemonSet pod's memory.
const DEFAULT_MEMORY_LIMIT: u64 = 512 << 20;

/// What the node daemon is to do with a pod.
#[derive(Debug, Clone, PartialEq)]
pub struct NodePlan {
    /// Whether the pod's labels or its namespace's select the node mode.
    pub is_selected: bool,
    /// The settings of its proxy, or why it cannot have one.
    pub proxy: Result<NodeProxySettings, String>,
    /// The annotations that mark the pod as meshed, as for a sidecar.
    pub annotations: [(&'static str, Option<String>); 2],
    /// The ports on which the inbound connections of all clients reach an enrolled pod's proxy.
    pub redirected_ports: PortSet,
}

impl Injector {
    /// Plans a pod of a node. Returns `None` for one that has a sidecar.
    pub fn plan_node_proxy(&self, pod: &Value, context: InjectionContext<'_>) -> Option<NodePlan> {
        if is_injected(pod) || is_copied(pod) {
            return None;
        }
        let selected = self.selects_node(pod, context);
        let (settings, mut problems) = self.node_settings(pod, context);
        problems.extend(selected.clone().err());
        let mut reasons: Vec<String> = problems.iter().map(ToString::to_string).collect();
        reasons.extend(ineligible_reason(pod).map(|reason| reason.to_string()));
        if let (Some(class), false) = (pod["spec"]["runtimeClassName"].as_str(), has_gate(pod)) {
            reasons.push(format!(
                "the runtime class `{class}` may run its own kernel, which the node cannot redirect; \
                 restart the pod, which then starts only if it can be enrolled"
            ));
        }
        let proxy = reasons
            .is_empty()
            .then(|| self.proxy_settings(pod, &settings));
        Some(NodePlan {
            is_selected: selected.unwrap_or(true),
            proxy: proxy.ok_or_else(|| reasons.join("; ")),
            annotations: annotations(&settings),
            redirected_ports: parts::redirected_ports(&settings),
        })
    }

    /// Adds the gate to a new pod. Returns `None` unless the pod selects the node mode.
    pub(super) fn admit_to_node(
        &self,
        pod: &Value,
        context: InjectionContext<'_>,
    ) -> Option<InjectOutcome> {
        if context.is_file || is_injected(pod) || is_copied(pod) {
            return None;
        }
        match self.selects_node(pod, context) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(problem) => return Some(InjectOutcome::Rejected(vec![problem])),
        }
        if let Some(skip) = ineligible_reason(pod) {
            return Some(InjectOutcome::Skipped(skip));
        }
        let (mut settings, problems) = self.node_settings(pod, context);
        if !problems.is_empty() {
            return Some(InjectOutcome::Rejected(problems));
        }
        let mut warnings = self.other_mesh_warnings(&pod["metadata"], context.namespace);
        warnings.extend(probes::warnings(&pod["spec"]));
        let mut edit = PatchBuilder::new(pod.clone());
        add_gate(&mut edit, &mut settings, context);
        self.protect_hooks(&mut edit);
        let (pod, patch) = edit.finish();
        Some(if patch.is_empty() {
            InjectOutcome::Skipped(SkipReason::Injected)
        } else {
            InjectOutcome::Injected {
                pod,
                patch,
                warnings,
            }
        })
    }

    /// Gives the pod's hooks a secret, also those that another webhook has added since the gate.
    fn protect_hooks(&self, pod: &mut PatchBuilder) {
        let recorded = UndoRecord::from_pod(pod.value());
        let mut original = recorded.clone();
        probes::add_secret_headers(pod, &mut original, self.new_secret);
        if original != recorded {
            let text = json!(original.to_annotation());
            pod.set(&["metadata", "annotations", ORIGINAL], text);
        }
    }

    /// Validates the mode label in a namespace's `metadata`, against the namespace's `settings`.
    pub(super) fn validate_mode(
        &self,
        namespace: &Value,
        settings: &SidecarSettings,
    ) -> Option<SettingError> {
        match (
            &self.node_daemon,
            has_node_label(namespace, "the namespace"),
        ) {
            (Some(_), Ok(true)) => needing_sidecar(settings, &Value::Null, namespace).pop(),
            (Some(_), result) => result.err(),
            (None, Ok(true)) => Some(mode_error(
                "the namespace",
                "the node mode is not enabled; see docs/guides/node-mode.md".to_owned(),
            )),
            (None, _) => None,
        }
    }

    /// Returns whether a pod asks for a proxy, as a sidecar or on its node. An invalid setting does
    /// too, because it rejects the pod. `namespace` is the namespace's `metadata`.
    pub(super) fn is_requested(&self, pod: &Value, namespace: &Value) -> bool {
        let context = InjectionContext {
            namespace,
            is_file: false,
            vip_range: None,
            resource_policy: None,
        };
        !matches!(self.skip_reason(pod, context), Ok(Some(_)))
            || self.selects_node(pod, context) != Ok(false)
    }

    /// A pod's own choice takes precedence over its namespace's, and in either the node mode over
    /// a sidecar.
    fn selects_node(
        &self,
        pod: &Value,
        context: InjectionContext<'_>,
    ) -> Result<bool, SettingError> {
        let name = context.namespace["name"].as_str().unwrap_or_default();
        let daemon = self.node_daemon.as_ref();
        if daemon.is_none_or(|it| {
            it.namespace == name || it.excluded_namespaces.iter().any(|it| it == name)
        }) {
            return Ok(false);
        }
        let alone = InjectionContext {
            namespace: &Value::Null,
            ..context
        };
        let own_choice = self.skip_reason(pod, alone);
        if own_choice == Ok(Some(SkipReason::Disabled)) {
            return Ok(false);
        }
        // The annotation is a mistake, which its settings then report.
        let is_annotated = pod["metadata"]["annotations"][SIDECAR] == NODE_MODE;
        if is_annotated || has_node_label(&pod["metadata"], "the pod")? {
            return Ok(true);
        }
        Ok(has_node_label(context.namespace, "the namespace")? && own_choice?.is_some())
    }

    fn node_settings(
        &self,
        pod: &Value,
        context: InjectionContext<'_>,
    ) -> (SidecarSettings, Vec<SettingError>) {
        let (mut settings, mut problems) = self.resolve_settings(
            pod,
            context.namespace,
            InjectedUsers::allocate_for_node_mode,
        );
        problems.extend(needing_sidecar(
            &settings,
            &pod["metadata"],
            context.namespace,
        ));
        // Like a native sidecar, the proxy outlives the pod's containers.
        (settings.native_sidecar, settings.wait_before_exit) = (true, 0);
        settings.set_virtual_ranges(context.vip_range);
        settings.proxy.remove("redirection");
        settings.proxy.insert("listen", json!({"dns": []}));
        (settings, problems)
    }

    fn proxy_settings(&self, pod: &Value, settings: &SidecarSettings) -> NodeProxySettings {
        let probes = probes::list(&pod["spec"]);
        let account = pod["spec"]["serviceAccountName"]
            .as_str()
            .unwrap_or("default");
        let mut redirection = parts::redirect_args(settings);
        redirection.push("--keep-connections".to_owned());
        let probed: BTreeSet<u64> = probes.iter().filter_map(|it| it.tcp_port()).collect();
        redirection.extend(probed.iter().map(|port| format!("--probe-ports={port}")));
        let limit = |name| quantity::parse(settings.limits.get(name)?);
        NodeProxySettings {
            // The proxy has the daemon's name servers, whatever the pod's DNS policy is.
            configuration: proxy_config::render(
                &self.mesh,
                settings,
                account,
                &Value::Null,
                &probes,
            ),
            redirection,
            uid: settings.users.proxy(),
            memory_limit_bytes: limit("memory").map_or(DEFAULT_MEMORY_LIMIT, |bytes| bytes as u64),
            cpu_limit_millis: limit("cpu").map_or(0, |cores| (cores * 1_000.0).ceil() as u32),
        }
    }
}

/// Returns the settings that the node mode lacks. `pod` and `namespace` are metadata.
fn needing_sidecar(
    settings: &SidecarSettings,
    pod: &Value,
    namespace: &Value,
) -> Vec<SettingError> {
    let has_dns = settings
        .redirection
        .get("dns")
        .is_some_and(|mode| mode != "off");
    let unsupported = [
        (settings.sidecar == SidecarKind::Envoy, SIDECAR.to_owned()),
        (has_dns, format!("{SETTING_PREFIX}dns")),
        (
            settings.workload_api,
            format!("{SETTING_PREFIX}workload-api"),
        ),
        (
            settings.native_only.preserves_source(),
            format!("{SETTING_PREFIX}{PRESERVE_SOURCE}"),
        ),
    ];
    let problem = |(_, name): (bool, String)| {
        let mut sources = [(pod, "the pod"), (namespace, "the namespace")].into_iter();
        let source = sources.find(|(metadata, _)| metadata["annotations"].get(&name).is_some());
        SettingError {
            name,
            location: source
                .map_or("injection.defaults", |(_, location)| location)
                .to_owned(),
            text: format!("needs a sidecar; set it only on pods that have {INJECT}: enabled"),
        }
    };
    unsupported
        .into_iter()
        .filter(|(is_set, _)| *is_set)
        .map(problem)
        .collect()
}

fn has_node_label(metadata: &Value, location: &str) -> Result<bool, SettingError> {
    match metadata["labels"][MODE_LABEL].as_str() {
        None => Ok(false),
        Some(NODE_MODE) => Ok(true),
        Some(other) => Err(mode_error(
            location,
            format!("`{other}` is not valid for the label; use `{NODE_MODE}`, or remove the label"),
        )),
    }
}

fn mode_error(location: &str, text: String) -> SettingError {
    SettingError {
        name: MODE_LABEL.to_owned(),
        location: location.to_owned(),
        text,
    }
}

fn has_gate(pod: &Value) -> bool {
    let mut containers = items(&pod["spec"]["initContainers"]).iter();
    containers.any(|container| container["name"] == GATE_CONTAINER)
}

fn annotations(settings: &SidecarSettings) -> [(&'static str, Option<String>); 2] {
    let kind = SidecarKind::Native.name().to_owned();
    [
        (INJECTED, Some(kind)),
        (ACCESS_LOG, settings.access_log.clone()),
    ]
}

/// Marks a pod as enrolled, and makes the gate its first container. A pod that is restored or
/// copied, or that another webhook has changed, already has one.
fn add_gate(pod: &mut PatchBuilder, settings: &mut SidecarSettings, context: InjectionContext<'_>) {
    let (mut original, inits) = (UndoRecord::default(), ["spec", "initContainers"]);
    original.ensure_exists(pod, &["metadata"], json!({}));
    original.ensure_exists(pod, &["metadata", "labels"], json!({}));
    original.ensure_exists(pod, &["metadata", "annotations"], json!({}));
    if let Some(&position) = order::positions(pod, inits[1], &[GATE_CONTAINER]).first() {
        pod.move_item(&inits, position, 0);
    } else {
        // The proxy is not in the pod, so its resources must not change the pod's QoS class.
        settings.requests.clear();
        settings.limits.clear();
        let sizing = ResourceSizer::new(&pod.value()["spec"], settings, context.resource_policy);
        let (resources, (container, volume)) = (sizing.resources().init, parts::gate(settings));
        original.ensure_exists(pod, &inits, json!([]));
        original.ensure_exists(pod, &["spec", "volumes"], json!([]));
        pre_stop::add(pod, &mut original, settings);
        pod.insert(&inits, 0, with_resources(container, &resources));
        pod.insert(&["spec", "volumes"], 0, volume);
        if let Some(text) = original.to_annotation() {
            pod.set(&["metadata", "annotations", ORIGINAL], json!(text));
        }
    }
    let step = (
        "labels",
        STEP_LABEL,
        Some(Enrolment::Enrolled.label().to_owned()),
    );
    let annotations = annotations(settings).map(|(name, value)| ("annotations", name, value));
    let has_no_ports = parts::redirected_ports(settings).is_empty();
    let ports = (
        "annotations",
        REDIRECTED_PORTS,
        has_no_ports.then(String::new),
    );
    for (field, name, value) in annotations.into_iter().chain([step, ports]) {
        let path = ["metadata", field, name];
        if let Some(value) = value
            .map(Value::from)
            .filter(|it| pod.get(&path) != Some(it))
        {
            pod.set(&path, value);
        }
    }
}

#[cfg(test)]
mod tests;
