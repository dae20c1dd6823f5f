//! The names and the envelope of generated manifests, and the Gateway that they attach to.

use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::source::Source;

pub(super) const GATEWAY_API: &str = "gateway.networking.k8s.io";
pub(super) const MAILLE: &str = "maille.dev";
/// The annotation that names the Ingress of a generated object.
const ORIGIN: &str = "maille.dev/ingress";
/// Leaves room for a hash and a suffix within the 253 characters of a name.
const MAX_STEM_CHARS: usize = 200;
const HASH_BYTES: usize = 5;
const HTTP_PORT: u64 = 80;
const HTTPS_PORT: u64 = 443;

/// The Gateway that serves the Ingresses.
#[derive(Debug)]
pub(super) struct GatewayTarget {
    /// A reference to it.
    pub(super) parent: Value,
    /// The port of the generated listeners.
    pub(super) https_port: u64,
    /// The hostnames of its own listeners on that port, or `None` if they are unknown.
    pub(super) https_hostnames: Option<Vec<String>>,
    /// The schemes and ports on which it serves Ingresses, including the default ports.
    origins: Vec<(String, u64)>,
}

impl GatewayTarget {
    pub(super) fn read(gateway: &Value) -> Self {
        let metadata = &gateway["metadata"];
        let listeners = gateway["spec"]["listeners"].as_array();
        let https = listeners
            .into_iter()
            .flatten()
            .filter(|it| it["protocol"] == "HTTPS");
        let ports = https
            .clone()
            .filter_map(|listener| listener["port"].as_u64());
        let https_port = ports
            .min_by_key(|port| *port != HTTPS_PORT)
            .unwrap_or(HTTPS_PORT);
        let hostnames = https
            .filter(|listener| listener["port"] == https_port)
            .map(|listener| listener["hostname"].as_str().unwrap_or_default().to_owned());
        let origins = listeners.into_iter().flatten().filter_map(|listener| {
            let scheme = listener["protocol"].as_str()?.to_ascii_lowercase();
            Some((scheme, listener["port"].as_u64()?))
        });
        let defaults = [("http", HTTP_PORT), ("https", HTTPS_PORT)];
        let defaults = defaults.map(|(scheme, port)| (scheme.to_owned(), port));
        Self {
            origins: origins.chain(defaults).collect(),
            parent: json!({"name": metadata["name"], "namespace": metadata["namespace"]}),
            https_port,
            https_hostnames: listeners.map(|_| hostnames.collect()),
        }
    }

    /// Returns its namespace and its name.
    pub(super) fn name(&self) -> (&str, &str) {
        let field = |name: &str| self.parent[name].as_str().unwrap_or_default();
        (field("namespace"), field("name"))
    }

    /// Returns whether it serves Ingresses on a port. `None` stands for either scheme.
    pub(super) fn serves(&self, scheme: Option<&str>, port: u16) -> bool {
        self.origins.iter().any(|(own, number)| {
            *number == u64::from(port) && scheme.map_or(own.starts_with("http"), |it| it == own)
        })
    }
}

/// Returns a name that starts with `stem`, and that changes only with `stem` and `identity`.
pub(super) fn hashed_name(stem: &str, identity: &Value) -> String {
    let hash = digest(&SHA256, json!([stem, identity]).to_string().as_bytes());
    let stem: String = stem.chars().take(MAX_STEM_CHARS).collect();
    let stem = stem.trim_end_matches(['.', '-']);
    format!("{stem}-{}", hex::encode(&hash.as_ref()[..HASH_BYTES]))
}

/// Returns whether `name` has the form of the names that are generated for an Ingress.
pub(super) fn is_generated_name(name: &str, source: &Source) -> bool {
    name.rsplit_once('-').is_some_and(|(stem, hash)| {
        stem == source.name && hex::decode(hash).is_ok_and(|it| it.len() == HASH_BYTES)
    })
}

/// Builds a manifest in the namespace of an Ingress.
pub(super) fn object(source: &Source, kind: &str, name: &str, spec: Value) -> Value {
    let is_policy = kind.ends_with("Policy") && kind != "BackendTLSPolicy";
    let api_version = if is_policy || kind == "ExternalService" {
        format!("{MAILLE}/v1alpha1")
    } else {
        format!("{GATEWAY_API}/v1")
    };
    let origin = format!("{}/{}", source.namespace, source.name);
    json!({
        "apiVersion": api_version,
        "kind": kind,
        "metadata": {"name": name, "namespace": source.namespace, "annotations": {ORIGIN: origin}},
        "spec": spec,
    })
}
