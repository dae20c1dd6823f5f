//! Sidecar injection into one pod, or the reason to skip or reject it. No I/O.
//!
//! The kubelet notices the exit of an init container up to a second late. No container order avoids
//! that delay, because the kubelet checks a pod at once only after it has itself started or stopped
//! one of the pod's containers.

use json_patch::Patch;
use serde_json::{Value, json};
use xds_api::other_meshes::ignored_settings;
use xds_api::other_meshes::linkerd::INJECT as LINKERD_INJECT;

use super::annotations::{
    ACCESS_LOG, INIT_CONTAINER, INJECT, INJECTED, ORIGINAL, REDIRECTED_PORTS, REDIRECTION, SCOPE,
    SETTING_PREFIX,
};
use super::conflicts::{conflicts, late_user_conflicts};
use super::patch::PatchBuilder;
use super::proxy_config::{self, MeshConnection};
use super::resources::{InjectedResources, ResourceSizer};
use super::settings::{InjectedUsers, PRESERVE_SOURCE, SettingError, SidecarKind, SidecarSettings};
use super::skip::{SkipReason, ineligible_reason, is_copied, is_injected, items};
use super::undo::UndoRecord;
use super::{containers as parts, envoy, order, pre_stop, probes, uninject, workload_api};
use controller_core::config::{InjectionConfig, NodeDaemonConfig};
use controller_k8s::ResourcePolicy;
use controller_model::kinds::mesh_settings::VipRange;

/// The annotation that selects kubectl's default container.
pub(super) const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// The namespace label that sets the enforced Pod Security level.
const POD_SECURITY_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// The sidecar injector, configured from the controller's settings.
#[derive(Debug, Clone)]
pub struct Injector {
    pub(super) mesh: MeshConnection,
    pub(super) settings: SidecarSettings,
    native_sidecars: bool,
    /// Whether the CNI plugin redirects traffic.
    cni: bool,
    linkerd: bool,
    pub(super) node_daemon: Option<NodeDaemonConfig>,
    /// Generates the secret of a lifecycle hook. Injection has no other randomness.
    pub(super) new_secret: fn() -> String,
}

/// The inputs of injection besides the pod.
#[derive(Debug, Clone, Copy)]
pub struct InjectionContext<'a> {
    /// The namespace's `metadata`, or null if unknown.
    pub namespace: &'a Value,
    /// Whether the pod comes from a file. It then needs no opt-in, and lacks the API server's
    /// defaults.
    pub is_file: bool,
    /// The virtual IP range of the mesh settings; `None` if they are absent or unknown.
    pub vip_range: Option<&'a VipRange>,
    /// The namespace's LimitRanges and ResourceQuotas, if they are known.
    pub resource_policy: Option<&'a ResourcePolicy>,
}

/// The result of injecting a pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum InjectOutcome {
    /// The pod has a sidecar.
    Injected {
        /// The complete injected pod.
        pod: Value,
        /// The changes to the original pod.
        patch: Patch,
        /// Warnings for the pod's owner.
        warnings: Vec<String>,
    },
    /// The pod is unchanged.
    Skipped(SkipReason),
    /// The pod must not start: its sidecar settings are invalid or conflict with its spec.
    Rejected(Vec<SettingError>),
}

impl Injector {
    /// Creates an injector. Fails with all validation errors of `injection.defaults`.
    pub fn new(injection: &InjectionConfig, trust_domain: &str) -> Result<Self, Vec<SettingError>> {
        Ok(Self {
            settings: SidecarSettings::from_config(injection)?,
            mesh: MeshConnection {
                trust_domain: trust_domain.to_owned(),
                controllers: injection.controllers.clone(),
                resolvers: injection.resolvers.clone(),
            },
            native_sidecars: injection.native_sidecars,
            cni: injection.cni,
            linkerd: injection.linkerd_compat,
            node_daemon: injection.node_daemon.clone(),
            new_secret: xds_api::hooks::new_secret,
        })
    }

