//! `maille upgrade finalize`, and the state of an upgrade that `version` and `check` show.

use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, eprint, format_time};
use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::node::{HOLD_LABEL, LEVEL, OLDEST_SERVED_LEVEL, oldest_served_release};

const CONTEXT: &str = "cannot finalize the upgrade";
const GUIDE: &str = "see \"Older meshes and proxies\" in docs/guides/upgrade.md";
/// The wait for the list of changes, which is only advice and must not block the finalization.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FinalizeOutput {
    previous_level: u32,
    feature_level: u32,
}

pub(in crate::commands) async fn run(cluster: &Cluster, printer: Printer) -> Outcome {
    // A finalized mesh lists no changes.
    let changes = pending_changes(cluster).await.unwrap_or_default();
    let call = async |mut client: Client| {
        client
            .finalize_upgrade(api::FinalizeUpgradeRequest {})
            .await
    };
    let response = cluster.request(CONTEXT, call).await?;
    let api::FinalizeUpgradeResponse {
        previous_level,
        level,
    } = response;
    let feature_level = level.max(previous_level);
    // An older controller responds that its own level needs no finalization.
    if level <= previous_level
        && feature_level < LEVEL
        && any_member_exceeds(cluster, feature_level).await?
    {
        return Err(
            Failure::failed(format!("{CONTEXT}: a controller runs an older version"))
                .hint("upgrade all controllers first; `maille version` lists them"),
        );
    }
    if previous_level < level && previous_level < OLDEST_SERVED_LEVEL {
        eprint(&format!(
            "warning: some objects change their meaning above feature level {previous_level}; {GUIDE}"
        ));
    }
    if previous_level < level && level == LEVEL {
        for change in describe_changes(&changes) {
            eprint(&format!("note: {change}"));
        }
    }
    let output = FinalizeOutput {
        previous_level,
        feature_level,
    };
    printer.text(&output, || {
        if previous_level < level {
            format!(
                "finalized the upgrade: the feature level rose from {previous_level} to {level}\n"
            )
        } else {
            format!("nothing to finalize: the mesh is at feature level {previous_level}\n")
        }
    })
}

async fn pending_changes(cluster: &Cluster) -> Option<api::FinalizationChanges> {
    let call = async |mut client: Client| {
        client
            .enforcement_gaps(api::EnforcementGapsRequest {})
            .await
    };
    let response = tokio::time::timeout(CHANGES_TIMEOUT, cluster.call(call)).await;
    response.ok()?.ok()?.into_inner().finalization
}

/// Returns one line for each change of a finalization, with its objects.
pub(in crate::commands) fn describe_changes(found: &api::FinalizationChanges) -> Vec<String> {
    let mut objects = BTreeMap::<&str, Vec<&str>>::new();
    for change in &found.changes {
        let listed = objects.entry(&change.message).or_default();
        listed.push(&change.object);
    }
    let describe = |(text, names): (&str, Vec<&str>)| format!("{}: {text}", names.join(", "));
    let mut lines: Vec<String> = objects.into_iter().map(describe).collect();
    if found.omitted > 0 {
        lines.push(format!("{} more changes are not shown", found.omitted));
    }
    lines
}

/// Returns whether a controller supports a higher feature level than this one.
async fn any_member_exceeds(cluster: &Cluster, level: u32) -> Outcome<bool> {
    let response = cluster.members().await;
    let response = response.map_err(|status| Failure::from_status(CONTEXT, &status))?;
    Ok(response.members.iter().any(|it| it.max_level > level))
}

/// The phase of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::commands) enum UpgradePhase {
    /// Some controllers are older.
    InProgress,
    /// All controllers are upgraded, and the operator holds the feature level.
    Held,
    /// All controllers are upgraded, and finalizing would change traffic.
    Blocked,
    /// All controllers are upgraded, and the rollback window is open.
    Pending,
    Finalized,
}

/// The state of an upgrade.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::commands) struct UpgradeView {
    pub(in crate::commands) phase: UpgradePhase,
    feature_level: u32,
    target_level: u32,
    older_controllers: Vec<String>,
    held: bool,
    /// The number of findings of the check `finalization`, if it is known.
    pending_changes: Option<u32>,
    /// RFC 3339.
    finalizes_at: Option<String>,
}

