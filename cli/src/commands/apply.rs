//! `maille apply`: applies the objects in files atomically.

mod staged;

use xds_api::generated::maille::v1 as api;

use crate::args::objects::{Apply, DryRun};
use crate::cluster::Cluster;
use crate::convergence;
use crate::failure::{Failure, Outcome};
use crate::objects::{manifests, results};
use crate::printer::Printer;

pub(super) async fn run(args: &Apply, cluster: &Cluster, printer: Printer) -> Outcome {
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
    let response = cluster
        .call(async |mut client| {
            manifests::require_support(&mut client, !namespace.is_empty()).await?;
            Ok(client.apply(request.clone()).await?.into_inner())
        })
        .await;
    let response = response
        .map_err(|status| Failure::from_status("cannot apply", &status, &request.documents))?;
    results::print(
        printer,
        response.index,
        response.results,
        response.warnings,
        request.dry_run,
    )?;
    match args.wait.wait {
        Some(timeout) if !request.dry_run => {
            convergence::until_converged(cluster, response.index, timeout).await
        }
        _ => Ok(()),
    }
}