    /// Injects a pod or a pod template. In one that is already injected, it rewrites the probes
    /// that were added since, and moves the injected containers back into position.
    pub(crate) fn inject(&self, pod: &Value, context: InjectionContext<'_>) -> InjectOutcome {
        if let Some(outcome) = self.admit_to_node(pod, context) {
            return outcome;
        }
        match self.skip_reason(pod, context) {
            Ok(None) => {}
            Ok(Some(skip)) => return InjectOutcome::Skipped(skip),
            Err(problem) => return InjectOutcome::Rejected(vec![problem]),
        }
        let obstacle = ineligible_reason(pod).or_else(|| {
            let account = pod["spec"]["serviceAccountName"].as_str();
            (!context.is_file && account.is_none_or(str::is_empty)).then_some(SkipReason::NoAccount)
        });
        if let Some(skip) = obstacle {
            return InjectOutcome::Skipped(skip);
        }
        let allocate = InjectedUsers::allocate_for_sidecar;
        let was_injected = is_injected(pod);
        if was_injected {
            // An injected pod conflicts with its own sidecar, so the errors do not apply.
            let (settings, _) = self.resolve_settings(pod, context.namespace, allocate);
            if !probes::has_unproxied(&pod["spec"], &settings) {
                return reorder(pod);
            }
        }
        let mut edit = PatchBuilder::new(pod.clone());
        if was_injected || is_copied(pod) {
            uninject::undo(&mut edit);
        }
        let (mut settings, problems) =
            self.resolve_settings(edit.value(), context.namespace, allocate);
        if !problems.is_empty() {
            return InjectOutcome::Rejected(problems);
        }
        settings.set_virtual_ranges(context.vip_range);
        let mut warnings = self.warnings(&settings, edit.value(), context.namespace);
        let sizing = ResourceSizer::new(&edit.value()["spec"], &settings, context.resource_policy);
        warnings.extend(sizing.warnings());
        let resources = sizing.resources();
        self.add_sidecar(&mut edit, &mut settings, &resources);
        let (pod, patch) = edit.finish();
        InjectOutcome::Injected {
            pod,
            patch,
            warnings,
        }
    }

    /// Validates a namespace's `metadata`. Any error would reject each of its pods.
    pub(super) fn validate_namespace(&self, namespace: &Value) -> Vec<SettingError> {
        let context = InjectionContext {
            namespace,
            is_file: false,
            vip_range: None,
            resource_policy: None,
        };
        let opt_in = self.skip_reason(&Value::Null, context);
        let mut problems: Vec<SettingError> = opt_in.err().into_iter().collect();
        let annotations = &namespace["annotations"];
        let location = "the namespace";
        let mut settings = self.settings.clone();
        settings.apply_annotations(annotations, location, self.linkerd, &mut problems);
        problems.extend(self.validate_mode(namespace, &settings));
        problems
    }

    /// Returns why the pod does not opt in, if it does not. The pod takes precedence over its
    /// namespace, annotations over labels, and Maille's keys over Linkerd's.
    pub(super) fn skip_reason(
        &self,
        pod: &Value,
        context: InjectionContext<'_>,
    ) -> Result<Option<SkipReason>, SettingError> {
        let sources = [
            ("the pod", &pod["metadata"]),
            ("the namespace", context.namespace),
        ];
        let names = [INJECT, LINKERD_INJECT];
        let names = &names[..if self.linkerd { 2 } else { 1 }];
        for (source, metadata) in sources {
            for name in names {
                let annotation = metadata["annotations"][name].as_str();
                let Some(value) = annotation.or(metadata["labels"][name].as_str()) else {
                    continue;
                };
                return match value {
                    "enabled" => Ok(None),
                    "disabled" => Ok(Some(SkipReason::Disabled)),
                    // Maille treats an ingress like any other pod.
                    "ingress" if *name == LINKERD_INJECT => Ok(None),
                    _ => Err(SettingError {
                        name: (*name).to_owned(),
                        location: source.to_owned(),
                        text: format!("`{value}` is not valid; use `enabled` or `disabled`"),
                    }),
                };
            }
        }
        Ok((!context.is_file).then_some(SkipReason::NotRequested))
    }

