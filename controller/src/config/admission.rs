//! What a controller needs to know to put sidecars into pods: `webhook` and `injection`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde::Serialize;

use super::naming::host_port;
use super::reader::{At, Fields, Mistakes};
use super::resolve::{checked_trust_domain, overlap, resolve_with, socket_address};
use super::{ConfigError, Listen, ports};

/// The service by which the API server reaches the controllers, where the chart has not been told otherwise.
const SERVICE: &str = "maille-webhook.maille-system.svc";

/// Where the API server asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Webhook {
    /// Where to listen, `ip:port`.
    pub listen: SocketAddr,
    /// `<service>.<namespace>.svc`: the name that the API server expects in the certificate.
    pub service: String,
}

impl Webhook {
    /// The controllers' own namespace.
    pub fn namespace(&self) -> &str {
        self.service.split('.').nth(1).unwrap_or_default()
    }
}

/// What is put into pods, where neither they nor their namespaces say otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Injection {
    /// The sidecar's.
    pub proxy_image: String,
    /// That of the init container, which redirects traffic.
    pub init_image: String,
    /// An Envoy's; none: there are no Envoys as sidecars.
    pub envoy_image: Option<String>,
    /// When nodes fetch these images.
    pub image_pull_policy: PullPolicy,
    /// Where pods reach the controllers, `host:port`.
    pub controllers: Vec<String>,
    /// Name servers that know the controllers' names, for pods that ask others than the cluster's. Empty: the webhook takes those of its own pod.
    pub resolvers: Vec<IpAddr>,
    /// Whether the cluster has sidecars among the init containers (Kubernetes 1.29).
    pub native_sidecars: bool,
    /// Whether nodes redirect their pods' traffic by a plugin (the chart `maille-cni`), and no init container does.
    pub cni: bool,
    /// Whether Linkerd's annotations are understood, too.
    pub linkerd_compat: bool,
    /// `config.maille.dev/*` settings without the prefix.
    pub defaults: BTreeMap<String, String>,
}

/// Kubernetes' own words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum PullPolicy {
    /// At each start.
    Always,
    /// Where the node does not have it.
    #[default]
    IfNotPresent,
    /// The node must have it.
    Never,
}

impl PullPolicy {
    /// As Kubernetes writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

impl std::str::FromStr for PullPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Always, Self::IfNotPresent, Self::Never];
        let found = all.into_iter().find(|policy| policy.name() == text);
        found.ok_or_else(|| {
            format!("`{text}` is not a pull policy; use `Always`, `IfNotPresent` or `Never`")
        })
    }
}

