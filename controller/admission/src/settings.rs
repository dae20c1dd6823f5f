//! Sidecar settings, from the annotations of a pod or its namespace, or from the controller's
//! defaults.

mod native;
mod table;
mod users;
mod values;

use std::collections::BTreeMap;
use std::fmt;
use xds_api::enrolment::NODE_MODE;

use serde_json::{Value, json};

use super::annotations::{SETTING_PREFIX, SIDECAR};
use controller_core::config::{InjectionConfig, PullPolicy};
use controller_model::kinds::mesh_settings::VipRange;
use controller_model::services::vip;
use native::NativeSettings;
pub(super) use native::PRESERVE_SOURCE;
pub(super) use users::{InjectedUsers, predates_uid_range};

/// In seconds. Clients learn of a pod's removal within milliseconds, but one whose controller is
/// unreachable takes five seconds to fail over.
const DEFAULT_STOP_DELAY: u32 = 6;

/// The proxy that handles a pod's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SidecarKind {
    /// Maille's own proxy.
    Native,
    /// An Envoy with an agent.
    Envoy,
}

impl SidecarKind {
    /// Returns the name used in annotations.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Envoy => "envoy",
        }
    }
}

/// The effective sidecar settings of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SidecarSettings {
    pub(super) sidecar: SidecarKind,
    pub(super) proxy_image: String,
    pub(super) init_image: String,
    pub(super) envoy_image: Option<String>,
    pub(super) pull_policy: PullPolicy,
    pub(super) native_sidecar: bool,
    /// Whether the next container waits for the sidecar.
    pub(super) await_proxy: bool,
    /// Whether HTTP readiness probes are rewritten, as all other probes are.
    pub(super) rewrite_readiness_probes: bool,
    /// Whether the CNI plugin redirects traffic, instead of an init container.
    pub(super) use_cni: bool,
    pub(super) users: InjectedUsers,
    pub(super) gid: Option<u32>,
    /// Quantities by resource name, such as `cpu`.
    pub(super) requests: BTreeMap<&'static str, String>,
    pub(super) limits: BTreeMap<&'static str, String>,
    /// Arguments of `maille-init`, by flag.
    pub(super) redirection: BTreeMap<&'static str, String>,
    /// Fields of the proxy's configuration.
    pub(super) proxy: BTreeMap<&'static str, Value>,
    /// Fields of the proxy's configuration that have no equivalent for Envoy.
    pub(super) native_only: NativeSettings,
    /// Seconds that a classic sidecar keeps running after termination starts.
    pub(super) wait_before_exit: u32,
    /// Seconds between the start of termination and the application's SIGTERM.
    pub(super) stop_delay: u32,
    /// The inbound access log format, if specified.
    pub(super) access_log: Option<String>,
    /// The Services that an Envoy gets, unless it gets all.
    pub(super) scope: Option<String>,
    /// Whether the sidecar serves the SPIFFE Workload API to the other containers.
    pub(super) workload_api: bool,
    /// The lifetime of that API's certificates, if specified.
    pub(super) workload_api_lifetime: Option<std::time::Duration>,
    /// Whether that API's chains continue to an external CA, if specified.
    pub(super) workload_api_external_chain: Option<bool>,
}

/// An invalid or conflicting injection setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingError {
    /// The setting as written, such as `config.maille.dev/proxy-uid`.
    pub name: String,
    /// Where it is set, such as `the pod` or `namespace shop`.
    pub location: String,
    /// The error and how to fix it.
    pub text: String,
}

impl fmt::Display for SettingError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of {}: {}", self.name, self.location, self.text)
    }
}