    /// Returns a pod's settings and their errors. `allocate` applies the namespace's user IDs.
    pub(super) fn resolve_settings(
        &self,
        pod: &Value,
        namespace: &Value,
        allocate: fn(&mut InjectedUsers, &Value, &Value),
    ) -> (SidecarSettings, Vec<SettingError>) {
        let (mut settings, mut problems) = (self.settings.clone(), Vec::new());
        let inherited = &namespace["annotations"];
        settings.apply_annotations(inherited, "the namespace", self.linkerd, &mut problems);
        let overrides = &pod["metadata"]["annotations"];
        settings.apply_annotations(overrides, "the pod", self.linkerd, &mut problems);
        allocate(&mut settings.users, &pod["spec"], namespace);
        settings.use_cni &= self.cni;
        if settings.use_cni {
            // The node may have lacked the CNI plugin when it created the pod's network.
            settings.proxy.insert("redirection", json!("required"));
        }
        // A pod that runs to completion would never finish with a classic sidecar.
        settings.native_sidecar =
            self.native_sidecars && (settings.native_sidecar || runs_to_completion(pod));
        // The kubelet already stops a native sidecar after the other containers.
        if settings.native_sidecar || pre_stop::grace_period(pod) <= 0 {
            settings.wait_before_exit = 0;
        }
        problems.extend(validate_shape(pod));
        problems.extend(conflicts(&pod["spec"], &settings));
        (settings, problems)
    }

    /// Returns a warning for each ignored setting of another mesh that a pod has or inherits. Both
    /// arguments are `metadata`.
    pub(super) fn other_mesh_warnings(&self, pod: &Value, namespace: &Value) -> Vec<String> {
        let mut ignored = ignored_settings(namespace, self.linkerd);
        ignored.retain(|setting| pod[setting.field].get(&setting.key).is_none());
        ignored.extend(ignored_settings(pod, self.linkerd));
        ignored.into_iter().map(|it| it.warning).collect()
    }

    fn warnings(&self, settings: &SidecarSettings, pod: &Value, namespace: &Value) -> Vec<String> {
        let mut warnings = self.other_mesh_warnings(&pod["metadata"], namespace);
        warnings.extend(settings.users.range_warning(namespace));
        warnings.extend(probes::warnings(&pod["spec"]));
        let level = namespace["labels"][POD_SECURITY_LABEL].as_str();
        if let (Some(level @ ("baseline" | "restricted")), false) = (level, settings.use_cni) {
            warnings.push(format!(
                "the namespace enforces the pod security level `{level}`, which denies NET_ADMIN to {INIT_CONTAINER}; \
                 use the CNI plugin (docs/guides/cni.md), or label the namespace {POD_SECURITY_LABEL}=privileged"
            ));
        }
        if let Some(level @ ("baseline" | "restricted")) = level
            && settings.native_only.preserves_source()
        {
            warnings.push(format!(
                "the namespace enforces the pod security level `{level}`, which denies NET_RAW to \
                 the sidecar; remove {SETTING_PREFIX}{PRESERVE_SOURCE}, or label the namespace \
                 {POD_SECURITY_LABEL}=privileged"
            ));
        }
        let has_inits = !items(&pod["spec"]["initContainers"]).is_empty();
        if settings.use_cni && has_inits && !settings.native_sidecar {
            let text = "the pod's init containers cannot open TCP connections: the CNI plugin redirects traffic from the start, but a non-native sidecar starts after them; use a native sidecar";
            warnings.push(text.to_owned());
        }
        if self.mesh.resolvers.is_empty() && proxy_config::bypasses_cluster_dns(&pod["spec"]) {
            let text = "the pod's dnsPolicy bypasses the cluster's DNS servers, so the pod starts only if its own servers can resolve the controllers; list the cluster's DNS servers in `injection.resolvers`";
            warnings.push(text.to_owned());
        }
        if runs_to_completion(pod) && !settings.native_sidecar {
            let text = "the pod will not terminate by itself because native sidecars are disabled in this cluster; run `curl -X POST http://127.0.0.1:4790/drain` as its last command to stop the sidecar";
            warnings.push(text.to_owned());
        }
        warnings
    }

