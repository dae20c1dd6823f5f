//! `maille migrate`: reports what Maille would make of another product's objects, and prints their
//! translation.

mod files;
mod report;

mod ingress;
pub(super) mod linkerd;

use crate::args::KubernetesArgs;
use crate::args::migrate::{Migrate, MigrateSource};
use crate::failure::Outcome;
use crate::printer::Printer;

pub(super) async fn run(args: &Migrate, target: &KubernetesArgs, printer: Printer) -> Outcome {
    match &args.source {
        MigrateSource::Ingress(args) => ingress::run(args, target, printer).await,
        MigrateSource::Linkerd(args) => linkerd::run(args, target, printer).await,
    }
}
