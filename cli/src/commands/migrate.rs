//! `maille migrate`: reports what Maille would make of another product's objects, and prints their
//! translation.

mod files;
mod report;

mod ingress;
pub(super) mod linkerd;

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::Outcome;
use cli_core::printer::Printer;

use crate::args::migrate::{Migrate, MigrateSource};

pub(super) async fn run(args: &Migrate, target: &KubernetesArgs, printer: Printer) -> Outcome {
    match &args.source {
        MigrateSource::Ingress(args) => ingress::run(args, target, printer).await,
        MigrateSource::Linkerd(args) => linkerd::run(args, target, printer).await,
    }
}