    fn add_sidecar(
        &self,
        pod: &mut PatchBuilder,
        settings: &mut SidecarSettings,
        resources: &InjectedResources,
    ) {
        let mut original = UndoRecord::default();
        original.ensure_exists(pod, &["metadata"], json!({}));
        original.ensure_exists(pod, &["metadata", "annotations"], json!({}));
        original.ensure_exists(pod, &["spec", "initContainers"], json!([]));
        original.ensure_exists(pod, &["spec", "volumes"], json!([]));

        pre_stop::add(pod, &mut original, settings);
        let settings = &*settings;
        if settings.workload_api {
            workload_api::add(pod);
        }
        let mut probes = probes::rewrite(pod, &mut original, settings, self.new_secret);
        if settings.sidecar == SidecarKind::Envoy {
            probes.push(envoy::readiness_probe());
        }
        let spec = &pod.value()["spec"];
        // The API server defaults it, but a file may omit it.
        let account = spec["serviceAccountName"].as_str();
        let account = account.filter(|name| !name.is_empty());
        let account = account.unwrap_or("default").to_owned();
        let configuration = proxy_config::render(&self.mesh, settings, &account, spec, &probes);
        let init = select_init_container(settings, runs_to_completion(pod.value()));
        let init = with_resources(init, &resources.init);
        let volumes = items(&spec["volumes"]).len();

        pod.insert(&["spec", "volumes"], volumes, parts::identity_volume());
        pod.insert(&["spec", "volumes"], volumes + 1, parts::data_volume());
        // With a native sidecar, the redirecting init container does the waiting.
        let blocks_start = settings.await_proxy && (settings.use_cni || !settings.native_sidecar);
        let proxy = parts::proxy_container(settings, &configuration, blocks_start);
        let proxy = with_resources(proxy, &resources.proxy);
        if settings.native_sidecar {
            let image = settings.envoy_image.as_ref();
            let image = image.filter(|_| settings.sidecar == SidecarKind::Envoy);
            let envoy = image.map(|image| envoy::envoy_container(settings, image, &account));
            let envoy = envoy.map(|envoy| with_resources(envoy, &resources.envoy));
            insert_native(settings, pod, init, proxy, envoy);
        } else {
            insert_classic(settings, pod, &mut original, init, proxy);
        }
        let mut annotate = |key: &str, text: &str| {
            pod.set(&["metadata", "annotations", key], json!(text));
        };
        annotate(INJECTED, settings.sidecar.name());
        annotate(
            REDIRECTED_PORTS,
            &parts::redirected_ports(settings).to_string(),
        );
        if settings.use_cni {
            annotate(REDIRECTION, &parts::redirect_args(settings).join(" "));
        }
        if let Some(format) = &settings.access_log {
            annotate(ACCESS_LOG, format);
        }
        if let Some(scope) = &settings.scope {
            annotate(SCOPE, scope);
        }
        if let Some(text) = original.to_annotation() {
            annotate(ORIGINAL, &text);
        }
    }
}

