//! The listeners of a `Gateway` or a `ListenerSet`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::tls::CertificateRef;
use crate::kinds::fields::selection::LabelRequirement;
use crate::kinds::{StringFormat, is_default, ordered};

/// The TLS option with the lowest version that a listener accepts: `1.2` or `1.3`.
pub const MIN_TLS_VERSION_OPTION: &str = "maille.dev/min-tls-version";
/// The TLS option that names a Secret whose `ca.crt` and `ca.crl` validate a listener's clients.
pub const CLIENT_CA_OPTION: &str = "maille.dev/client-ca-secret";
/// The TLS option that, if `true`, also admits the clients that fail this validation.
pub const CLIENT_OPTIONAL_OPTION: &str = "maille.dev/client-certificate-optional";
/// The TLS option with the namespace of that Secret, which needs a ReferenceGrant.
pub(crate) const CLIENT_CA_NAMESPACE_OPTION: &str = "maille.dev/client-ca-namespace";
/// The TLS option with the URL to which the clients that fail the validation are redirected.
pub(crate) const CLIENT_ERROR_PAGE_OPTION: &str = "maille.dev/client-certificate-error-page";
/// The TLS options of a listener.
pub(crate) const TLS_OPTIONS: [&str; 5] = [
    MIN_TLS_VERSION_OPTION,
    CLIENT_CA_OPTION,
    CLIENT_OPTIONAL_OPTION,
    CLIENT_CA_NAMESPACE_OPTION,
    CLIENT_ERROR_PAGE_OPTION,
];

/// A port, a protocol and a hostname on which a Gateway accepts traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Listener {
    /// The name, which the `sectionName` of a route or a policy refers to.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
    /// The host of the requests, or the SNI of the connections. `*.example.com` matches subdomains
    /// at any depth. The most specific listener of a port wins. Default: all hosts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: String,
    /// The TCP port.
    pub port: u16,
    /// `HTTP`, `HTTPS`, `TLS`, `TCP`, `maille.dev/peering` for peered meshes, or
    /// `maille.dev/egress` for an egress gateway. Only `HTTPS` and `TLS` can share a port.
    pub protocol: String,
    /// The TLS settings, which `HTTPS` and `TLS` require.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: Option<ListenerTls>,
    /// The routes that may attach to the listener.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allowed_routes: AllowedRoutes,
}

impl Listener {
    /// Returns the value of a TLS option.
    pub fn tls_option(&self, name: &str) -> Option<&str> {
        self.tls.as_ref()?.options.get(name).map(String::as_str)
    }

    /// Returns the Secret that validates the listener's clients.
    pub fn client_ca(&self) -> Option<CertificateRef> {
        Some(CertificateRef {
            kind: Some("Secret".to_owned()),
            name: self.tls_option(CLIENT_CA_OPTION)?.to_owned(),
            namespace: self
                .tls_option(CLIENT_CA_NAMESPACE_OPTION)
                .map(str::to_owned),
            ..CertificateRef::default()
        })
    }

    /// Returns the URL for the clients that fail the validation, if it is valid.
    pub fn client_error_page(&self) -> Option<&str> {
        self.tls_option(CLIENT_ERROR_PAGE_OPTION).filter(|url| {
            (url.starts_with("https://") || url.starts_with("http://"))
                && url.bytes().all(|it| it.is_ascii_graphic())
        })
    }

    /// Returns whether the listener rejects clients of TLS 1.2.
    pub fn requires_tls13(&self) -> bool {
        self.tls_option(MIN_TLS_VERSION_OPTION) == Some("1.3")
    }
}

/// The TLS settings of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ListenerTls {
    /// `Passthrough` forwards a `TLS` listener's connections encrypted. Default: `Terminate`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: TlsMode,
    /// The Secrets with the server's certificates. The first that suits a client is used.
    /// Default: a certificate from the `acme` server of the GatewayParameters.
    #[serde(default, skip_serializing_if = "is_default")]
    pub certificate_refs: Vec<CertificateRef>,
    /// `maille.dev/min-tls-version: "1.3"` rejects clients of TLS 1.2.
    /// `maille.dev/client-ca-secret` names a Secret whose `ca.crt` validates this listener's
    /// clients, and `maille.dev/client-certificate-optional: "true"` also admits the others.
    /// `maille.dev/client-ca-namespace` is that Secret's namespace, and
    /// `maille.dev/client-certificate-error-page` a URL to which the others are redirected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeMap<String, String>,
}

/// Whether a listener decrypts connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TlsMode {
    /// The Gateway decrypts.
    #[default]
    Terminate,
    /// The backend decrypts.
    Passthrough,
}

/// The routes that a listener accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AllowedRoutes {
    /// The namespaces of the routes. Default: the listener's namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespaces: AllowedNamespaces,
    /// The kinds of the routes. Default: all that suit the protocol.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kinds: Vec<RouteKind>,
}

/// A kind of route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct RouteKind {
    /// The API group. Default: `gateway.networking.k8s.io`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: Option<String>,
    /// The kind, such as `HTTPRoute`.
    pub kind: String,
}

/// A set of namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AllowedNamespaces {
    /// How the namespaces are chosen. Default: `Same` for routes, and `None` for ListenerSets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Option<FromNamespaces>,
    /// The labels of the namespaces, if `from` is `Selector`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Option<NamespaceSelector>,
}

/// The ways to choose namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FromNamespaces {
    /// Every namespace.
    All,
    /// The namespaces that match the selector.
    Selector,
    /// The namespace of the object itself.
    Same,
    /// No namespace.
    None,
}

/// A Kubernetes label selector. An empty one matches every namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct NamespaceSelector {
    /// Labels that a namespace must all have. Each has `kubernetes.io/metadata.name`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub match_labels: BTreeMap<String, String>,
    /// Requirements that a namespace must all meet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub match_expressions: Vec<LabelRequirement>,
}

impl NamespaceSelector {
    /// Returns whether the labels that `label` looks up match. An unknown operator matches nothing.
    pub fn matches<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        let is_met = |it: &LabelRequirement| it.is_met(label(&it.key));
        let mut labels = self.match_labels.iter();
        labels.all(|(key, value)| label(key) == Some(value.as_str()))
            && self.match_expressions.iter().all(is_met)
    }
}
