//! A pod with a sidecar of one without, or the reason why it stays as it is. Pure.

use json_patch::Patch;
use serde_json::{Value, json};

use super::annotations::{
    ACCESS_LOG, INIT, INJECT, INJECTED, LINKERD_INJECT, ORIGINAL, REDIRECTION, SETTING,
};
use super::conflicts::conflicts;
use super::patch::Edit;
use super::proxy_config::{self, Mesh};
use super::resources::{InjectedResources, Sizing};
use super::settings::{PRESERVE_SOURCE, Problem, Settings, Sidecar, not_understood};
use super::skip::{Skip, is_copied, is_injected, obstacle};
use super::undo::Original;
use super::{containers as parts, envoy, order, pre_stop, probes, uninject};
use crate::config::Injection;
use crate::k8s::ResourcePolicy;
use crate::model::kinds::mesh_settings::VipRange;

/// The container that kubectl takes where none is named.
pub(super) const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// Which pods a namespace takes.
const SECURITY_LEVEL: &str = "pod-security.kubernetes.io/enforce";

/// Injects pods as the controllers' configuration says.
#[derive(Debug, Clone)]
pub struct Injector {
    mesh: Mesh,
    settings: Settings,
    can_be_native: bool,
    /// Whether nodes redirect.
    cni: bool,
    linkerd: bool,
}

/// What else counts than the pod itself.
#[derive(Debug, Clone, Copy)]
pub struct Surroundings<'a> {
    /// The `metadata` of its namespace, or null where nobody knows it.
    pub namespace: &'a Value,
    /// Whether it comes from a file: then nobody has to ask for a sidecar, and the API server has not filled in yet what is left out.
    pub is_file: bool,
    /// Where the mesh's virtual addresses come from, by its settings; none where it has no settings, or nobody knows them.
    pub vip_range: Option<&'a VipRange>,
    /// The namespace's LimitRanges and ResourceQuotas, if they are known.
    pub resource_policy: Option<&'a ResourcePolicy>,
}

/// What became of a pod.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// It has a sidecar now.
    Injected {
        /// The whole of it.
        pod: Value,
        /// What was changed.
        patch: Patch,
        /// What its owner should know.
        warnings: Vec<String>,
    },
    /// It stays as it is.
    Skipped(Skip),
    /// It must not start: it asks for a sidecar in a way that cannot be understood, or leaves it no room.
    Refused(Vec<Problem>),
}

impl Injector {
    /// Checks what holds for all pods.
    ///
    /// # Errors
    /// Everything that is wrong with `injection.defaults`.
    pub fn new(injection: &Injection, trust_domain: &str) -> Result<Self, Vec<Problem>> {
        Ok(Self {
            settings: Settings::of_all(injection)?,
            mesh: Mesh {
                trust_domain: trust_domain.to_owned(),
                controllers: injection.controllers.clone(),
                resolvers: injection.resolvers.clone(),
            },
            can_be_native: injection.native_sidecars,
            cni: injection.cni,
            linkerd: injection.linkerd_compat,
        })
    }

    /// Injects a pod or a pod template. In one that is already injected, it rewrites the probes
    /// that were added since, and moves the injected containers back into position.
    pub fn inject(&self, pod: &Value, around: Surroundings<'_>) -> Outcome {
        match self.is_wanted(pod, around) {
            Ok(None) => {}
            Ok(Some(skip)) => return Outcome::Skipped(skip),
            Err(problem) => return Outcome::Refused(vec![problem]),
        }
        let obstacle = obstacle(pod).or_else(|| {
            let account = pod["spec"]["serviceAccountName"].as_str();
            (!around.is_file && account.is_none_or(str::is_empty)).then_some(Skip::NoAccount)
        });
        if let Some(skip) = obstacle {
            return Outcome::Skipped(skip);
        }
        let was_injected = is_injected(pod);
        if was_injected && !probes::is_left(&pod["spec"]) {
            return reorder(pod);
        }
        let mut edit = Edit::of(pod.clone());
        if was_injected || is_copied(pod) {
            uninject::undo(&mut edit);
        }
        let (mut settings, problems) = self.settings_of(edit.value(), around.namespace);
        if !problems.is_empty() {
            return Outcome::Refused(problems);
        }
        settings.reserve(around.vip_range);
        let mut warnings = self.warnings(&settings, edit.value(), around.namespace);
        let sizing = Sizing::new(&edit.value()["spec"], &settings, around.resource_policy);
        warnings.extend(sizing.warnings());
        let resources = sizing.resources();
        self.furnish(&mut edit, &mut settings, &resources);
        let (pod, patch) = edit.finish();
        Outcome::Injected {
            pod,
            patch,
            warnings,
        }
    }

