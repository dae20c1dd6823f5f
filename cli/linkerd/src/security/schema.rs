//! Strict parsing of Linkerd's objects, and the types that several kinds share.

use std::net::IpAddr;

use cli_core::util::json::ValueExt;
use controller_model::kinds::StringFormat;
use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::source::SourceObject;

pub(super) const ALL_NETWORKS: [&str; 2] = ["0.0.0.0/0", "::/0"];

/// Parses a `spec`. An unknown field is an error, because it may restrict traffic.
pub(super) fn parse_spec<T: DeserializeOwned>(object: &SourceObject) -> Result<T, String> {
    check_fields(
        &object.manifest,
        &["apiVersion", "kind", "metadata", "spec", "status"],
    )?;
    if !object.spec().is_object() {
        return Err("`spec` is missing; add it".to_owned());
    }
    T::deserialize(object.spec()).map_err(|error| format!("{error}; correct it"))
}

pub(super) fn check_fields(value: &Value, known: &[&str]) -> Result<(), String> {
    let mut keys = value.as_object().into_iter().flat_map(|it| it.keys());
    let unknown = keys.find(|it| !known.contains(&it.as_str()));
    unknown.map_or(Ok(()), |key| {
        Err(format!("unknown field `{key}`; correct it"))
    })
}

/// Returns whether Linkerd may prefer `first` to `second`, which it does by age and then by name.
/// Files usually specify no age.
pub(super) fn may_precede(first: &SourceObject, second: &SourceObject) -> bool {
    let [first, second] = [first, second].map(|it| {
        let created = it.manifest["metadata"]["creationTimestamp"].text();
        Some((
            created.parse::<jiff::Timestamp>().ok()?,
            it.name(),
            &it.id.group,
        ))
    });
    first
        .zip(second)
        .is_none_or(|(first, second)| first <= second)
}

/// A reference to a target, an authentication or a client.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceRef {
    #[serde(default)]
    pub(super) group: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) namespace: Option<String>,
}

impl SourceRef {
    /// Linkerd ignores letter case, and accepts `core` for the empty group.
    pub(super) fn is(&self, group: &str, kind: &str) -> bool {
        let is_core = group.is_empty() && self.group.eq_ignore_ascii_case("core");
        (is_core || self.group.eq_ignore_ascii_case(group)) && self.kind.eq_ignore_ascii_case(kind)
    }

    pub(super) fn namespace_or<'a>(&'a self, owner: &'a SourceObject) -> &'a str {
        self.namespace.as_deref().unwrap_or(owner.namespace())
    }

    pub(super) fn unsupported(&self) -> String {
        let Self { kind, name, .. } = self;
        format!("Linkerd rejects the {kind} `{name}` here; correct its group, kind or namespace")
    }
}

/// A network, which Linkerd also accepts as an address or with host bits.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct SourceCidr(pub(super) IpNet);

impl TryFrom<String> for SourceCidr {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let network = text
            .parse::<IpAddr>()
            .map(IpNet::from)
            .or_else(|_| text.parse());
        let network = network
            .map_err(|_| format!("`{text}` is not a CIDR"))?
            .trunc();
        StringFormat::Network.check(&network.to_string())?;
        Ok(Self(network))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceNetwork {
    pub(super) cidr: SourceCidr,
    #[serde(default)]
    except: Vec<SourceCidr>,
}

impl SourceNetwork {
    pub(super) fn exceptions(&self) -> Vec<IpNet> {
        self.except.iter().map(|it| it.0).collect()
    }
}
