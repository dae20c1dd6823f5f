//! Sidecar injection configuration: the `webhook` and `injection` sections.

use controller_model::kinds::StringFormat;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use maille_process::config::FieldReader;
use serde::Serialize;

use xds_api::ports;

use super::naming::{parse_host_port, parse_trust_domain};
use super::reader;
use super::resolve::{check_overlaps, read_socket_address};
use super::{ConfigError, ListenAddresses};

/// The Helm chart's default name of the webhook Service.
const DEFAULT_SERVICE: &str = "maille-webhook.maille-system.svc";
/// Linkerd's default namespace and trust domain.
const DEFAULT_LINKERD_DOMAIN: &str = "linkerd.cluster.local";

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
    #[cfg(test)]
    pub(crate) fn namespace(&self) -> &str {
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
    /// Linkerd's namespace and trust domain, if they are not its defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linkerd_identity_domain: Option<String>,
    /// Present if pods may use the node daemon (chart `maille-node`) instead of a sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_daemon: Option<NodeDaemonConfig>,
    /// `config.maille.dev/*` settings without the prefix.
    pub defaults: BTreeMap<String, String>,
}

/// The settings of the node mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeDaemonConfig {
    /// The namespace of the DaemonSet. Whoever can create pods there can act as any node.
    pub namespace: String,
    /// Namespaces whose pods are never enrolled.
    pub excluded_namespaces: Vec<String>,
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
    /// Returns the domain of the identities in `l5d-client-id`, if sidecars set that header.
    pub fn linkerd_domain(&self) -> Option<&str> {
        let configured = self.linkerd_identity_domain.as_deref();
        self.linkerd_compat
            .then(|| configured.unwrap_or(DEFAULT_LINKERD_DOMAIN))
    }

    /// Loads only the trust domain and the `injection` section, which suffice to inject a manifest.
    /// The rest of the file need not be valid on this host.
    ///
    /// Fails if the file cannot be read, or if either setting is missing or invalid.
    pub fn load(path: &Path) -> Result<(String, Self), ConfigError> {
        let read = |mut file: FieldReader| {
            let hint = "set it to the mesh's trust domain, as in the controllers' configuration";
            let trust_domain = file.required("trustDomain", hint);
            let trust_domain = trust_domain.and_then(|field| field.parse(parse_trust_domain));
            trust_domain.zip(read_injection(&mut file, true))
        };
        reader::load(path, |text| reader::read_document(text, read))
    }
}

pub(super) fn read_webhook(
    file: &mut FieldReader,
    other_ports: &ListenAddresses,
    has_kubernetes: bool,
) -> Option<WebhookConfig> {
    let mut fields = file.nonempty_mapping("webhook")?;
    let (listen, line) = read_socket_address(&mut fields, "listen", ports::WEBHOOK);
    if !has_kubernetes {
        let text = "requires `kubernetes`, because the Kubernetes API server calls the webhook";
        file.error_at("webhook", line, text);
    }
    let used = other_ports.named();
    check_overlaps(listen, &used, |text| fields.error_at("listen", line, text));
    let service = fields.text("service");
    fields.finish();
    let service = match service {
        None => DEFAULT_SERVICE.to_owned(),
        Some(field) => field.parse(parse_service)?,
    };
    Some(WebhookConfig { listen, service })
}

fn parse_service(text: &str) -> Result<String, String> {
    match text.split('.').collect::<Vec<_>>()[..] {
        [name, namespace, "svc"] if !name.is_empty() && !namespace.is_empty() => {
            Ok(text.to_owned())
        }
        _ => Err(format!(
            "`{text}` is not a Kubernetes Service DNS name; use `{DEFAULT_SERVICE}`"
        )),
    }
}

/// Reads the `injection` section. Its absence is an error if `required` is set.
pub(super) fn read_injection(file: &mut FieldReader, required: bool) -> Option<InjectionConfig> {
    let Some(mut fields) = file.nonempty_mapping("injection") else {
        if required {
            let text =
                "is missing: configure sidecar injection (proxyImage, initImage, controllers)";
            file.error("injection", text);
        }
        return None;
    };
    let proxy_image = fields.required("proxyImage", "set it to the sidecar image");
    let hint = "set it to the image of maille-init, which redirects traffic";
    let init_image = fields.required("initImage", hint);
    let envoy_image = fields.text("envoyImage");
    let image_pull_policy = fields.parse("imagePullPolicy", str::parse);
    let controllers = read_controllers(&mut fields);
    let resolvers = read_resolvers(&mut fields);
    let native_sidecars = fields.boolean("nativeSidecars");
    let cni = fields.boolean("cni");
    let linkerd_compat = fields.boolean("linkerdCompat");
    let linkerd_identity_domain = fields.parse("linkerdIdentityDomain", |text: &str| {
        StringFormat::Subdomain
            .check(text)
            .map(|()| text.to_owned())
    });
    let node_daemon = fields
        .nonempty_mapping("nodeDaemon")
        .and_then(read_node_daemon);
    let defaults = fields.text_map("defaults");
    fields.finish();
    Some(InjectionConfig {
        proxy_image: proxy_image?.value,
        init_image: init_image?.value,
        envoy_image: envoy_image.map(|field| field.value),
        image_pull_policy: image_pull_policy.unwrap_or_default(),
        controllers,
        resolvers: resolvers.unwrap_or_default(),
        native_sidecars: native_sidecars.unwrap_or(true),
        cni: cni.unwrap_or(false),
        linkerd_compat: linkerd_compat.unwrap_or(false),
        linkerd_identity_domain,
        node_daemon,
        defaults,
    })
}

fn read_node_daemon(mut fields: FieldReader) -> Option<NodeDaemonConfig> {
    let parse = |text: &str| StringFormat::Label.check(text).map(|()| text.to_owned());
    let namespace = fields.required(
        "namespace",
        "set it to the namespace of the chart maille-node",
    );
    let excluded = fields
        .texts("excludedNamespaces")
        .map(|list| list.parse_each(parse));
    fields.finish();
    Some(NodeDaemonConfig {
        namespace: namespace?.parse(parse)?,
        excluded_namespaces: excluded.unwrap_or_default(),
    })
}

fn read_controllers(fields: &mut FieldReader) -> Vec<String> {
    let Some(list) = fields.texts("controllers") else {
        let text = "is missing: list the `host:port` addresses at which pods reach the controllers";
        fields.error("controllers", text);
        return Vec::new();
    };
    if list.value.is_empty() {
        list.reject("must list at least one controller");
    }
    list.parse_each(parse_host_port)
}

fn read_resolvers(fields: &mut FieldReader) -> Option<Vec<IpAddr>> {
    let invalid = |text: &str| format!("`{text}` is not an IP address");
    let list = fields.texts("resolvers")?;
    Some(list.parse_each(|text| text.parse().map_err(|_| invalid(text))))
}