    /// What is wrong with what a namespace says of its pods, by its `metadata`: each of them would be refused for it.
    pub(super) fn problems_of(&self, namespace: &Value) -> Vec<Problem> {
        let around = Surroundings {
            namespace,
            is_file: false,
            vip_range: None,
            resource_policy: None,
        };
        let mark = self.is_wanted(&Value::Null, around);
        let mut problems: Vec<Problem> = mark.err().into_iter().collect();
        let annotations = &namespace["annotations"];
        let place = "the namespace";
        let mut settings = self.settings.clone();
        settings.take(annotations, place, self.linkerd, &mut problems);
        problems
    }

    /// The pod's own word counts, then its namespace's; annotations before labels, ours before Linkerd's.
    fn is_wanted(&self, pod: &Value, around: Surroundings<'_>) -> Result<Option<Skip>, Problem> {
        let places = [
            ("the pod", &pod["metadata"]),
            ("the namespace", around.namespace),
        ];
        let names = [INJECT, LINKERD_INJECT];
        let names = &names[..if self.linkerd { 2 } else { 1 }];
        for (place, metadata) in places {
            for name in names {
                let annotation = metadata["annotations"][name].as_str();
                let Some(said) = annotation.or(metadata["labels"][name].as_str()) else {
                    continue;
                };
                return match said {
                    "enabled" => Ok(None),
                    "disabled" => Ok(Some(Skip::Disabled)),
                    // An ingress is a pod like any other here.
                    "ingress" if *name == LINKERD_INJECT => Ok(None),
                    _ => Err(Problem {
                        name: (*name).to_owned(),
                        place: place.to_owned(),
                        text: format!("`{said}` is not valid; use `enabled` or `disabled`"),
                    }),
                };
            }
        }
        Ok((!around.is_file).then_some(Skip::NotAsked))
    }

    fn settings_of(&self, pod: &Value, namespace: &Value) -> (Settings, Vec<Problem>) {
        let (mut settings, mut problems) = (self.settings.clone(), Vec::new());
        let inherited = &namespace["annotations"];
        settings.take(inherited, "the namespace", self.linkerd, &mut problems);
        let own = &pod["metadata"]["annotations"];
        settings.take(own, "the pod", self.linkerd, &mut problems);
        settings.by_node &= self.cni;
        if settings.by_node {
            // It may have had no plugin when it made the pod's network.
            settings.proxy.insert("redirection", json!("required"));
        }
        // A pod that is to come to an end never would with a sidecar that does not know when.
        let ends = pod["spec"]["restartPolicy"]
            .as_str()
            .is_some_and(|one| one != "Always");
        settings.native_sidecar = self.can_be_native && (settings.native_sidecar || ends);
        // A native one ends after the others by itself.
        if settings.native_sidecar || pre_stop::grace(pod) <= 0 {
            settings.wait_before_exit = 0;
        }
        problems.extend(misshapen(pod));
        problems.extend(conflicts(&pod["spec"], &settings));
        (settings, problems)
    }

