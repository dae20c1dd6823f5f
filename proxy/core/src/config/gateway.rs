//! The settings of `maille-proxy gateway`.

use super::values::DnsSubdomain;
use super::{ClientAddress, Config, InvalidConfig, ProxyConfig, Redirection, WorkloadConfig};
use maille_process::config::FieldReader;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;
use xds_api::gateway::service_account;

/// A gateway's default `dataDir`. It differs from a sidecar's, because both may run on one host.
pub(super) const DATA_DIRECTORY: &str = "/var/lib/maille-gateway";
/// A gateway's default `drainDelay`: the time for load balancers to notice that it is not ready.
pub(super) const DRAIN_DELAY: Duration = Duration::from_secs(5);

/// The Gateway that a proxy serves. It is in the workload's namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GatewayConfig {
    /// The Gateway's name.
    pub name: DnsSubdomain,
    /// The addresses of the listeners, unless the Gateway has its own. Empty means all addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listen: Vec<IpAddr>,
    /// The number that is added to each listener's port.
    pub port_offset: u16,
    /// Where the private keys of the Gateway's Secrets are held.
    pub key_storage: KeyStorage,
}

/// The place of the private keys that a gateway has fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyStorage {
    /// Also in `dataDir`, so that HTTPS survives a restart while the controllers are down.
    #[default]
    Disk,
    /// Only in memory.
    Memory,
}

impl GatewayConfig {
    pub(super) fn read(mut fields: FieldReader) -> Option<Self> {
        fields.require("name");
        let name = fields.string("name");
        let listen: Vec<IpAddr> = fields.strings("listen").unwrap_or_default();
        let port_offset = fields.number("portOffset", 0..=u16::MAX - 1);
        let key_storage = fields.keyword("keyStorage");
        fields.finish();
        Some(Self {
            name: name?,
            listen,
            port_offset: port_offset.unwrap_or(0),
            key_storage: key_storage.unwrap_or_default(),
        })
    }

    /// Checks the workload's service account, and sets it if it is absent.
    pub(super) fn apply_account(&self, fields: &FieldReader, workload: &mut WorkloadConfig) {
        let expected = service_account(self.name.as_str());
        match &workload.service_account {
            None => workload.service_account = expected.parse().ok(),
            Some(account) if account.as_str() == expected => {}
            Some(_) => {
                let name = &self.name;
                let text = format!(
                    "must be {expected}, because only that service account may serve the Gateway {name}"
                );
                fields.error("workload.serviceAccount", text);
            }
        }
    }
}

/// Reports the sidecar settings that a gateway does not support.
pub(super) fn reject_sidecar_settings(
    fields: &FieldReader,
    multiple: bool,
    redirection: Redirection,
    client_address: &ClientAddress,
) {
    let settings = [
        ("workloads", multiple),
        ("redirection", redirection == Redirection::Required),
        (
            "clientAddress.preservePorts",
            !client_address.preserve_ports.is_empty(),
        ),
    ];
    for (name, _) in settings.into_iter().filter(|(_, is_set)| *is_set) {
        fields.error(name, "cannot be combined with gateway; remove it");
    }
}

impl ProxyConfig {
    /// Returns the config of a gateway. Fails if the file has no `gateway` section.
    pub fn into_gateway(self) -> Result<Config, InvalidConfig> {
        match self {
            Self::Single(config) if config.gateway.is_some() => Ok(*config),
            _ => Err(InvalidConfig::single(
                "gateway",
                "is missing; set gateway.name to the Gateway that this proxy serves",
            )),
        }
    }

    /// Fails if the file has a `gateway` section, which a sidecar or an agent would ignore.
    pub fn without_gateway(self) -> Result<Self, InvalidConfig> {
        if self.workloads().iter().any(|it| it.gateway.is_some()) {
            let text = "is only valid for `maille-proxy gateway`; use that command, or remove it";
            return Err(InvalidConfig::single("gateway", text));
        }
        Ok(self)
    }
}
