//! Sidecar injection configuration: the `webhook` and `injection` sections.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde::Serialize;

use super::naming::validate_host_port;
use super::reader::{ConfigErrors, FieldReader, Spanned};
use super::resolve::{overlaps, resolve_with, socket_address, validate_trust_domain};
use super::{ConfigError, ListenAddresses, ports};

/// The Helm chart's default name of the webhook Service.
const DEFAULT_SERVICE: &str = "maille-webhook.maille-system.svc";

/// Admission webhook settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WebhookConfig {
    /// Listen address, as `ip:port`.
    pub listen: SocketAddr,
    /// `<service>.<namespace>.svc`: the name that the API server expects in the certificate.
    pub service: String,
}

impl WebhookConfig {
    /// Returns the controllers' namespace.
    pub fn namespace(&self) -> &str {
        self.service.split('.').nth(1).unwrap_or_default()
    }
}

/// Sidecar injection defaults. Pods and namespaces can override them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct InjectionConfig {
    /// Image of the sidecar proxy.
    pub proxy_image: String,
    /// Image of the init container, which redirects traffic.
    pub init_image: String,
    /// Envoy image. `None` disables Envoy sidecars.
    pub envoy_image: Option<String>,
    /// Pull policy of these images.
    pub image_pull_policy: PullPolicy,
    /// Addresses at which pods reach the controllers, as `host:port`.
    pub controllers: Vec<String>,
    /// DNS servers that resolve the controllers' names, for pods that do not use the cluster DNS.
    /// If empty, the webhook uses those of its own pod.
    pub resolvers: Vec<IpAddr>,
    /// Whether the cluster supports native sidecar containers (Kubernetes 1.29).
    pub native_sidecars: bool,
    /// Whether the CNI plugin (chart `maille-cni`) redirects traffic instead of an init container.
    pub cni: bool,
    /// Whether Linkerd's annotations are also honoured.
    pub linkerd_compat: bool,
    /// `config.maille.dev/*` settings without the prefix.
    pub defaults: BTreeMap<String, String>,
}

/// A Kubernetes `imagePullPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum PullPolicy {
    /// Pull at each start.
    Always,
    /// Pull if the node lacks the image.
    #[default]
    IfNotPresent,
    /// The node must already have the image.
    Never,
}

impl PullPolicy {
    /// Returns the Kubernetes spelling.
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
        let policies = [Self::Always, Self::IfNotPresent, Self::Never];
        let found = policies.into_iter().find(|policy| policy.name() == text);
        found.ok_or_else(|| {
            format!("`{text}` is not a pull policy; use `Always`, `IfNotPresent` or `Never`")
        })
    }
}

