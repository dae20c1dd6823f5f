//! `maille envoy`: prints an Envoy bootstrap config, or runs Envoy with its agent.

use crate::args::envoy::{Envoy, EnvoyAction, EnvoyBootstrap};
use crate::failure::{FailureContext, Outcome};
use crate::printer::{Printer, print_data};
use crate::sidecars::agent::account;
use crate::sidecars::agent::settings::{AgentKind, AgentSettings};
use crate::sidecars::envoy::{bootstrap, run};

pub(super) async fn run(args: &Envoy, printer: Printer) -> Outcome {
    match &args.action {
        EnvoyAction::Bootstrap(args) => print(args, printer).await,
        EnvoyAction::Run(args) => run::run(args).await,
    }
}

async fn print(args: &EnvoyBootstrap, printer: Printer) -> Outcome {
    let settings = AgentSettings::load(&args.config, AgentKind::Envoy).await?;
    let account = account::resolve(&settings, args.service_account.as_deref()).await?;
    let value = bootstrap::bootstrap(&settings, &account, args.admin_port);
    if printer.is_structured() {
        return printer.result(&value, Default::default);
    }
    let yaml = serde_saphyr::to_string(&value).context("cannot write the bootstrap as YAML")?;
    print_data(&yaml)
}
