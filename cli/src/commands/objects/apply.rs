//! `maille apply`: applies the objects in files atomically.

mod wait;
mod staged;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::printer::Printer;
use xds_api::generated::maille::v1 as api;

use crate::args::objects::{Apply, DryRun};
use crate::objects::{manifests, results};

pub(in crate::commands) async fn run(args: &Apply, cluster: &Cluster, printer: Printer) -> Outcome {
    let namespace = &args.manifests.namespace;
    let documents = manifests::read(&args.manifests.files, args.manifests.recursive)?;
    if args.dry_run == DryRun::Client {
        let valid = manifests::validate(documents, namespace, cluster).await?;
        return results::print(printer, valid.index, valid.results, valid.warnings, true);
    }
    if !args.staged.is_empty() {
        return staged::run(args, documents, cluster, printer).await;
    }
    let request = api::ApplyRequest {
        documents,
        dry_run: args.dry_run == DryRun::Server,
        client: cluster.client_id().to_string(),
        sequence: 1,
        namespace: namespace.clone(),
    };
    let call = async |mut client: Client| client.apply(request.clone()).await;
    let response = manifests::send(cluster, "cannot apply", &request.documents, call).await?;
    results::print(
        printer,
        response.index,
        response.results.clone(),
        response.warnings,
        request.dry_run,
    )?;
    let limit = args.wait.wait.filter(|_| !request.dry_run);
    wait::if_requested(cluster, response.index, &response.results, limit).await
}
