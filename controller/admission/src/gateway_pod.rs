//! The pod of an ingress gateway: the sidecar's container and volumes, without an application and
//! without redirection.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use xds_api::gateway::service_account;

use super::annotations::{ACCESS_LOG, INJECT, INJECTED, SETTING_PREFIX};
use super::containers::{data_volume, identity_volume, proxy_container};
use super::inject::Injector;
use super::proxy_config;
use super::resources::gateway_resources;
use super::settings::{SidecarKind, SidecarSettings};
use controller_k8s::{GatewayPods, ResourcePolicy};
use controller_model::kinds::gateway::parameters::{
    ContainerResources, IMAGE_ANNOTATION, check_tag,
};

/// The settings that a Gateway's annotations may change. The permission to create a Gateway must
/// not include running arbitrary pods, so an image changes only its tag, and user IDs are absent.
const GATEWAY_SETTINGS: [&str; 8] = [
    "access-log",
    "http-unreachable-timeout",
    "proxy-image",
    "proxy-log-format",
    "proxy-log-level",
    "proxy-workers",
    "shutdown-grace-period",
    "tcp-dead-peer-timeout",
];
/// The fields of a sidecar's configuration that also apply to a gateway.
const GATEWAY_FIELDS: [&str; 4] = ["drainTimeout", "log", "logFormat", "workers"];
/// The proxy's default `drainTimeout`.
const DEFAULT_DRAIN_SECONDS: u64 = 30;
/// Added to the drain timeout: the proxy keeps accepting for 5 s before it starts to drain.
const GRACE_MARGIN_SECONDS: u64 = 10;

impl GatewayPods for Injector {
    fn template(
        &self,
        gateway: &str,
        annotations: &BTreeMap<String, String>,
        namespace: &Value,
    ) -> Result<Value, String> {
        let mut settings = gateway_settings(self.settings.clone(), annotations)?;
        let is_pinned = annotations.contains_key(IMAGE_ANNOTATION);
        settings.users.allocate_for_gateway(namespace);
        // A gateway has no application.
        settings.workload_api = false;
        let account = service_account(gateway);
        let configuration = proxy_config::render_gateway(&self.mesh, &settings, &account, gateway);
        let mut proxy = proxy_container(&settings, &configuration, false);
        proxy["args"][0] = json!("gateway");
        // The probe's period delays `Programmed` and every step of a rollout.
        proxy["readinessProbe"]["periodSeconds"] = json!(1);
        if let Some(fields) = proxy.as_object_mut() {
            fields.remove("restartPolicy");
        }
        let mut annotations = json!({INJECT: "disabled", INJECTED: SidecarKind::Native.name()});
        if is_pinned {
            // `maille check` tells a pinned pod by this.
            annotations[IMAGE_ANNOTATION] = json!(settings.proxy_image);
        }
        if let Some(format) = &settings.access_log {
            annotations[ACCESS_LOG] = json!(format);
        }
        // Lets an unprivileged process listen on ports 80 and 443. Every Pod Security level allows
        // this sysctl.
        let low_ports = json!({"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"});
        Ok(json!({
            "metadata": {"annotations": annotations},
            "spec": {
                "serviceAccountName": account,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "nodeSelector": {"kubernetes.io/os": "linux"},
                "securityContext": {"sysctls": [low_ports]},
                "terminationGracePeriodSeconds": drain_seconds(&settings) + GRACE_MARGIN_SECONDS,
                "containers": [proxy],
                "volumes": [identity_volume(), data_volume()],
            },
        }))
    }

    fn repository(&self) -> &str {
        repository(&self.settings.proxy_image)
    }

    fn resources(&self, configured: &ContainerResources, policy: &ResourcePolicy) -> Value {
        gateway_resources(configured, policy)
    }
}

/// Applies a Gateway's annotations to the defaults of sidecars, and drops the settings that concern
/// an application.
fn gateway_settings(
    mut settings: SidecarSettings,
    annotations: &BTreeMap<String, String>,
) -> Result<SidecarSettings, String> {
    for (key, value) in annotations {
        let Some(name) = key.strip_prefix(SETTING_PREFIX) else {
            continue;
        };
        let result = if key == IMAGE_ANNOTATION {
            check_pin(repository(&settings.proxy_image), value)
                .and_then(|()| settings.set(name, value))
        } else if GATEWAY_SETTINGS.contains(&name) {
            settings.set(name, value)
        } else {
            let supported = GATEWAY_SETTINGS.join(", ");
            Err(format!(
                "a gateway supports only these settings: {supported}"
            ))
        };
        result.map_err(|error| format!("spec.infrastructure.annotations[{key}]: {error}"))?;
    }
    settings
        .proxy
        .retain(|field, _| GATEWAY_FIELDS.contains(field));
    settings.native_only.retain(&GATEWAY_SETTINGS);
    settings.wait_before_exit = 0;
    // Selects the proxy's own drain delay, instead of that of a classic sidecar.
    settings.native_sidecar = true;
    Ok(settings)
}

/// Returns an image's name without its tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    match name.rsplit_once(':') {
        // Otherwise, the colon precedes the registry's port.
        Some((repository, tag)) if !tag.contains('/') => repository,
        Some(_) | None => name,
    }
}

fn check_pin(repository: &str, image: &str) -> Result<(), String> {
    match image.strip_prefix(&format!("{repository}:")) {
        Some(tag) => check_tag(tag),
        None => Err(format!(
            "a gateway runs only the installation's image; write {repository}:TAG"
        )),
    }
}

/// Returns the drain timeout, which the settings hold as `<n>s` or `<n>ms`, rounded up.
fn drain_seconds(settings: &SidecarSettings) -> u64 {
    let text = settings.proxy.get("drainTimeout").and_then(Value::as_str);
    let seconds = text.and_then(|text| match text.strip_suffix("ms") {
        Some(millis) => millis
            .parse::<u64>()
            .ok()
            .map(|millis| millis.div_ceil(1_000)),
        None => text.strip_suffix('s')?.parse().ok(),
    });
    seconds.unwrap_or(DEFAULT_DRAIN_SECONDS)
}