    fn warnings(&self, settings: &Settings, pod: &Value, namespace: &Value) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.linkerd {
            warnings.extend(not_understood(&namespace["annotations"]));
            warnings.extend(not_understood(&pod["metadata"]["annotations"]));
        }
        let level = namespace["labels"][SECURITY_LEVEL].as_str();
        if let (Some(level @ ("baseline" | "restricted")), false) = (level, settings.by_node) {
            warnings.push(format!(
                "the namespace enforces the pod security level `{level}`, which denies NET_ADMIN to {INIT}; \
                 use the CNI plugin (docs/guides/cni.md), or label the namespace {SECURITY_LEVEL}=privileged"
            ));
        }
        if let Some(level @ ("baseline" | "restricted")) = level
            && settings.native_only.preserves_source()
        {
            warnings.push(format!(
                "the namespace enforces the pod security level `{level}`, which denies NET_RAW to \
                 the sidecar; remove {SETTING}{PRESERVE_SOURCE}, or label the namespace \
                 {SECURITY_LEVEL}=privileged"
            ));
        }
        let has_inits = count(&pod["spec"], "initContainers") > 0;
        if settings.by_node && has_inits && !settings.native_sidecar {
            let text = "the pod's init containers cannot open TCP connections: the CNI plugin redirects traffic from the start, but a non-native sidecar starts after them; use a native sidecar";
            warnings.push(text.to_owned());
        }
        if self.mesh.resolvers.is_empty() && proxy_config::asks_others(&pod["spec"]) {
            let text = "the pod's dnsPolicy bypasses the cluster's DNS servers, so the pod starts only if its own servers can resolve the controllers; list the cluster's DNS servers in `injection.resolvers`";
            warnings.push(text.to_owned());
        }
        let ends = pod["spec"]["restartPolicy"]
            .as_str()
            .is_some_and(|one| one != "Always");
        if ends && !settings.native_sidecar {
            let text = "the pod will not terminate by itself because native sidecars are disabled in this cluster; run `curl -X POST http://127.0.0.1:4790/drain` as its last command to stop the sidecar";
            warnings.push(text.to_owned());
        }
        warnings
    }

    fn furnish(&self, pod: &mut Edit, settings: &mut Settings, resources: &InjectedResources) {
        let mut original = Original::default();
        original.hold(pod, &["metadata"], json!({}));
        original.hold(pod, &["metadata", "annotations"], json!({}));
        original.hold(pod, &["spec", "initContainers"], json!([]));
        original.hold(pod, &["spec", "volumes"], json!([]));

        pre_stop::add(pod, &mut original, settings);
        let settings = &*settings;
        let mut probes = probes::rewrite(pod, &mut original);
        if settings.sidecar == Sidecar::Envoy {
            probes.push(envoy::readiness());
        }
        let spec = &pod.value()["spec"];
        // The API server has put it there; in a file it may be left out.
        let account = spec["serviceAccountName"]
            .as_str()
            .filter(|name| !name.is_empty());
        let account = account.unwrap_or("default").to_owned();
        let configuration = proxy_config::text(&self.mesh, settings, &account, spec, &probes);
        let init = with_resources(init(settings), &resources.init);
        let volumes = count(spec, "volumes");

        pod.insert(&["spec", "volumes"], volumes, parts::identity_volume());
        pod.insert(&["spec", "volumes"], volumes + 1, parts::data_volume());
        // What redirects waits for a native one.
        let holds = settings.awaited && (settings.by_node || !settings.native_sidecar);
        let proxy = parts::proxy(settings, &configuration, holds);
        let proxy = with_resources(proxy, &resources.proxy);
        if settings.native_sidecar {
            let image = settings.envoy_image.as_ref();
            let image = image.filter(|_| settings.sidecar == Sidecar::Envoy);
            let envoy = image.map(|image| envoy::envoy(settings, image, &account));
            let envoy = envoy.map(|envoy| with_resources(envoy, &resources.envoy));
            put_native(settings, pod, init, proxy, envoy);
        } else {
            put_plain(settings, pod, &mut original, init, proxy);
        }
        pod.set(
            &["metadata", "annotations", INJECTED],
            json!(settings.sidecar.name()),
        );
        if settings.by_node {
            let text = parts::redirection(settings).join(" ");
            pod.set(&["metadata", "annotations", REDIRECTION], json!(text));
        }
        if let Some(form) = &settings.access_log {
            pod.set(&["metadata", "annotations", ACCESS_LOG], json!(form));
        }
        if let Some(text) = original.written() {
            pod.set(&["metadata", "annotations", ORIGINAL], json!(text));
        }
    }
}

