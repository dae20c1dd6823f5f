//! Command dispatch. Each command has its own module.

mod objects;
mod observe;
mod operate;
mod platform;
mod check;
mod bug_report;
mod completions;
mod envoy;
mod grpc;
mod inject;
mod install;
mod man;
mod migrate;
mod proxies;
mod proxy;
mod version;
mod why;

use cli_charts::Chart;
use cli_core::cluster::{Cluster, is_in_kubernetes};
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::Printer;

use crate::args::install::UpgradeAction;
use crate::args::{Arguments, Command};
use crate::names;
use objects::{apply, delete, describe, diff, explain, get, rollout};
use observe::{authz, edges, routes, stat, tap, top};
use operate::{ca, finalize, maintenance, members, snapshot, status, token};

/// Runs the command.
///
/// # Errors
/// The [`cli_core::failure::Failure`] to show to the user.
pub async fn run(mut arguments: Arguments) -> Outcome {
    platform::check_command(&arguments.command, std::env::consts::OS)?;
    let printer = Printer::new(arguments.global.output).with_headers(!arguments.global.no_headers);
    let kubernetes = &arguments.global.cluster;
    let mut options = arguments.global.reach.clone();
    if !kubernetes.is_explicit() {
        options = options.with_environment();
    }
    let in_kubernetes = match &arguments.command {
        Command::Proxy(args) => args.pod.is_some(),
        _ => is_in_kubernetes(&options, kubernetes),
    };
    if let Some(namespace) = arguments.command.namespace()
        && namespace.is_empty()
    {
        *namespace = if in_kubernetes {
            Kubernetes::namespace(kubernetes).await?
        } else {
            "default".to_owned()
        };
    }
    let mut opened = None;
    if names::shows_traffic(&arguments.command) {
        let cluster = opened.insert(Cluster::open(&options, kubernetes).await?);
        names::resolve_arguments(&mut arguments.command, cluster).await?;
    }
    let open = async || match &opened {
        Some(cluster) => Ok(cluster.clone()),
        None => Cluster::open(&options, kubernetes).await,
    };
    match &arguments.command {
        Command::Dev(args) => cli_demo::run(args, printer).await,
        Command::DevJanitor(args) => cli_demo::janitor::wait_and_clean(args).await,

        Command::DevApp(args) => cli_demo::app::run(&args.app).await,

        Command::Install(args) => install::install(args, kubernetes, printer),
        Command::InstallCni(args) => {
            install::install_daemon_set(
                &Chart::cni(),
                &args.namespace,
                &args.given,
                kubernetes,
                printer,
            )
            .await
        }
        Command::InstallNode(args) => {
            install::install_daemon_set(
                &Chart::node(),
                &args.namespace,
                &args.given,
                kubernetes,
                printer,
            )
            .await
        }
        Command::Upgrade(args) => match args.action {
            Some(UpgradeAction::Finalize) => finalize::run(&open().await?, printer).await,
            None => install::upgrade(args, kubernetes, printer).await,
        },
        Command::Uninstall(args) => install::uninstall(args, kubernetes, printer).await,

        Command::Inject(args) => inject::inject(args, kubernetes).await,
        Command::Uninject(args) => inject::uninject(args).await,
        Command::Migrate(args) => migrate::run(args, kubernetes, printer).await,

        Command::Check(args) if args.list => check::list(printer),
        Command::Check(args) if args.pre => check::preflight(args, kubernetes, printer).await,
        Command::Check(args) => {
            let cluster_args = in_kubernetes.then_some(kubernetes);
            check::run(args, cluster_args, open, printer).await
        }
        Command::BugReport(args) => bug_report::run(args, &options, kubernetes, printer).await,
        Command::Status(args) => status::run(args, &open().await?, printer).await,
        Command::Members(args) => members::run(args, &open().await?, printer).await,
        Command::Apply(args) => apply::run(args, &open().await?, printer).await,
        Command::Diff(args) => diff::run(args, &open().await?, printer).await,
        Command::Why(args) => why::run(args, &open().await?, printer).await,
        Command::Rollout(args) => {
            rollout::run(args, options.timeout, &open().await?, printer).await
        }
        Command::Get(args) => get::run(args, &open().await?, printer).await,
        Command::Describe(args) => describe::run(args, &open().await?, printer).await,
        Command::Explain(args) => explain::run(args, &open().await?, printer).await,
        Command::Delete(args) => delete::run(args, &open().await?, printer).await,
        Command::Token(args) => token::run(args, &open().await?, printer).await,
        Command::Maintenance(args) => maintenance::run(args, &open().await?, printer).await,
        Command::Peering(args) => operate::peering::run(args, &open().await?, printer).await,
        Command::Ca(args) => ca::run(args, open, printer).await,
        Command::Proxies(args) => proxies::run(args, &open().await?, printer).await,
        Command::Proxy(args) => proxy::run(args, kubernetes, printer).await,
        Command::Routes(args) => routes::run(args, &open().await?, printer).await,
        Command::Envoy(args) => envoy::run(args, printer).await,
        Command::Grpc(args) => grpc::run(args).await,
        Command::Stat(args) => stat::run(args, &open().await?, printer).await,
        Command::Edges(args) => edges::run(args, &open().await?, printer).await,
        Command::Authz(args) => authz::run(args, &open().await?, printer).await,
        Command::Tap(args) => tap::run(args, &open().await?, printer).await,
        Command::Top(args) => top::run(args, &open().await?, printer).await,
        Command::Dashboard(args) => cli_dashboard::run(args.port, &options, kubernetes).await,
        Command::Snapshot(args) => snapshot::run(args, open, printer).await,
        Command::Completions(args) => completions::run(args),
        Command::Man { directory } => man::run(directory),
        Command::Version(args) => version::run(args, open, printer).await,
    }
}
