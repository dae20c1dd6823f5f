//! `maille version`: prints the versions of the CLI and the controllers, and the state of an
//! upgrade.

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint};
use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use crate::args::operate::Version;

use super::operate::finalize::UpgradeView;
use super::operate::status;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Versions {
    client: &'static str,
    controllers: Vec<ControllerVersion>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upgrade: Option<UpgradeView>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ControllerVersion {
    name: String,
    version: String,
    feature_level: u32,
}

pub(super) async fn run(
    args: &Version,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    let mut statuses = Vec::new();
    if !args.client {
        // The CLI's version is still useful without a cluster.
        match open().await {
            Ok(cluster) => statuses = fetch_statuses(&cluster).await,
            Err(failure) => eprint(&format!("cannot query the controllers: {failure}")),
        }
    }
    let versions = Versions {
        client: env!("CARGO_PKG_VERSION"),
        upgrade: UpgradeView::new(statuses.iter()),
        controllers: statuses.into_iter().map(to_view).collect(),
    };
    printer.result(&versions, || {
        let mut rows = Rows::new(["component", "version", "feature level"]);
        rows.push(["maille", versions.client, "-"]);
        for controller in &versions.controllers {
            rows.push([
                controller.name.clone(),
                controller.version.clone(),
                controller.feature_level.to_string(),
            ]);
        }
        rows
    })?;
    if let Some(upgrade) = versions.upgrade.filter(|_| !printer.is_structured()) {
        eprint(&upgrade.describe());
    }
    Ok(())
}

async fn fetch_statuses(cluster: &Cluster) -> Vec<api::StatusResponse> {
    let mut found = Vec::new();
    for result in cluster.call_each(status::fetch_brief).await {
        match result {
            Ok(status) => found.push(status),
            Err(status) => eprint(&format!("warning: {}", status.message())),
        }
    }
    found
}

fn to_view(status: api::StatusResponse) -> ControllerVersion {
    ControllerVersion {
        name: status.state.unwrap_or_default().controller,
        version: status.version,
        feature_level: status.feature_level,
    }
}
