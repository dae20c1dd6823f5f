//! `MeshSettings` as `maille get` shows them.

use serde_json::{Value, json};

use super::ObjectView;
use controller_model::kinds::{Duration, MeshSettingsSpec, TraceSampling};
use controller_model::{Mesh, services::vip};
use controller_xds as xds;

pub(super) fn settings_view(mesh: &Mesh) -> ObjectView {
    let defaults = MeshSettingsSpec::default();
    let spec = mesh
        .settings()
        .map_or(&defaults, |entry| &entry.object.spec);
    let (v4, v6) = vip::ranges(&spec.vip_range);
    let effective = effective(mesh, spec);
    let mode = spec.mtls.mode.unwrap_or_default();
    let authorization = spec.default_authorization.unwrap_or_default();
    ObjectView {
        cells: vec![
            ("mtls", format!("{mode:?}")),
            ("overrides", spec.mtls.overrides.len().to_string()),
            ("authorization", format!("{authorization:?}")),
            ("virtual ips", format!("{v4} {v6}")),
        ],
        wide: Vec::new(),
        status: json!({ "vipRange": effective["vipRange"], "effective": effective }),
    }
}

/// Fills in the defaults, which the stored form omits. `identity.leafLifetime` is not filled in,
/// because its default is in each controller's configuration.
pub(super) fn effective(mesh: &Mesh, spec: &MeshSettingsSpec) -> Value {
    let (v4, v6) = vip::ranges(&spec.vip_range);
    let default_ttl = Duration::from_secs(xds::DEFAULT_TTL_SECONDS.into());
    let connect_timeout = spec.defaults.connect_timeout;
    let mut balancer = spec.defaults.balancer.clone().unwrap_or_default();
    balancer
        .algorithm
        .get_or_insert(xds::default_algorithm(mesh));
    let mut filled = json!(spec);
    filled["mtls"]["mode"] = json!(spec.mtls.mode.unwrap_or_default());
    filled["mtls"]["port"] = json!(spec.mtls.port.unwrap_or(mesh.default_mtls_port()));
    filled["defaultAuthorization"] = json!(spec.default_authorization.unwrap_or_default());
    filled["vipRange"] = json!({ "v4": v4.to_string(), "v6": v6.to_string() });
    filled["defaults"]["balancer"] = json!(balancer);
    filled["defaults"]["connectTimeout"] = json!(connect_timeout.unwrap_or(xds::CONNECT_TIMEOUT));
    filled["dns"]["ttl"] = json!(spec.dns.ttl.unwrap_or(default_ttl));
    filled["accessLog"]["format"] = json!(spec.access_log.format);
    if let Some(tracing) = &spec.tracing
        && tracing.sampling == TraceSampling::default()
    {
        filled["tracing"]["sampling"] = json!({ "percent": TraceSampling::DEFAULT_PERCENT });
    }
    filled
}
