//! The sidecar's whole configuration as a text in its arguments: what `maille-proxy run --config FILE` would read.
//!
//! Kubernetes replaces `$(NAME)` in arguments, and that is how a pod's name and addresses come into it. Everything else is JSON, which is YAML too; a
//! dollar sign of its own is doubled, as Kubernetes wants it.

use std::fmt::Write;
use std::net::IpAddr;

use serde_json::{Value, json};

use super::probes::ProxiedProbe;
use super::settings::{SidecarKind, SidecarSettings};

/// Where the kubelet puts the pod's token and the mesh's roots.
pub(super) const IDENTITY_PATH: &str = "/var/run/maille/identity";
/// A directory in memory.
pub(super) const DATA_PATH: &str = "/var/run/maille/data";
/// A classic sidecar is told to end when the application is, and cannot see one that has no port: for so long it lets it go on calling.
const CLASSIC_DRAIN_DELAY: &str = "5s";

/// What stands in the configuration and is the same for every pod.
#[derive(Debug, Clone)]
pub(super) struct MeshConnection {
    pub(super) trust_domain: String,
    pub(super) controllers: Vec<String>,
    /// Name servers that know them.
    pub(super) resolvers: Vec<IpAddr>,
}

/// Whether a pod asks other name servers than the cluster's, which alone know the controllers.
pub(super) fn bypasses_cluster_dns(spec: &Value) -> bool {
    matches!(spec["dnsPolicy"].as_str(), Some("Default" | "None"))
}

/// `account`: the pod's service account.
pub(super) fn render(
    mesh: &MeshConnection,
    settings: &SidecarSettings,
    account: &str,
    spec: &Value,
    probes: &[ProxiedProbe],
) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        writeln!(text, "{name}: {value}").expect("a text takes every line");
    };
    line("controllers", escaped_json(&json!(mesh.controllers)));
    if bypasses_cluster_dns(spec) && !mesh.resolvers.is_empty() {
        line("controllerResolvers", escaped_json(&json!(mesh.resolvers)));
    }
    line("trustDomain", escaped_json(&json!(mesh.trust_domain)));
    let token = format!("{IDENTITY_PATH}/token");
    line("serviceAccountTokenFile", escaped_json(&json!(token)));
    let roots = format!("{IDENTITY_PATH}/roots.pem");
    line("rootsFile", escaped_json(&json!(roots)));
    line(
        "dataDir",
        escaped_json(&json!(format!("{DATA_PATH}/proxy"))),
    );
    // Several addresses are one text: `10.0.0.7,fd00::7`. Without ports: callers are taken to the address that they have called, not to the loopback,
    // from where many programs trust everybody.
    let workload = format!(
        r#"{{namespace: "$(POD_NAMESPACE)", name: "$(POD_NAME)", serviceAccount: {}, addresses: "$(POD_IPS)"}}"#,
        escaped_json(&json!(account)),
    );
    line("workload", workload);
    for (name, value) in &settings.proxy {
        line(name, escaped_json(value));
    }
    for (name, section) in settings.native_only.sections() {
        line(name, escaped_json(&Value::Object(section)));
    }
    if !settings.native_sidecar {
        line("drainDelay", escaped_json(&json!(CLASSIC_DRAIN_DELAY)));
    }
    if settings.sidecar == SidecarKind::Envoy {
        line("agent", escaped_json(&super::envoy::agent_config()));
    }
    if !probes.is_empty() {
        text.push_str("probes:\n");
        for probe in probes {
            let probe = serde_json::to_value(probe).expect("a probe is texts and numbers");
            writeln!(text, "- {}", escaped_json(&probe)).expect("a text takes every line");
        }
    }
    text
}

/// JSON that every YAML reader takes, and that Kubernetes leaves as it is.
fn escaped_json(value: &Value) -> String {
    let mut text = String::new();
    for c in value.to_string().chars() {
        match c {
            '$' => text.push_str("$$"),
            ' '..='~' => text.push(c),
            // Only texts hold such characters, and YAML does not take all of them as they are.
            c => write!(text, "\\U{:08x}", u32::from(c)).expect("a text takes every character"),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_kubernetes_expansion_and_yaml_parsing() {
        let value = json!({"a": "$(POD_NAME) $$ é\u{7f}\u{1f600} \"'\\\n"});
        let text = escaped_json(&value);
        assert!(text.is_ascii() && !text.contains('\u{7f}'), "{text}");
        // What the kubelet makes of it.
        let expanded = text.replace("$$", "$");
        let parsed: Value = serde_saphyr::from_str(&expanded).expect("it is YAML");
        assert_eq!(value, parsed);
    }
}
