//! `maille grpc`: prints the xDS bootstrap config of a proxyless gRPC app.

use cli_core::failure::{Failure, Outcome};
use cli_core::printer::print_data;
use cli_core::sidecars::agent::settings::{AgentKind, AgentSettings};
use cli_core::sidecars::grpc::bootstrap;

use crate::args::grpc::{Grpc, GrpcAction, GrpcBootstrap};
use crate::sidecars::account;

pub(super) async fn run(args: &Grpc) -> Outcome {
    match &args.action {
        GrpcAction::Bootstrap(args) => print(args).await,
    }
}

/// Prints JSON regardless of the output format, because gRPC reads nothing else.
async fn print(args: &GrpcBootstrap) -> Outcome {
    let settings = AgentSettings::load(&args.config, AgentKind::Grpc).await?;
    let account = account::resolve(&settings, args.service_account.as_deref()).await?;
    let files = settings.agent.files.as_ref();
    let files = files.ok_or_else(|| {
        Failure::failed("the output of `maille-proxy check-config` has no agent.files")
            .hint("check that maille-proxy has the same version as maille")
    })?;
    let value = bootstrap::bootstrap(&settings, files, &account);
    print_data(&format!("{value:#}\n"))
}