/// Handles a pod whose injection is complete, but for the positions of its containers.
fn reorder(pod: &Value) -> Outcome {
    let mut edit = Edit::of(pod.clone());
    order::restore(&mut edit);
    let (pod, patch) = edit.finish();
    if patch.is_empty() {
        return Outcome::Skipped(Skip::Injected);
    }
    Outcome::Injected {
        pod,
        patch,
        warnings: Vec::new(),
    }
}

fn with_resources(mut container: Value, resources: &Value) -> Value {
    if !resources.is_null() {
        container["resources"] = resources.clone();
    }
    container
}

/// What comes to its end before the application starts. A native sidecar could look for itself whether its node redirects, but keeps nothing from starting:
/// the kubelet goes on once it has seen it run, even if it has ended since.
fn init(settings: &Settings) -> Value {
    match settings.by_node {
        true => parts::verify(settings),
        false => parts::init(settings, settings.native_sidecar && settings.awaited),
    }
}

/// A sidecar that the kubelet starts before all other containers, so that these are in the mesh, too.
fn put_native(
    settings: &Settings,
    pod: &mut Edit,
    init: Value,
    proxy: Value,
    envoy: Option<Value>,
) {
    // What redirects comes after the sidecar, which gets ready while the kubelet has yet to notice that the other has ended. What looks whether the
    // node has done so listens at the sidecar's port, and has to be gone before.
    let first = match settings.by_node {
        true => [init, proxy],
        false => [proxy, init],
    };
    for (place, container) in first.into_iter().chain(envoy).enumerate() {
        pod.insert(&["spec", "initContainers"], place, container);
    }
}

/// A sidecar among the application's containers. kubectl still takes the application's where none is named.
fn put_plain(
    settings: &Settings,
    pod: &mut Edit,
    original: &mut Original,
    init: Value,
    proxy: Value,
) {
    // What redirects comes after all others: nobody would take their traffic yet. What looks whether the node has done so comes before.
    let place = match settings.by_node {
        true => 0,
        false => count(&pod.value()["spec"], "initContainers"),
    };
    pod.insert(&["spec", "initContainers"], place, init);
    let first = pod.value()["spec"]["containers"][0]["name"].clone();
    pod.insert(&["spec", "containers"], 0, proxy);
    let named = ["metadata", "annotations", DEFAULT_CONTAINER];
    if pod.get(&named).is_none() && first.is_string() {
        original.has_default_container = true;
        pod.set(&named, first);
    }
}

/// What is no list or map though something has to be put into it. A file may say anything, and the API server asks before it has checked a pod.
fn misshapen(pod: &Value) -> Vec<Problem> {
    let (metadata, spec) = (&pod["metadata"], &pod["spec"]);
    let is_map = |value: &Value| value.is_null() || value.is_object();
    let is_list = |value: &Value| value.is_null() || value.is_array();
    let annotations = &metadata["annotations"];
    let places = [
        ("metadata", "map", is_map(metadata)),
        ("metadata.annotations", "map", is_map(annotations)),
        ("spec.volumes", "list", is_list(&spec["volumes"])),
        (
            "spec.initContainers",
            "list",
            is_list(&spec["initContainers"]),
        ),
        ("spec.containers", "list", spec["containers"].is_array()),
    ];
    let wrong = places.into_iter().filter(|(.., is_so)| !is_so);
    let problems = wrong.map(|(name, form, _)| Problem {
        name: name.to_owned(),
        place: "the pod".to_owned(),
        text: format!("must be a {form}"),
    });
    problems.collect()
}

fn count(spec: &Value, list: &str) -> usize {
    spec[list].as_array().map_or(0, Vec::len)
}
