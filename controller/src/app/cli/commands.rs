//! The implementations of the subcommands.

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use tracing::info;

use super::arguments::{self, Arguments, Command, RoleName, SnapshotCommand};
use super::{block_on, inject, inspect, print, recover, restore};
use crate::app::controller;
use crate::app::signals::Signals;
use crate::app::{AppError, RaftOptions};
use controller_core::config::Config;
use controller_core::security::peer_ca;
use controller_core::security::peer_ca::{AdminCertificateSpec, AdminGrant, Role};
use controller_core::util::telemetry;
use controller_k8s as k8s;
use maille_process::logging::LogFormat;

pub(in crate::app) fn dispatch(command: Command) -> Result<(), AppError> {
    match command {
        Command::Run(arguments) => run(&arguments.config, RaftOptions::default()),
        Command::Restore(arguments) => {
            restore::restore(&Config::load(&arguments.config)?, &arguments.snapshot)
        }
        Command::Recover(arguments) => {
            let config = Config::load(&arguments.config)?;
            print(&recover::recover(&config, arguments.yes)?)
        }
        Command::Idle => idle(),
        Command::Init(arguments) => init(arguments),
        Command::AdminCertificate(arguments) => admin_certificate(arguments),
        Command::Snapshot {
            command: SnapshotCommand::Inspect { file, output },
        } => print(&inspect::inspect(&file, output)?),
        Command::Inject(arguments) => inject::inject(&arguments),
        Command::Uninject => inject::uninject(),
        Command::CheckConfig(arguments) => print(&Config::load(&arguments.config)?.to_yaml()),
        Command::Man { directory } => {
            clap_mangen::generate_to(Arguments::command(), directory).map_err(AppError::ManPages)
        }
        Command::Version => print(&format!(
            "maille-controller {}\n",
            env!("CARGO_PKG_VERSION")
        )),
    }
}

pub(in crate::app) fn run(config: &Path, options: RaftOptions) -> Result<(), AppError> {
    controller::run(Config::load(config)?, options)
}

fn idle() -> Result<(), AppError> {
    block_on(async {
        Signals::listen()?.recv().await;
        Ok(())
    })
}

fn init(arguments: arguments::Init) -> Result<(), AppError> {
    let Some(directory) = arguments.admin_dir else {
        return init_in_pod(&arguments);
    };
    let admin = admin_request(arguments.admin, directory, AdminGrant::full_access());
    let created = peer_ca::init(
        &arguments.secrets,
        &arguments.trust_domain,
        &admin,
        arguments.keep_kek_of.as_deref(),
    )?;
    eprintln!(
        "created the secrets of cluster {} in {}",
        created.cluster_id,
        arguments.secrets.display()
    );
    eprintln!("their key-encryption key is {}", created.key_id);
    report_admin(&created.admin_id, &admin.directory);
    eprintln!(
        "next: copy the secrets to each controller's host, and run `maille-controller run` there"
    );
    Ok(())
}

/// Runs `init` in Kubernetes. The first controller creates the secrets that all of them share.
fn init_in_pod(arguments: &arguments::Init) -> Result<(), AppError> {
    telemetry::init_logging("info", LogFormat::Text)?;
    let cluster = block_on(async {
        let client = k8s::connect(None).await?;
        let endpoints = &arguments.admin.endpoint;
        let (directory, trust_domain) = (&arguments.secrets, &arguments.trust_domain);
        let secrets = k8s::ensure_secrets(client, directory, trust_domain, endpoints);
        Ok::<_, AppError>(secrets.await?)
    })?;
    info!(cluster, directory = %arguments.secrets.display(), "wrote the secrets");
    Ok(())
}

fn admin_certificate(arguments: arguments::AdminCertificate) -> Result<(), AppError> {
    let grant = AdminGrant {
        role: match arguments.role {
            RoleName::Viewer => Role::Viewer,
            RoleName::Editor => Role::Editor,
            RoleName::Admin => Role::Admin,
        },
        namespaces: arguments.namespace,
    };
    let admin = admin_request(arguments.admin, arguments.admin_dir, grant);
    let id = peer_ca::write_admin_certificate(&arguments.secrets, &admin)?;
    report_admin(&id, &admin.directory);
    Ok(())
}

fn report_admin(id: &str, directory: &Path) {
    eprintln!(
        "created the certificate of {id} in {} (use it with `maille --admin {0}`)",
        directory.display()
    );
}

fn admin_request(
    arguments: arguments::Admin,
    directory: PathBuf,
    grant: AdminGrant,
) -> AdminCertificateSpec {
    AdminCertificateSpec {
        name: arguments.admin_name,
        grant,
        directory,
        endpoints: arguments.endpoint,
    }
}
