//! The settings that have a mesh-wide mode and overrides: mTLS and egress.

use std::collections::{BTreeMap, BTreeSet};

use super::OmittedProtection;
use controller_model::kinds::external_service::EgressMode;
use controller_model::kinds::{MeshSettingsSpec, MtlsMode};

/// Whether a mode protects.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Open,
    Closed,
}

/// One such section of the settings.
pub(super) struct Modes<'a> {
    path: &'static str,
    /// What a closed mode provides, as a noun phrase.
    protection: &'static str,
    /// The name of the default mode.
    open_mode: &'static str,
    /// `None` if it is omitted.
    mode: Option<Mode>,
    overrides: Vec<Override<'a>>,
}

#[derive(PartialEq)]
struct Override<'a> {
    /// Empty for all namespaces.
    namespace: &'a str,
    labels: &'a BTreeMap<String, String>,
    /// Empty for all ports.
    ports: &'a [u16],
    mode: Mode,
}

impl<'a> Modes<'a> {
    pub(super) fn mtls(spec: &'a MeshSettingsSpec) -> Self {
        let mode = |mode| match mode {
            MtlsMode::Permissive => Mode::Open,
            MtlsMode::Strict => Mode::Closed,
        };
        let overrides = spec.mtls.overrides.iter().map(|entry| Override {
            namespace: &entry.namespace,
            labels: &entry.match_labels,
            ports: &entry.ports,
            mode: mode(entry.mode),
        });
        Self {
            path: "spec.mtls",
            protection: "strict mTLS",
            open_mode: "Permissive",
            mode: spec.mtls.mode.map(mode),
            overrides: overrides.collect(),
        }
    }

    pub(super) fn egress(spec: &'a MeshSettingsSpec) -> Self {
        static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();
        let mode = |mode| match mode {
            EgressMode::Allow | EgressMode::Audit => Mode::Open,
            EgressMode::Deny => Mode::Closed,
        };
        let overrides = spec.egress.overrides.iter().map(|entry| Override {
            namespace: &entry.namespace,
            labels: &NO_LABELS,
            ports: &[],
            mode: mode(entry.mode),
        });
        Self {
            path: "spec.egress",
            protection: "the denial of egress",
            open_mode: "Allow",
            mode: spec.egress.mode.map(mode),
            overrides: overrides.collect(),
        }
    }

    /// Returns the protection that ends because `new` omits the mode, or some overrides.
    pub(super) fn omitted_by(&self, new: &Self) -> Option<OmittedProtection> {
        let (field, scope, subject) = match (self.mode, new.mode) {
            (Some(Mode::Closed), None) => ("mode", "for the mesh".to_owned(), "it"),
            // The writer has chosen to weaken the whole mesh.
            (Some(Mode::Closed), Some(Mode::Open)) => return None,
            _ => {
                let lost = self.overrides.iter().filter(|it| self.is_lost(it, new));
                let namespaces = BTreeSet::from_iter(lost.map(|it| it.namespace));
                if namespaces.is_empty() {
                    return None;
                }
                let scope = format!("in {}", Vec::from_iter(namespaces).join(", "));
                ("overrides", scope, "those overrides")
            }
        };
        Some(OmittedProtection {
            path: format!("{}.{field}", self.path),
            protection: format!("{} {scope}", self.protection),
            alternative: format!("set {subject} to `{}`", self.open_mode),
        })
    }

    /// Returns whether the scope of one of these overrides opens, although `new` does not say so.
    fn is_lost(&self, old: &Override<'a>, new: &Self) -> bool {
        if old.mode == Mode::Open {
            return false;
        }
        let mut falls_open = new.mode != Some(Mode::Closed);
        for wider in new.overrides.iter().filter(|it| it.covers(old)) {
            if wider.mode == Mode::Closed || !self.overrides.contains(wider) {
                return false;
            }
            // `old` was an exception to this override, which stays.
            falls_open = true;
        }
        falls_open
    }
}

impl Override<'_> {
    /// Returns whether this scope is equal to that of `other`, or wider.
    fn covers(&self, other: &Self) -> bool {
        let mut labels = self.labels.iter();
        let has_labels = labels.all(|(key, value)| other.labels.get(key) == Some(value));
        let has_ports = self.ports.is_empty()
            || (!other.ports.is_empty() && other.ports.iter().all(|it| self.ports.contains(it)));
        (self.namespace.is_empty() || self.namespace == other.namespace) && has_labels && has_ports
    }
}
