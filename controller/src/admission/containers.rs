//! The containers and volumes that a pod gets.

use serde_json::{Map, Value, json};

use super::annotations::{DATA, IDENTITY, INIT, METRICS_PORT, PROXY};
use super::proxy_config::{DATA_PATH, IDENTITY_PATH};
use super::settings::{Settings, Sidecar};

/// The audience that the control plane wants in a pod's token.
const AUDIENCE: &str = crate::identity::AUDIENCE;
/// The kubelet fetches a new token at four fifths of it; the first certificate needs one only once.
const TOKEN_SECONDS: u32 = 3_600;
/// Where the leader writes the mesh's roots, in every namespace.
const ROOTS: &str = crate::k8s::ROOTS;
/// Key, certificate and the last good configuration of a large mesh fit many times over. Memory is the pod's.
const DATA_LIMIT: &str = "64Mi";
/// Where Kubernetes puts the token for its own API into every container that has nothing there: the application's rights are none of the sidecar's.
const API_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Nobody's user id.
const BYSTANDER: u32 = 65_534;
/// By its whole path: an image from nothing need not say where programs are looked for.
const AWAIT: [&str; 2] = ["/usr/bin/maille-proxy", "await"];

/// What the sidecar proves itself with: the pod's own token, and whom to trust first.
pub(super) fn identity_volume() -> Value {
    let token = json!({"audience": AUDIENCE, "expirationSeconds": TOKEN_SECONDS, "path": "token"});
    let roots = json!({"name": ROOTS, "items": [{"key": "roots.pem", "path": "roots.pem"}]});
    let sources = json!([{"serviceAccountToken": token}, {"configMap": roots}]);
    json!({"name": IDENTITY, "projected": {"sources": sources}})
}

/// What the sidecar keeps as long as the pod lives.
pub(super) fn data_volume() -> Value {
    json!({"name": DATA, "emptyDir": {"medium": "Memory", "sizeLimit": DATA_LIMIT}})
}

/// How the pod's traffic is redirected, as arguments of `maille-init`. None has a space in it.
pub(super) fn redirection(settings: &Settings) -> Vec<String> {
    let mut arguments = vec!["--mode=pod".to_owned()];
    arguments.push(format!("--proxy-uid={}", settings.uid));
    let more = settings
        .redirection
        .iter()
        .filter(|(_, value)| !value.is_empty());
    arguments.extend(more.map(|(flag, value)| format!("--{flag}={value}")));
    if settings.native_only.preserves_source() {
        arguments.push("--preserve-source".to_owned());
    }
    arguments
}

/// Redirects the pod's traffic, once. `awaits`: ends only when the sidecar is ready, which then has to start before.
pub(super) fn init(settings: &Settings, awaits: bool) -> Value {
    let rights = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"add": ["NET_ADMIN", "NET_RAW"], "drop": ["ALL"]},
        "privileged": false,
        "readOnlyRootFilesystem": true,
        "runAsGroup": 0,
        "runAsNonRoot": false,
        "runAsUser": 0,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut container = container(INIT, &settings.init_image, settings, rights);
    let mut arguments = redirection(settings);
    if awaits {
        arguments.push("--await-proxy".to_owned());
    }
    container.insert("args".to_owned(), json!(arguments));
    // Legacy iptables locks a file there.
    let mounts = json!([{"name": DATA, "mountPath": "/run"}, no_api_token()]);
    container.insert("volumeMounts".to_owned(), mounts);
    Value::Object(container)
}

/// Sees that the node has redirected the pod's traffic. Nothing else of the pod starts before.
pub(super) fn verify(settings: &Settings) -> Value {
    let mut rights = confined(settings);
    // The sidecar's own traffic never is.
    let is_taken = settings.uid == BYSTANDER;
    rights["runAsUser"] = json!(BYSTANDER - u32::from(is_taken));
    let mut container = container(INIT, &settings.init_image, settings, rights);
    let mut arguments = redirection(settings);
    arguments.insert(0, "--verify".to_owned());
    container.insert("args".to_owned(), json!(arguments));
    container.insert("volumeMounts".to_owned(), json!([no_api_token()]));
    Value::Object(container)
}