impl SidecarSettings {
    /// Builds the defaults for all namespaces, or returns all of their validation errors.
    pub(super) fn from_config(injection: &InjectionConfig) -> Result<Self, Vec<SettingError>> {
        let mut settings = Self {
            sidecar: SidecarKind::Native,
            proxy_image: injection.proxy_image.clone(),
            init_image: injection.init_image.clone(),
            envoy_image: injection.envoy_image.clone(),
            pull_policy: injection.image_pull_policy,
            native_sidecar: injection.native_sidecars,
            await_proxy: true,
            rewrite_readiness_probes: true,
            use_cni: injection.cni,
            users: InjectedUsers::default(),
            gid: None,
            requests: BTreeMap::new(),
            limits: BTreeMap::new(),
            redirection: BTreeMap::new(),
            proxy: BTreeMap::new(),
            native_only: NativeSettings::default(),
            wait_before_exit: 0,
            stop_delay: DEFAULT_STOP_DELAY,
            access_log: None,
            scope: None,
            workload_api: false,
            workload_api_lifetime: None,
            workload_api_external_chain: None,
        };
        let mut problems = Vec::new();
        for (name, value) in &injection.defaults {
            if let Err(text) = settings.set(name, value) {
                problems.push(SettingError {
                    name: format!("injection.defaults.{name}"),
                    location: "the configuration".to_owned(),
                    text,
                });
            }
        }
        if problems.is_empty() {
            Ok(settings)
        } else {
            Err(problems)
        }
    }

    /// Applies annotations. With `linkerd`, Linkerd's also apply, but Maille's take precedence.
    pub(super) fn apply_annotations(
        &mut self,
        annotations: &Value,
        location: &str,
        linkerd: bool,
        problems: &mut Vec<SettingError>,
    ) {
        let entries = annotations.as_object().into_iter().flatten();
        let texts = entries.filter_map(|(name, value)| Some((name, value.as_str()?)));
        let problem = |name: &str, text| SettingError {
            name: name.to_owned(),
            location: location.to_owned(),
            text,
        };
        let linkerd_entries = texts.clone().filter(|_| linkerd);
        for (name, value) in linkerd_entries {
            if let Some(setting) = table::linkerd_equivalent(name)
                && let Err(text) = (setting.read)(self, value.trim())
            {
                problems.push(problem(name, text));
            }
        }
        match annotations[SIDECAR].as_str() {
            None => {}
            Some("native") => self.sidecar = SidecarKind::Native,
            Some("envoy") => self.sidecar = SidecarKind::Envoy,
            Some(NODE_MODE) => {
                let text = "`node` must be a label, not an annotation".to_owned();
                problems.push(problem(SIDECAR, text));
            }
            Some(other) => {
                let text = format!("`{other}` is not valid; use `native` or `envoy`");
                problems.push(problem(SIDECAR, text));
            }
        }
        for (name, value) in texts {
            if let Some(setting_name) = name.strip_prefix(SETTING_PREFIX)
                && let Err(text) = self.set(setting_name, value)
            {
                problems.push(problem(name, text));
            }
        }
    }

    /// Configures the virtual IP ranges, which route only into the mesh. If the mesh has a custom
    /// range, the default one may be in use elsewhere and must not be captured.
    pub(super) fn set_virtual_ranges(&mut self, range: Option<&VipRange>) {
        let (v4, v6) = vip::ranges(range.unwrap_or(&VipRange::default()));
        let ranges = [v4.to_string(), v6.to_string()];
        if range.is_some() {
            self.redirection.insert("virtual-range", ranges.join(","));
        }
        // The sidecar treats an address family without a range as not redirected.
        let ipv6 = self.redirection.get("ipv6");
        if ipv6.is_some_and(|value| value == "off") {
            self.proxy.insert("virtualRanges", json!([ranges[0]]));
        } else if range.is_some() {
            self.proxy.insert("virtualRanges", json!(ranges));
        }
    }

    /// Applies one setting, named without its prefix.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match table::SETTINGS.iter().find(|setting| setting.name == name) {
            Some(setting) => (setting.read)(self, value.trim()),
            None => Err(table::unknown_setting_error(name)),
        }
    }
}

/// Returns the help text that lists all settings.
pub fn settings_help() -> String {
    let mut help =
        "Settings (config.maille.dev/NAME annotations on a pod or its namespace):\n".to_owned();
    for setting in table::SETTINGS {
        let (name, form, default) = (setting.name, setting.form, setting.default);
        let meaning = setting.meaning;
        help.push_str(&format!(
            "  {name}: {form} [default: {default}]\n      {meaning}\n"
        ));
    }
    help.replace('`', "")
}

#[cfg(test)]
mod tests;