impl InjectionConfig {
    /// Loads only the trust domain and the `injection` section, which suffice to inject a manifest.
    /// The rest of the file need not be valid on this host.
    ///
    /// Fails if the file cannot be read, or if either setting is missing or invalid.
    pub fn load(path: &Path) -> Result<(String, Self), ConfigError> {
        let text = xds_api::yaml::read_file(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        let read = |mut file: FieldReader, errors: &mut ConfigErrors| {
            let hint = "set it to the mesh's trust domain, as in the controllers' configuration";
            let trust_domain = file.required("trustDomain", hint, errors);
            let trust_domain =
                trust_domain.and_then(|spanned| validate_trust_domain(spanned, errors));
            let injection = read_injection(&mut file, true, errors);
            Some((trust_domain?, injection?))
        };
        resolve_with(&text, read).map_err(|errors| ConfigError::Invalid {
            path: path.to_owned(),
            errors,
        })
    }
}

pub(super) fn read_webhook(
    file: &mut FieldReader,
    other_ports: &ListenAddresses,
    has_kubernetes: bool,
    errors: &mut ConfigErrors,
) -> Option<WebhookConfig> {
    let mut fields = file.section("webhook", errors);
    if fields.is_empty() {
        return None;
    }
    let listen = fields.string("listen", errors);
    let line = listen.as_ref().map_or(0, |spanned| spanned.line);
    let listen = socket_address(listen, ports::WEBHOOK, errors);
    let service = fields.string("service", errors);
    fields.finish(&["listen", "service"], errors);
    if !has_kubernetes {
        let text = "requires `kubernetes`, because the Kubernetes API server calls the webhook";
        errors.add("webhook", line, text);
    }
    let used = [
        ("xds", other_ports.xds),
        ("peers", other_ports.peers),
        ("admin", other_ports.admin),
        ("health", other_ports.health),
    ];
    for (name, address) in used {
        if overlaps(listen, address) {
            let text =
                format!("is {listen}, which listen.{name} already uses; give each its own port");
            errors.add("webhook.listen", line, text);
        }
    }
    let service = match service {
        None => DEFAULT_SERVICE.to_owned(),
        Some(spanned) => validate_service(spanned, errors)?,
    };
    Some(WebhookConfig { listen, service })
}

fn validate_service(
    Spanned { field, line, value }: Spanned<String>,
    errors: &mut ConfigErrors,
) -> Option<String> {
    let parts: Vec<&str> = value.split('.').collect();
    if matches!(parts.as_slice(), [name, namespace, "svc"] if !name.is_empty() && !namespace.is_empty())
    {
        return Some(value);
    }
    let text = format!("`{value}` is not a Kubernetes Service DNS name; use `{DEFAULT_SERVICE}`");
    errors.add(field, line, text);
    None
}

/// Reads the `injection` section. Its absence is an error if `required` is set.
pub(super) fn read_injection(
    file: &mut FieldReader,
    required: bool,
    errors: &mut ConfigErrors,
) -> Option<InjectionConfig> {
    let mut fields = file.section("injection", errors);
    if fields.is_empty() {
        if required {
            let text =
                "is missing: configure sidecar injection (proxyImage, initImage, controllers)";
            errors.add("injection", 0, text);
        }
        return None;
    }
    let proxy_image = fields.required("proxyImage", "set it to the sidecar image", errors);
    let hint = "set it to the image of maille-init, which redirects traffic";
    let init_image = fields.required("initImage", hint, errors);
    let envoy_image = fields.string("envoyImage", errors);
    let policy = fields.string("imagePullPolicy", errors);
    let controllers = read_controllers(&mut fields, errors);
    let resolvers = read_resolvers(&mut fields, errors);
    let native_sidecars = fields.boolean("nativeSidecars", errors);
    let cni = fields.boolean("cni", errors);
    let linkerd_compat = fields.boolean("linkerdCompat", errors);
    let defaults = fields.string_map("defaults", errors);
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
    fields.finish(&known, errors);
    let image_pull_policy = policy.map_or(Ok(PullPolicy::default()), |spanned| {
        let parsed = spanned.value.parse();
        parsed.map_err(|text: String| errors.add(spanned.field, spanned.line, text))
    });
    Some(InjectionConfig {
        proxy_image: proxy_image?.value,
        init_image: init_image?.value,
        envoy_image: envoy_image.map(|spanned| spanned.value),
        image_pull_policy: image_pull_policy.ok()?,
        controllers,
        resolvers,
        native_sidecars: native_sidecars.unwrap_or(true),
        cni: cni.unwrap_or(false),
        linkerd_compat: linkerd_compat.unwrap_or(false),
        defaults,
    })
}

fn read_controllers(fields: &mut FieldReader, errors: &mut ConfigErrors) -> Vec<String> {
    let Some(Spanned { field, line, value }) = fields.strings("controllers", errors) else {
        let text = "is missing: list the `host:port` addresses at which pods reach the controllers";
        errors.add("injection.controllers", 0, text);
        return Vec::new();
    };
    if value.is_empty() {
        errors.add(field.clone(), line, "must list at least one controller");
    }
    let mut addresses = Vec::new();
    for (index, value) in value.into_iter().enumerate() {
        let field = format!("{field}[{index}]");
        addresses.extend(validate_host_port(Spanned { field, line, value }, errors));
    }
    addresses
}

fn read_resolvers(fields: &mut FieldReader, errors: &mut ConfigErrors) -> Vec<IpAddr> {
    let configured = fields.strings("resolvers", errors);
    let Some(Spanned { field, line, value }) = configured else {
        return Vec::new();
    };
    let mut addresses = Vec::new();
    for (index, text) in value.iter().enumerate() {
        match text.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => {
                let text = format!("`{text}` is not an IP address");
                errors.add(format!("{field}[{index}]"), line, text);
            }
        }
    }
    addresses
}