/// Handles a pod whose injection is complete, except for the order of its containers.
fn reorder(pod: &Value) -> InjectOutcome {
    let problems = late_user_conflicts(&pod["spec"]);
    if !problems.is_empty() {
        return InjectOutcome::Rejected(problems);
    }
    let mut edit = PatchBuilder::new(pod.clone());
    order::restore(&mut edit);
    let (pod, patch) = edit.finish();
    if patch.is_empty() {
        return InjectOutcome::Skipped(SkipReason::Injected);
    }
    InjectOutcome::Injected {
        pod,
        patch,
        warnings: Vec::new(),
    }
}

fn runs_to_completion(pod: &Value) -> bool {
    let policy = pod["spec"]["restartPolicy"].as_str();
    policy.is_some_and(|policy| policy != "Always")
}

pub(super) fn with_resources(mut container: Value, resources: &Value) -> Value {
    if !resources.is_null() {
        container["resources"] = resources.clone();
    }
    container
}

/// Returns the init container that must finish before the application starts. A native sidecar
/// could verify the redirection itself, but cannot block the pod: the kubelet proceeds once it has
/// seen it running, even if it has exited since.
fn select_init_container(settings: &SidecarSettings, runs_to_completion: bool) -> Value {
    if settings.use_cni {
        parts::verify_container(settings, runs_to_completion)
    } else {
        parts::init_container(settings, settings.native_sidecar && settings.await_proxy)
    }
}

/// Inserts a native sidecar, which starts first so that the other init containers are meshed too.
fn insert_native(
    settings: &SidecarSettings,
    pod: &mut PatchBuilder,
    init: Value,
    proxy: Value,
    envoy: Option<Value>,
) {
    // The redirecting container follows the sidecar, which gets ready while the kubelet is still
    // noticing that container's exit. The verifying container listens on the sidecar's port, so it
    // must exit first.
    let first = if settings.use_cni {
        [init, proxy]
    } else {
        [proxy, init]
    };
    for (index, container) in first.into_iter().chain(envoy).enumerate() {
        pod.insert(&["spec", "initContainers"], index, container);
    }
}

/// Inserts a classic sidecar as a regular container, keeping the application as kubectl's default.
fn insert_classic(
    settings: &SidecarSettings,
    pod: &mut PatchBuilder,
    original: &mut UndoRecord,
    init: Value,
    proxy: Value,
) {
    // The redirecting container goes last, because no sidecar would serve the other init containers
    // yet. The verifying container goes first.
    let index = if settings.use_cni {
        0
    } else {
        items(&pod.value()["spec"]["initContainers"]).len()
    };
    pod.insert(&["spec", "initContainers"], index, init);
    let first = pod.value()["spec"]["containers"][0]["name"].clone();
    pod.insert(&["spec", "containers"], 0, proxy);
    let path = ["metadata", "annotations", DEFAULT_CONTAINER];
    if pod.get(&path).is_none() && first.is_string() {
        original.has_default_container = true;
        pod.set(&path, first);
    }
}

/// Reports fields that injection extends but that are not lists or maps. Files are unvalidated, and
/// the API server calls the webhook before it validates a pod.
fn validate_shape(pod: &Value) -> Vec<SettingError> {
    let (metadata, spec) = (&pod["metadata"], &pod["spec"]);
    let is_map = |value: &Value| value.is_null() || value.is_object();
    let is_list = |value: &Value| value.is_null() || value.is_array();
    let (annotations, inits) = (&metadata["annotations"], &spec["initContainers"]);
    let checks = [
        ("metadata", "map", is_map(metadata)),
        ("metadata.annotations", "map", is_map(annotations)),
        ("spec.volumes", "list", is_list(&spec["volumes"])),
        ("spec.initContainers", "list", is_list(inits)),
        ("spec.containers", "list", spec["containers"].is_array()),
    ];
    let failed = checks.into_iter().filter(|(.., is_valid)| !is_valid);
    let problems = failed.map(|(name, expected, _)| SettingError {
        name: name.to_owned(),
        location: "the pod".to_owned(),
        text: format!("must be a {expected}"),
    });
    problems.collect()
}