impl Injection {
    /// Only this part of a controller's configuration, and the trust domain: what it takes to inject a file. The rest may be wrong for this host.
    ///
    /// # Errors
    /// The file cannot be read, or one of the two is missing or wrong.
    pub fn load(path: &Path) -> Result<(String, Self), ConfigError> {
        let text = xds_api::yaml::read_file(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        let read = |mut file: Fields, mistakes: &mut Mistakes| {
            let why = "set it to the mesh's trust domain, as in the controllers' configuration";
            let trust_domain = file.required("trustDomain", why, mistakes);
            let trust_domain = trust_domain.and_then(|at| checked_trust_domain(at, mistakes));
            let injection = read_injection(&mut file, true, mistakes);
            Some((trust_domain?, injection?))
        };
        resolve_with(&text, read).map_err(|mistakes| ConfigError::Mistakes {
            path: path.to_owned(),
            mistakes,
        })
    }
}

pub(super) fn read_webhook(
    file: &mut Fields,
    others: &Listen,
    has_kubernetes: bool,
    mistakes: &mut Mistakes,
) -> Option<Webhook> {
    let mut fields = file.fields("webhook", mistakes);
    if fields.is_empty() {
        return None;
    }
    let listen = fields.text("listen", mistakes);
    let line = listen.as_ref().map_or(0, |at| at.line);
    let listen = socket_address(listen, ports::WEBHOOK, mistakes);
    let service = fields.text("service", mistakes);
    fields.finish(&["listen", "service"], mistakes);
    if !has_kubernetes {
        let text = "requires `kubernetes`, because the Kubernetes API server calls the webhook";
        mistakes.add("webhook", line, text);
    }
    let taken = [
        ("xds", others.xds),
        ("peers", others.peers),
        ("admin", others.admin),
        ("health", others.health),
    ];
    for (name, address) in taken {
        if overlap(listen, address) {
            let text =
                format!("is {listen}, which listen.{name} already uses; give each its own port");
            mistakes.add("webhook.listen", line, text);
        }
    }
    let service = match service {
        None => SERVICE.to_owned(),
        Some(at) => checked_service(at, mistakes)?,
    };
    Some(Webhook { listen, service })
}

fn checked_service(
    At { field, line, value }: At<String>,
    mistakes: &mut Mistakes,
) -> Option<String> {
    let parts: Vec<&str> = value.split('.').collect();
    if matches!(parts.as_slice(), [name, namespace, "svc"] if !name.is_empty() && !namespace.is_empty())
    {
        return Some(value);
    }
    let text = format!("`{value}` is not a Kubernetes Service DNS name; use `{SERVICE}`");
    mistakes.add(field, line, text);
    None
}

/// `wanted`: it is missing where it is not there.
pub(super) fn read_injection(
    file: &mut Fields,
    wanted: bool,
    mistakes: &mut Mistakes,
) -> Option<Injection> {
    let mut fields = file.fields("injection", mistakes);
    if fields.is_empty() {
        if wanted {
            let text =
                "is missing: configure sidecar injection (proxyImage, initImage, controllers)";
            mistakes.add("injection", 0, text);
        }
        return None;
    }
    let proxy_image = fields.required("proxyImage", "set it to the sidecar image", mistakes);
    let why = "set it to the image of maille-init, which redirects traffic";
    let init_image = fields.required("initImage", why, mistakes);
    let envoy_image = fields.text("envoyImage", mistakes);
    let policy = fields.text("imagePullPolicy", mistakes);
    let controllers = read_controllers(&mut fields, mistakes);
    let resolvers = read_resolvers(&mut fields, mistakes);
    let native_sidecars = fields.truth("nativeSidecars", mistakes);
    let cni = fields.truth("cni", mistakes);
    let linkerd_compat = fields.truth("linkerdCompat", mistakes);
    let defaults = fields.named_texts("defaults", mistakes);
    let known = [
        "proxyImage",
        "initImage",
        "envoyImage",
        "imagePullPolicy",
        "controllers",
        "resolvers",
        "nativeSidecars",
        "cni",
        "linkerdCompat",
        "defaults",
    ];
    fields.finish(&known, mistakes);
    let image_pull_policy = policy.map_or(Ok(PullPolicy::default()), |at| {
        let parsed = at.value.parse();
        parsed.map_err(|text: String| mistakes.add(at.field, at.line, text))
    });
    Some(Injection {
        proxy_image: proxy_image?.value,
        init_image: init_image?.value,
        envoy_image: envoy_image.map(|at| at.value),
        image_pull_policy: image_pull_policy.ok()?,
        controllers,
        resolvers,
        native_sidecars: native_sidecars.unwrap_or(true),
        cni: cni.unwrap_or(false),
        linkerd_compat: linkerd_compat.unwrap_or(false),
        defaults,
    })
}

fn read_controllers(fields: &mut Fields, mistakes: &mut Mistakes) -> Vec<String> {
    let Some(At { field, line, value }) = fields.texts("controllers", mistakes) else {
        let text = "is missing: list the `host:port` addresses at which pods reach the controllers";
        mistakes.add("injection.controllers", 0, text);
        return Vec::new();
    };
    if value.is_empty() {
        mistakes.add(field.clone(), line, "must list at least one controller");
    }
    let mut checked = Vec::new();
    for (place, value) in value.into_iter().enumerate() {
        let field = format!("{field}[{place}]");
        checked.extend(host_port(At { field, line, value }, mistakes));
    }
    checked
}

fn read_resolvers(fields: &mut Fields, mistakes: &mut Mistakes) -> Vec<IpAddr> {
    let given = fields.texts("resolvers", mistakes);
    let Some(At { field, line, value }) = given else {
        return Vec::new();
    };
    let mut checked = Vec::new();
    for (place, text) in value.iter().enumerate() {
        match text.parse() {
            Ok(address) => checked.push(address),
            Err(_) => {
                let text = format!("`{text}` is not an IP address");
                mistakes.add(format!("{field}[{place}]"), line, text);
            }
        }
    }
    checked
}
