//! The arguments of `maille grpc`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `maille grpc`
#[derive(Args, Debug)]
pub struct Grpc {
    #[command(subcommand)]
    pub action: GrpcAction,
}

/// The subcommands of `maille grpc`.
#[derive(Debug, Subcommand)]
pub enum GrpcAction {
    /// Print the xDS bootstrap configuration (JSON) of a proxyless gRPC app.
    ///
    /// The app uses it to join the mesh through a running `maille-proxy agent`. Save it to a file
    /// and set `GRPC_XDS_BOOTSTRAP` to the file's path.
    Bootstrap(GrpcBootstrap),
}

/// The inputs of the bootstrap config.
#[derive(Args, Clone, Debug)]
pub struct GrpcBootstrap {
    /// The agent configuration file (YAML). Its `agent.kind` must be `grpc`.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The service account of the workload's identity [default: from the running agent's
    /// certificate, or from the join token]
    #[arg(long, value_name = "NAME")]
    pub service_account: Option<String>,
}
