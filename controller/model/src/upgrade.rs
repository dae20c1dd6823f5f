//! The state of an upgrade. Controllers can be rolled back until the upgrade is *finalized*, which
//! raises the feature level to that of the new version.

mod unserved;

use xds_api::node::{HOLD_LABEL, LEVEL, OLDEST_SERVED_LEVEL};

use super::command::{SetLevel, StageObjects};
use super::kinds::feature_levels;
use super::kinds::fields::metadata::Metadata;
use super::{Command, Kind, State};
pub use unserved::UnservedMesh;

/// The feature level from which the default balancer is `roundRobin`, and clients prefer their zone
/// only for a Service or an import with a `trafficDistribution`.
pub const BALANCING_LEVEL: u32 = 6;

/// The feature level from which retries spare non-idempotent requests, sidecars apply a Service's
/// `BackendTLSPolicy`, and undeclared ports reject request lines without a version.
pub const TRAFFIC_DEFAULTS_LEVEL: u32 = 6;
/// The feature level from which plaintext reaches no application that listens only on loopback, and
/// the node mode closes the connections that bypass a port's policies.
pub const PLAINTEXT_BYPASS_LEVEL: u32 = 6;

/// The feature level from which a host is bound to its name and labels, can be silent or in
/// maintenance, and gets opaque connections only while it is healthy.
pub const HOSTS_LEVEL: u32 = 6;

/// The feature level from which a Gateway can have an egress listener.
pub const EGRESS_GATEWAY_LEVEL: u32 = 6;

/// The feature level from which sidecars fetch Services before their first use.
pub const PRELOAD_LEVEL: u32 = 6;

/// The feature level from which a pod's ports without a name are stored.
pub const UNNAMED_PORTS_LEVEL: u32 = 6;

/// The warning for an object that finalizes the upgrade.
pub const FINALIZATION_WARNING: &str = "needs a higher feature level, so writing it finalizes the upgrade; the controllers then cannot be rolled back";

/// The reason why an upgrade cannot be finalized.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeBlocker {
    #[error("the controllers have not reported their versions yet; try again in a few seconds")]
    UnknownVersions,
    /// The names of the controllers.
    #[error("not all controllers support feature level {LEVEL}; upgrade {} first", .0.join(", "))]
    OlderControllers(Vec<String>),
    #[error("the feature level is held; remove the label {HOLD_LABEL} from MeshSettings first")]
    Held,
}

/// Returns the feature level to which `maille upgrade finalize` raises a mesh at `level`.
pub const fn finalized_level(level: u32) -> u32 {
    if level < OLDEST_SERVED_LEVEL {
        OLDEST_SERVED_LEVEL
    } else {
        LEVEL
    }
}

/// Returns whether the metadata of `MeshSettings` holds the feature level. Finalization cannot be
/// undone, so every value but `false` does.
fn holds_level(metadata: &Metadata) -> bool {
    let label = metadata.labels.get(HOLD_LABEL);
    label.is_some_and(|value| value != "false")
}

impl State {
    /// Returns whether the mesh is at the feature level of this version.
    pub const fn is_finalized(&self) -> bool {
        self.mesh.level >= LEVEL
    }

    /// Returns the names of the controllers that do not support the feature level of this version.
    pub fn older_controllers(&self) -> Vec<String> {
        let older = self.members.values().filter(|it| it.max_level < LEVEL);
        older.map(|member| member.name.clone()).collect()
    }

    /// Returns whether the operator holds the feature level.
    pub fn is_level_held(&self) -> bool {
        let settings = self.mesh.settings();
        settings.is_some_and(|entry| holds_level(&entry.object.metadata))
    }

    /// Returns the path and message of each warning about the hold, for an object that is about to
    /// be written.
    pub fn hold_warnings(&self, kind: Kind, metadata: &Metadata) -> Vec<(String, String)> {
        if kind != Kind::MeshSettings || holds_level(metadata) {
            return Vec::new();
        }
        let labels = metadata.labels.keys().filter(|key| *key != HOLD_LABEL);
        let keys = (labels.map(|key| ("labels", key)))
            .chain(metadata.annotations.keys().map(|key| ("annotations", key)));
        let mut warnings: Vec<_> = keys
            .filter(|(_, key)| key.starts_with("maille.dev/hold") || key.contains("feature-level"))
            .map(|(field, key)| {
                let text = format!("`{key}` has no effect here; use the label {HOLD_LABEL}");
                (format!("metadata.{field}"), text)
            })
            .collect();
        if self.is_level_held() && !self.is_finalized() {
            let text = format!(
                "the feature level is no longer held, so the upgrade will be finalized; to keep the rollback open, set the label {HOLD_LABEL}"
            );
            warnings.push(("metadata".to_owned(), text));
        }
        warnings
    }

    /// Returns the reason why the feature level may not rise, if there is one.
    pub fn upgrade_blocker(&self) -> Option<UpgradeBlocker> {
        let older = self.older_controllers();
        if self.members.is_empty() {
            Some(UpgradeBlocker::UnknownVersions)
        } else if !older.is_empty() {
            Some(UpgradeBlocker::OlderControllers(older))
        } else {
            self.is_level_held().then_some(UpgradeBlocker::Held)
        }
    }

    /// Returns whether there is an upgrade that may be finalized.
    pub fn can_finalize(&self) -> bool {
        !self.is_finalized() && self.upgrade_blocker().is_none()
    }

    /// Returns whether storing an object finalizes the upgrade, because it needs a higher level.
    pub fn is_finalized_by_object(&self, kind: Kind, json: &str) -> bool {
        self.can_finalize()
            && feature_levels::unsupported_field(kind, json, self.mesh.level).is_some()
    }

    /// Returns whether proposing a command finalizes the upgrade.
    pub fn is_finalized_by(&self, command: &Command) -> bool {
        let (Command::WriteObjects(write) | Command::StageObjects(StageObjects { write, .. })) =
            command
        else {
            return false;
        };
        let mut puts = write.puts.iter();
        puts.any(|put| self.is_finalized_by_object(put.key.kind(), &put.json))
    }

    /// Returns the state that finalizing the upgrade would produce.
    pub fn finalized(&self) -> Self {
        let command = Command::SetLevel(SetLevel { level: LEVEL });
        self.dry_run("", command).0
    }
}
