//! The containers and volumes that are injected into a pod.

use serde_json::{Map, Value, json};
use xds_api::enrolment::GATE_CONTAINER;
use xds_api::port_set::PortSet;

use super::annotations::{
    DATA_VOLUME, IDENTITY_VOLUME, INIT_CONTAINER, METRICS_PORT, PROXY_CONTAINER,
};
use super::proxy_config::{DATA_PATH, IDENTITY_PATH};
use super::settings::{SidecarKind, SidecarSettings};
use super::workload_api;
use controller_core::identity::AUDIENCE;
use controller_k8s::ROOTS_CONFIG_MAP;

/// The period and the timeout of the liveness probe.
const LIVENESS_PERIOD_SECONDS: u32 = 10;
/// Five minutes. A restart closes all the pod's connections, and does not help a sidecar that is
/// short of CPU. One that has crashed restarts without this probe.
const LIVENESS_FAILURES: u32 = 30;
/// Short, because a proxy restarts within seconds after a crash.
const READINESS_PERIOD_SECONDS: u32 = 2;
/// With the default of one second, a busy node would take pods out of their Services while they
/// still serve, and so add to the load of the others.
const READINESS_TIMEOUT_SECONDS: u32 = 5;
/// The kubelet refreshes the token at 80 % of this. Only the first certificate needs a token.
const TOKEN_SECONDS: u32 = 3_600;
/// Ample for the key, the certificate and a large mesh's cached config. Counts as pod memory.
const DATA_LIMIT: &str = "64Mi";
/// Where Kubernetes mounts its API token unless the path is taken. The sidecar must not get the
/// application's permissions.
const API_TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// How long a new node may take to start the CNI plugin's pod, after it has started another.
const REPAIR_SECONDS: u32 = 300;
const GATE_PATH: &str = "/var/run/maille/pod";
/// An absolute path, because a scratch image may have no `PATH`.
const AWAIT_COMMAND: [&str; 2] = ["/usr/bin/maille-proxy", "await"];

/// Returns the volume with the sidecar's credentials: the pod's token and the initial trust roots.
pub(super) fn identity_volume() -> Value {
    let token = json!({"audience": AUDIENCE, "expirationSeconds": TOKEN_SECONDS, "path": "token"});
    let roots =
        json!({"name": ROOTS_CONFIG_MAP, "items": [{"key": "roots.pem", "path": "roots.pem"}]});
    let sources = json!([{"serviceAccountToken": token}, {"configMap": roots}]);
    json!({"name": IDENTITY_VOLUME, "projected": {"sources": sources}})
}

/// Returns the volume for the sidecar's state, which lasts as long as the pod.
pub(super) fn data_volume() -> Value {
    json!({"name": DATA_VOLUME, "emptyDir": {"medium": "Memory", "sizeLimit": DATA_LIMIT}})
}

/// Returns the `maille-init` arguments for traffic redirection. None contains a space.
pub(super) fn redirect_args(settings: &SidecarSettings) -> Vec<String> {
    let mut arguments = vec!["--mode=pod".to_owned()];
    arguments.push(format!("--proxy-uid={}", settings.users.proxy()));
    let flags = settings.redirection.iter();
    let flags = flags.filter(|(_, value)| !value.is_empty());
    arguments.extend(flags.map(|(flag, value)| format!("--{flag}={value}")));
    if settings.native_only.preserves_source() {
        arguments.push("--preserve-source".to_owned());
    }
    arguments
}

/// Returns the ports on which the inbound connections of all clients reach the proxy.
pub(super) fn redirected_ports(settings: &SidecarSettings) -> PortSet {
    let flag = |name| settings.redirection.get(name).map_or("", String::as_str);
    match flag("skip-inbound-ports").parse() {
        Ok(skipped) if flag("skip-sources").is_empty() && flag("ipv6") != "off" => {
            PortSet::all().without(&skipped)
        }
        _ => PortSet::default(),
    }
}

