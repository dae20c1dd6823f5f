//! Ingress gateway configuration on Kubernetes: the `kubernetes.gateways` section.

use ipnet::IpNet;
use maille_process::config::FieldReader;
use serde::Serialize;

/// The settings of the Gateway API controller.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct GatewaysConfig {
    /// The networks from which a Gateway may claim addresses as its Service's `externalIPs`. Such
    /// a Service captures all traffic in the cluster to that address (CVE-2020-8554).
    #[serde(rename = "externalIPRanges")]
    pub external_ip_ranges: Vec<IpNet>,
    /// Whether Gateways serve the Ingresses of Maille's IngressClasses.
    pub ingresses: bool,
}

/// Reads the section from `kubernetes`. Returns `None` unless gateways are enabled.
pub(super) fn read_gateways(kubernetes: &mut FieldReader) -> Option<GatewaysConfig> {
    let mut fields = kubernetes.mapping("gateways");
    let is_enabled = fields.boolean("enabled").unwrap_or(false);
    let invalid = |text: &str| format!("`{text}` is not a network; write it as 192.0.2.0/24");
    let ranges = fields.texts("externalIPRanges");
    let ranges =
        ranges.map(|list| list.parse_each(|text| text.parse::<IpNet>().map_err(|_| invalid(text))));
    let ingresses = fields.boolean("ingresses").unwrap_or(false);
    fields.finish();
    is_enabled.then(|| GatewaysConfig {
        external_ip_ranges: ranges.unwrap_or_default(),
        ingresses,
    })
}
