//! `maille apply`: writes objects from files, all or none.

use xds_api::generated::maille::v1 as api;

use crate::args::objects::{Apply, DryRun};
use crate::cluster::Cluster;
use crate::failure::{Failure, Outcome};
use crate::printer::Printer;

use super::{manifests, outcome, staged, wait};

pub(super) async fn run(args: &Apply, cluster: &Cluster, printer: Printer) -> Outcome {
    let namespace = &args.manifests.namespace;
    let documents = manifests::read(&args.manifests.files, args.manifests.recursive)?;
    if args.dry_run == DryRun::Client {
        let valid = manifests::validate(documents, namespace, cluster).await?;
        return outcome::print(printer, valid.index, valid.results, valid.warnings, true);
    }
    if !args.staged.is_empty() {
        return staged::run(args, documents, cluster, printer).await;
    }
    let request = api::ApplyRequest {
        documents,
        dry_run: args.dry_run == DryRun::Server,
        client: cluster.writer().to_string(),
        sequence: 1,
        namespace: namespace.clone(),
    };
    let answer = cluster
        .call(async |mut client| {
            manifests::require_support(&mut client, !namespace.is_empty()).await?;
            Ok(client.apply(request.clone()).await?.into_inner())
        })
        .await;
    let answer = answer
        .map_err(|status| Failure::from_status("cannot apply", &status, &request.documents))?;
    outcome::print(
        printer,
        answer.index,
        answer.results,
        answer.warnings,
        request.dry_run,
    )?;
    match args.wait.wait {
        Some(limit) if !request.dry_run => wait::until_live(cluster, answer.index, limit).await,
        _ => Ok(()),
    }
}