/// Returns the init container that redirects the pod's traffic. With `await_proxy`, it exits only
/// when the sidecar, which must start first, is ready.
pub(super) fn init_container(settings: &SidecarSettings, await_proxy: bool) -> Value {
    let security = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"add": ["NET_ADMIN", "NET_RAW"], "drop": ["ALL"]},
        "privileged": false,
        "readOnlyRootFilesystem": true,
        "runAsGroup": 0,
        "runAsNonRoot": false,
        "runAsUser": 0,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut container = container(INIT_CONTAINER, &settings.init_image, settings, security);
    let mut arguments = redirect_args(settings);
    if await_proxy {
        arguments.push("--await-proxy".to_owned());
    }
    container.insert("args".to_owned(), json!(arguments));
    // Legacy iptables needs a lock file in `/run`.
    let mounts = json!([{"name": DATA_VOLUME, "mountPath": "/run"}, mask_api_token()]);
    container.insert("volumeMounts".to_owned(), mounts);
    Value::Object(container)
}

/// Returns the init container that blocks the pod until it has verified the CNI plugin's
/// redirection. A pod that `runs_to_completion` would count a failure or an eviction against its
/// Job, so it waits for the plugin's repair.
pub(super) fn verify_container(settings: &SidecarSettings, runs_to_completion: bool) -> Value {
    let security = redirected_context(settings);
    let mut container = container(INIT_CONTAINER, &settings.init_image, settings, security);
    let mut arguments = redirect_args(settings);
    arguments.insert(0, "--verify".to_owned());
    container.insert("args".to_owned(), json!(arguments));
    if runs_to_completion {
        let wait = json!({"name": "MAILLE_VERIFY_SECONDS", "value": REPAIR_SECONDS.to_string()});
        container.insert("env".to_owned(), json!([wait]));
    }
    container.insert("volumeMounts".to_owned(), json!([mask_api_token()]));
    Value::Object(container)
}

