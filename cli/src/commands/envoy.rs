//! `maille envoy`: prints an Envoy bootstrap config, or runs Envoy with its agent.

use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{Printer, print_data};
use cli_core::sidecars::agent::settings::{AgentKind, AgentSettings};
use cli_core::sidecars::envoy::bootstrap;
use cli_core::util::yaml::to_yaml_text;

use crate::args::envoy::{Envoy, EnvoyAction, EnvoyBootstrap};
use crate::sidecars::account;
use crate::sidecars::envoy;

pub(super) async fn run(args: &Envoy, printer: Printer) -> Outcome {
    match &args.action {
        EnvoyAction::Bootstrap(args) => print(args, printer).await,
        EnvoyAction::Run(args) => envoy::run(args).await,
    }
}

async fn print(args: &EnvoyBootstrap, printer: Printer) -> Outcome {
    let settings = AgentSettings::load(&args.config, AgentKind::Envoy).await?;
    let account = account::resolve(&settings, args.service_account.as_deref()).await?;
    let value = bootstrap::bootstrap(&settings, &account, args.admin_port);
    if printer.is_structured() {
        return printer.result(&value, Default::default);
    }
    let yaml = to_yaml_text(&value).context("cannot write the bootstrap as YAML")?;
    print_data(&yaml)
}