/// The sidecar, or the agent beside an Envoy. `holds`: the next container starts only when it is ready.
pub(super) fn proxy(settings: &Settings, configuration: &str, holds: bool) -> Value {
    let mut rights = confined(settings);
    if settings.native_only.preserves_source() {
        // Binding to the client's address needs IP_TRANSPARENT.
        rights["capabilities"]["add"] = json!(["NET_RAW"]);
    }
    let mut container = container(PROXY, &settings.proxy_image, settings, rights);
    let mut set = |name: &str, value: Value| container.insert(name.to_owned(), value);
    let command = match settings.sidecar {
        Sidecar::Native => "run",
        Sidecar::Envoy => "agent",
    };
    set("args", json!([command, "--inline", configuration]));
    set("env", environment());
    set(
        "ports",
        json!([{"name": "maille-metrics", "containerPort": METRICS_PORT}]),
    );
    set("livenessProbe", asks("/live", 10));
    // It is back within seconds where it has ended unasked.
    set("readinessProbe", asks("/ready", 2));
    let mounts = json!([
        {"name": IDENTITY, "mountPath": IDENTITY_PATH, "readOnly": true},
        {"name": DATA, "mountPath": DATA_PATH},
        no_api_token(),
    ]);
    set("volumeMounts", mounts);
    if settings.native_sidecar {
        set("restartPolicy", json!("Always"));
    }
    let lifecycle = lifecycle(settings, holds);
    if !lifecycle.is_empty() {
        set("lifecycle", Value::Object(lifecycle));
    }
    Value::Object(container)
}

/// A volume without a token in the token's place. All of it: for a part of one the kubelet runs `mount` twice before each container.
pub(super) fn no_api_token() -> Value {
    json!({"name": DATA, "mountPath": API_TOKEN, "readOnly": true})
}

/// The rights of what stands in the way of traffic: those of any program, and none more.
pub(super) fn confined(settings: &Settings) -> Value {
    let mut rights = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "privileged": false,
        "readOnlyRootFilesystem": true,
        "runAsNonRoot": true,
        "runAsUser": settings.uid,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    if let Some(gid) = settings.gid {
        rights["runAsGroup"] = json!(gid);
    }
    rights
}

pub(super) fn container(
    name: &str,
    image: &str,
    settings: &Settings,
    rights: Value,
) -> Map<String, Value> {
    let mut container = Map::new();
    let mut set = |name: &str, value: Value| container.insert(name.to_owned(), value);
    set("name", json!(name));
    set("image", json!(image));
    set("imagePullPolicy", json!(settings.pull_policy.name()));
    set("securityContext", rights);
    // So that `kubectl describe` says why it ended.
    set("terminationMessagePolicy", json!("FallbackToLogsOnError"));
    container
}

fn lifecycle(settings: &Settings, holds: bool) -> Map<String, Value> {
    let mut lifecycle = Map::new();
    if holds {
        // The next container starts when this returns; a probe would let it wait for up to a second more.
        lifecycle.insert("postStart".to_owned(), json!({"exec": {"command": AWAIT}}));
    }
    if settings.wait_before_exit > 0 {
        let pause = json!({"sleep": {"seconds": settings.wait_before_exit}});
        lifecycle.insert("preStop".to_owned(), pause);
    }
    lifecycle
}

/// What Kubernetes knows of the pod and puts into the configuration.
pub(super) fn environment() -> Value {
    let from = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    json!([
        from("POD_NAME", "metadata.name"),
        from("POD_NAMESPACE", "metadata.namespace"),
        from("POD_IPS", "status.podIPs"),
    ])
}

fn asks(path: &str, seconds: u32) -> Value {
    json!({"httpGet": {"path": path, "port": METRICS_PORT}, "periodSeconds": seconds})
}
