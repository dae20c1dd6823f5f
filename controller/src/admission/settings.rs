//! What can be said of a pod's sidecar by annotations: on the pod, on its namespace, or in the controllers' configuration for all.

mod native;
mod table;
mod values;

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value, json};

use super::annotations::{SETTING_PREFIX, SIDECAR};
use crate::config::{InjectionConfig, PullPolicy};
use crate::model::kinds::mesh_settings::VipRange;
use crate::model::vip;
use native::NativeSettings;
pub(super) use native::PRESERVE_SOURCE;
pub(super) use values::amount;

/// The user that the sidecar runs as: `maille-init` knows its traffic by it.
const DEFAULT_UID: u32 = 2740;
/// The controllers tell callers within milliseconds that a pod goes. One whose controller has fallen silent notices after five seconds, and asks another.
const DEFAULT_STOP_DELAY: u32 = 6;

/// What takes a pod's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SidecarKind {
    /// Maille's own.
    Native,
    /// An Envoy with an agent.
    Envoy,
}

impl SidecarKind {
    /// As annotations have it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Envoy => "envoy",
        }
    }
}

/// Everything that can be set, with what holds where nothing is.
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
    /// Whether the pod's node redirects, and no init container does.
    pub(super) use_cni: bool,
    pub(super) uid: u32,
    pub(super) gid: Option<u32>,
    /// `cpu` and its like, and how much.
    pub(super) requests: BTreeMap<&'static str, String>,
    pub(super) limits: BTreeMap<&'static str, String>,
    /// Arguments of `maille-init` by their flags.
    pub(super) redirection: BTreeMap<&'static str, String>,
    /// Fields of the proxy's configuration.
    pub(super) proxy: BTreeMap<&'static str, Value>,
    /// Fields of the proxy's configuration that have no equivalent for Envoy.
    pub(super) native_only: NativeSettings,
    /// A classic sidecar stays so long after it was told to end.
    pub(super) wait_before_exit: u32,
    /// Seconds between the end of a pod and that of its application.
    pub(super) stop_delay: u32,
    /// What is written of whatever comes in, where that is said.
    pub(super) access_log: Option<String>,
}

/// Something that is wrong with what a person wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingError {
    /// What, as it is written: `config.maille.dev/proxy-uid`.
    pub name: String,
    /// Where: `the pod`, `namespace shop` …
    pub location: String,
    /// What is wrong with it and what to do.
    pub text: String,
}

impl fmt::Display for SettingError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of {}: {}", self.name, self.location, self.text)
    }
}

impl SidecarSettings {
    /// What holds in all namespaces, or everything that is wrong with it.
    pub(super) fn from_config(injection: &InjectionConfig) -> Result<Self, Vec<SettingError>> {
        let mut settings = Self {
            sidecar: SidecarKind::Native,
            proxy_image: injection.proxy_image.clone(),
            init_image: injection.init_image.clone(),
            envoy_image: injection.envoy_image.clone(),
            pull_policy: injection.image_pull_policy,
            native_sidecar: injection.native_sidecars,
            await_proxy: true,
            use_cni: injection.cni,
            uid: DEFAULT_UID,
            gid: None,
            requests: BTreeMap::new(),
            limits: BTreeMap::new(),
            redirection: BTreeMap::new(),
            proxy: BTreeMap::new(),
            native_only: NativeSettings::default(),
            wait_before_exit: 0,
            stop_delay: DEFAULT_STOP_DELAY,
            access_log: None,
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
        match problems.is_empty() {
            true => Ok(settings),
            false => Err(problems),
        }
    }

    /// Takes what these annotations say. `linkerd`: Linkerd's are understood too, and ours win.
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

    /// Virtual addresses lead nowhere but into the mesh. Where it has a range of its own, those of the default one may be somebody's, and must stay theirs.
    pub(super) fn set_virtual_ranges(&mut self, range: Option<&VipRange>) {
        let (v4, v6) = vip::ranges(range.unwrap_or(&VipRange::default()));
        let ranges = [v4.to_string(), v6.to_string()];
        if range.is_some() {
            self.redirection.insert("virtual-range", ranges.join(","));
        }
        // A sidecar takes a family without a range for one that is not redirected to it.
        let is_v4_only = self
            .redirection
            .get("ipv6")
            .is_some_and(|value| value == "off");
        if is_v4_only {
            self.proxy.insert("virtualRanges", json!([ranges[0]]));
        } else if range.is_some() {
            self.proxy.insert("virtualRanges", json!(ranges));
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match table::SETTINGS.iter().find(|setting| setting.name == name) {
            Some(setting) => (setting.read)(self, value.trim()),
            None => Err(table::unknown_setting_error(name)),
        }
    }
}

/// What of Linkerd's settings has no counterpart, with the reason; for those who ask for them to be understood.
pub(super) fn linkerd_warnings(annotations: &Value) -> Vec<String> {
    let names = annotations.as_object().into_iter().flat_map(Map::keys);
    let unmapped = names.filter(|name| table::linkerd_equivalent(name).is_none());
    let warnings = unmapped.filter_map(|name| {
        let reason = table::unsupported_reason(name)?;
        Some(format!("{name} has no effect in Maille: {reason}"))
    });
    warnings.collect()
}

/// All settings for a person at a terminal.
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
