//! `maille version`: prints the versions of the CLI and the controllers.

use serde::Serialize;

use crate::args::operate::Version;
use crate::cluster::Cluster;
use crate::failure::Outcome;
use crate::printer::{Printer, Rows, eprint};

use super::status;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Versions {
    client: &'static str,
    controllers: Vec<ControllerVersion>,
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
    let mut versions = Versions {
        client: env!("CARGO_PKG_VERSION"),
        controllers: Vec::new(),
    };
    if !args.client {
        // The CLI's version is still useful without a cluster.
        match open().await {
            Ok(cluster) => versions.controllers = controllers(&cluster).await,
            Err(failure) => eprint(&format!("cannot query the controllers: {failure}")),
        }
    }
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
    })
}

async fn controllers(cluster: &Cluster) -> Vec<ControllerVersion> {
    let mut found = Vec::new();
    for result in cluster.call_each(status::fetch_brief).await {
        match result {
            Ok(status) => {
                let name = status.state.unwrap_or_default().controller;
                found.push(ControllerVersion {
                    name,
                    version: status.version,
                    feature_level: status.feature_level,
                });
            }
            Err(status) => eprint(&format!("warning: {}", status.message())),
        }
    }
    found
}
