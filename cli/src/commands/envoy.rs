//! `maille envoy`: prints an Envoy bootstrap config, or runs Envoy with its agent.

use crate::agent::account;
use crate::agent::settings::{AgentKind, AgentSettings};
use crate::args::envoy::{Envoy, EnvoyAction, EnvoyBootstrap};
use crate::envoy::{bootstrap, run};
use crate::failure::{Failure, Outcome};
use crate::printer::{Printer, print_data};

pub(super) async fn run(args: &Envoy, printer: Printer) -> Outcome {
    match &args.action {
        EnvoyAction::Bootstrap(args) => print(args, printer).await,
        EnvoyAction::Run(args) => run::run(args).await,
    }
}

async fn print(args: &EnvoyBootstrap, printer: Printer) -> Outcome {
    let settings = AgentSettings::load(&args.config, AgentKind::Envoy).await?;
    let account = match &args.service_account {
        Some(account) => account.clone(),
        None => account::resolve(&settings).await?,
    };
    let value = bootstrap::bootstrap(&settings, &account, args.admin_port);
    if printer.is_structured() {
        return printer.result(&value, Default::default);
    }
    let yaml = serde_saphyr::to_string(&value)
        .map_err(|error| Failure::failed("cannot write the bootstrap as YAML").caused_by(error))?;
    print_data(&yaml)
}