impl UpgradeView {
    /// Returns the view of the newest controller, preferring the leader, whose deadline counts.
    /// Returns `None` if all controllers predate finalization.
    pub(in crate::commands) fn new<'a>(
        statuses: impl Iterator<Item = &'a api::StatusResponse>,
    ) -> Option<Self> {
        let upgrades = statuses.filter_map(|status| Some((status, status.upgrade.as_ref()?)));
        let (status, upgrade) = upgrades.max_by_key(|(status, upgrade)| {
            let is_leader = status
                .state
                .as_ref()
                .is_some_and(|it| it.controller == status.leader);
            (upgrade.target_level, status.feature_level, is_leader)
        })?;
        let phase = if status.feature_level >= upgrade.target_level {
            UpgradePhase::Finalized
        } else if !upgrade.older_controllers.is_empty() {
            UpgradePhase::InProgress
        } else if upgrade.held {
            UpgradePhase::Held
        } else if upgrade.pending_changes.is_some_and(|count| count > 0) {
            UpgradePhase::Blocked
        } else {
            UpgradePhase::Pending
        };
        Some(Self {
            phase,
            feature_level: status.feature_level,
            target_level: upgrade.target_level,
            older_controllers: upgrade.older_controllers.clone(),
            held: upgrade.held,
            pending_changes: upgrade.pending_changes,
            finalizes_at: (upgrade.finalizes_at != 0).then(|| format_time(upgrade.finalizes_at)),
        })
    }

    /// Says whether the controllers can be rolled back, and what ends that.
    pub(in crate::commands) fn describe(&self) -> String {
        let (level, target) = (self.feature_level, self.target_level);
        match self.phase {
            _ if level < OLDEST_SERVED_LEVEL => format!(
                "the mesh is at feature level {level}, which controllers after {release} do not serve; run {release} on all controllers, and `maille upgrade finalize`; {GUIDE}",
                release = oldest_served_release()
            ),
            UpgradePhase::InProgress => format!(
                "the upgrade to feature level {target} is in progress and can be rolled back; not upgraded yet: {}",
                self.older_controllers.join(", ")
            ),
            UpgradePhase::Held => format!(
                "feature level {level} is held by the label {HOLD_LABEL} of MeshSettings; the upgrade to level {target} can be rolled back while the label is set"
            ),
            UpgradePhase::Blocked => format!(
                "the upgrade to feature level {target} would change traffic, so it waits, and can \
                 be rolled back, while the check `finalization` has findings ({} at the last \
                 count, in all namespaces); follow their advice in `maille check`, or accept them \
                 with `maille upgrade finalize`",
                self.pending_changes.unwrap_or_default()
            ),
            UpgradePhase::Pending
                if self.pending_changes.is_none() && self.finalizes_at.is_none() =>
            {
                format!(
                    "the upgrade to feature level {target} can be rolled back until you run `maille \
                 upgrade finalize`; it is not finalized by itself until the findings of the check \
                 `finalization` are counted, which needs the proxies of hosts to be connected"
                )
            }
            UpgradePhase::Pending => format!(
                "the upgrade to feature level {target} can be rolled back until you run `maille upgrade finalize`, an object needs that level, or {}",
                self.finalizes_at.as_ref().map_or_else(
                    || "seven days have passed".to_owned(),
                    |time| format!("its seven days end at {time}")
                )
            ),
            UpgradePhase::Finalized => format!(
                "feature level {level} is finalized; controllers of an older level cannot start"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(name: &str, level: u32, upgrade: api::UpgradeStatus) -> api::StatusResponse {
        api::StatusResponse {
            state: Some(api::ReadState {
                controller: name.to_owned(),
                ..Default::default()
            }),
            leader: "c1".to_owned(),
            feature_level: level,
            upgrade: Some(api::UpgradeStatus {
                target_level: 3,
                ..upgrade
            }),
            ..Default::default()
        }
    }

    #[test]
    fn the_deadline_is_the_leaders() {
        let at = |finalizes_at| api::UpgradeStatus {
            finalizes_at,
            ..Default::default()
        };
        let older = api::StatusResponse::default();
        let statuses = [status("c1", 2, at(60)), status("c2", 2, at(120)), older];
        let view = UpgradeView::new(statuses.iter()).expect("two controllers report it");
        assert_eq!(view.phase, UpgradePhase::Pending);
        assert_eq!(view.finalizes_at, Some(format_time(60)));
        assert!(UpgradeView::new(statuses[2..].iter()).is_none());
    }

    #[test]
    fn pending_changes_block_the_upgrade() {
        let view = |pending_changes| {
            let upgrade = api::UpgradeStatus {
                target_level: LEVEL,
                pending_changes,
                ..Default::default()
            };
            let status = api::StatusResponse {
                feature_level: OLDEST_SERVED_LEVEL,
                upgrade: Some(upgrade),
                ..Default::default()
            };
            UpgradeView::new([status].iter()).expect("a controller reports it")
        };
        assert_eq!(view(Some(0)).phase, UpgradePhase::Pending);
        let text = view(Some(2)).describe();
        assert!(
            text.contains("`finalization` has findings (2 at the last count"),
            "{text}"
        );
    }
}