/// Returns the init container that blocks the pod until the node daemon has meshed it, and the volume
/// in which it reads the pod's labels.
pub(super) fn gate(settings: &SidecarSettings) -> (Value, Value) {
    let security = redirected_context(settings);
    let mut container = container(GATE_CONTAINER, &settings.init_image, settings, security);
    container.insert(
        "args".to_owned(),
        json!(["gate", format!("{GATE_PATH}/labels")]),
    );
    let mount = |path| json!({"name": GATE_CONTAINER, "mountPath": path, "readOnly": true});
    container.insert(
        "volumeMounts".to_owned(),
        json!([GATE_PATH, API_TOKEN_PATH].map(mount)),
    );
    let labels = json!({"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}});
    let volume = json!({"name": GATE_CONTAINER, "downwardAPI": {"items": [labels]}});
    (Value::Object(container), volume)
}

/// Returns an unprivileged security context with another UID than the proxy's, whose own traffic is
/// never redirected.
fn redirected_context(settings: &SidecarSettings) -> Value {
    let mut security = restricted_context(settings);
    security["runAsUser"] = json!(settings.users.redirected());
    security
}

/// Returns the sidecar, or the agent for an Envoy. With `blocks_start`, the next container starts
/// only when it is ready.
pub(super) fn proxy_container(
    settings: &SidecarSettings,
    configuration: &str,
    blocks_start: bool,
) -> Value {
    let mut security = restricted_context(settings);
    if settings.native_only.preserves_source() {
        // Binding to the client's address needs IP_TRANSPARENT.
        security["capabilities"]["add"] = json!(["NET_RAW"]);
    }
    let mut container = container(PROXY_CONTAINER, &settings.proxy_image, settings, security);
    let mut set = |name: &str, value: Value| container.insert(name.to_owned(), value);
    let command = match settings.sidecar {
        SidecarKind::Native => "run",
        SidecarKind::Envoy => "agent",
    };
    set("args", json!([command, "--inline", configuration]));
    set("env", environment());
    let port = json!({"name": "maille-metrics", "containerPort": METRICS_PORT});
    set("ports", json!([port]));
    set("livenessProbe", liveness_probe());
    set("readinessProbe", readiness_probe());
    let mut mounts = vec![
        json!({"name": IDENTITY_VOLUME, "mountPath": IDENTITY_PATH, "readOnly": true}),
        json!({"name": DATA_VOLUME, "mountPath": DATA_PATH}),
        mask_api_token(),
    ];
    mounts.extend(settings.workload_api.then(|| workload_api::mount(false)));
    set("volumeMounts", mounts.into());
    if settings.native_sidecar {
        set("restartPolicy", json!("Always"));
    }
    let lifecycle = lifecycle(settings, blocks_start);
    if !lifecycle.is_empty() {
        set("lifecycle", Value::Object(lifecycle));
    }
    Value::Object(container)
}

/// Returns a mount that masks the API token. It avoids `subPath`, for which the kubelet runs
/// `mount` twice per container.
pub(super) fn mask_api_token() -> Value {
    json!({"name": DATA_VOLUME, "mountPath": API_TOKEN_PATH, "readOnly": true})
}

/// Returns the unprivileged security context of the containers on the data path.
pub(super) fn restricted_context(settings: &SidecarSettings) -> Value {
    let mut security = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "privileged": false,
        "readOnlyRootFilesystem": true,
        "runAsNonRoot": true,
        "runAsUser": settings.users.proxy(),
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    if let Some(gid) = settings.gid {
        security["runAsGroup"] = json!(gid);
    }
    security
}

pub(super) fn container(
    name: &str,
    image: &str,
    settings: &SidecarSettings,
    security: Value,
) -> Map<String, Value> {
    let mut container = Map::new();
    let mut set = |name: &str, value: Value| container.insert(name.to_owned(), value);
    set("name", json!(name));
    set("image", json!(image));
    set("imagePullPolicy", json!(settings.pull_policy.name()));
    set("securityContext", security);
    // Lets `kubectl describe` show why the container exited.
    set("terminationMessagePolicy", json!("FallbackToLogsOnError"));
    container
}

fn lifecycle(settings: &SidecarSettings, blocks_start: bool) -> Map<String, Value> {
    let mut lifecycle = Map::new();
    if blocks_start {
        // The next container starts when this returns. A probe would add up to a second.
        let exec = json!({"exec": {"command": AWAIT_COMMAND}});
        lifecycle.insert("postStart".to_owned(), exec);
    }
    if settings.wait_before_exit > 0 {
        let sleep = json!({"sleep": {"seconds": settings.wait_before_exit}});
        lifecycle.insert("preStop".to_owned(), sleep);
    }
    lifecycle
}

/// Returns the downward API variables that Kubernetes substitutes into the configuration.
pub(super) fn environment() -> Value {
    let field_ref = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    json!([
        field_ref("POD_NAME", "metadata.name"),
        field_ref("POD_NAMESPACE", "metadata.namespace"),
        field_ref("POD_IPS", "status.podIPs"),
    ])
}

fn liveness_probe() -> Value {
    let mut probe = http_probe("/live", LIVENESS_PERIOD_SECONDS);
    probe["timeoutSeconds"] = json!(LIVENESS_PERIOD_SECONDS);
    probe["failureThreshold"] = json!(LIVENESS_FAILURES);
    probe
}

fn readiness_probe() -> Value {
    let mut probe = http_probe("/ready", READINESS_PERIOD_SECONDS);
    probe["timeoutSeconds"] = json!(READINESS_TIMEOUT_SECONDS);
    probe
}

fn http_probe(path: &str, seconds: u32) -> Value {
    json!({"httpGet": {"path": path, "port": METRICS_PORT}, "periodSeconds": seconds})
}
