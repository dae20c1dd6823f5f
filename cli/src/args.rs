//! The command-line definition. Each flag's help text is also its reference documentation.

pub mod bug_report;
pub mod envoy;
pub mod grpc;
pub mod foreign_commands;
pub mod groups;
pub mod hosts;
pub mod inject;
pub mod install;
pub mod line;
pub mod migrate;
pub mod objects;
pub mod operate;
pub mod peering;
pub mod selection;
pub mod selector;
pub mod traffic;
pub mod why;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use cli_core::args::connection::{ControllerArgs, KubernetesArgs};
use cli_core::args::resource::Resource;
use cli_core::failure::EXIT_CODES;
use cli_core::printer::{Format, FormatParser};

/// The display order of the global flags, which follow a command's own in the help.
const GLOBAL_FLAGS_ORDER: usize = 100;

/// A service mesh: mutual TLS, load balancing, policy and metrics, without changes to your
/// applications.
#[derive(Debug, Parser)]
#[command(name = "maille", version, max_term_width = groups::MAX_WIDTH, after_help = EXIT_CODES, propagate_version = true)]
pub struct Arguments {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

/// The flags that every command accepts.
#[derive(Args, Clone, Debug)]
pub struct GlobalArgs {
    /// Output format. Results go to standard output; messages go to standard error.
    #[arg(
        short,
        long,
        value_parser = FormatParser,
        default_value = "table",
        global = true,
        value_name = "FORMAT",
        display_order = GLOBAL_FLAGS_ORDER
    )]
    pub output: Format,
    /// Print tables without the line of column titles.
    #[arg(long, global = true, display_order = GLOBAL_FLAGS_ORDER)]
    pub no_headers: bool,
    /// The namespace, for commands that work in one.
    #[arg(short, long, global = true, value_name = "NAME", display_order = GLOBAL_FLAGS_ORDER)]
    pub namespace: Option<String>,
    #[command(flatten)]
    pub reach: ControllerArgs,
    #[command(flatten)]
    pub cluster: KubernetesArgs,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a demo mesh on this machine (Linux only).
    ///
    /// Starts three controllers and four demo services, each in its own network namespace.
    Dev(cli_demo::args::Dev),
    /// Print the manifests that install Maille on Kubernetes.
    ///
    /// Does not contact the cluster. Example: `maille install | kubectl apply -f -`
    Install(install::Install),
    /// Print the manifests of the CNI plugin, which lets pods run without NET_ADMIN.
    ///
    /// Run `maille install-cni | kubectl apply -f -` before
    /// `maille install --set cni.enabled=true`.
    InstallCni(install::InstallCni),
    /// Print the manifests of the node daemon, which meshes pods without sidecars.
    ///
    /// Run `maille install-node | kubectl apply -f -` after
    /// `maille install --set node.enabled=true`.
    InstallNode(install::InstallNode),
    /// Print upgrade manifests, merging new values over the installed ones.
    ///
    /// Example: `maille upgrade | kubectl apply -f -`
    Upgrade(install::Upgrade),
    /// Print the resources to delete to uninstall Maille from Kubernetes.
    ///
    /// Fails while pods still have sidecars, and lists those pods. Example:
    /// `maille uninstall | kubectl delete -f -`
    Uninstall(install::Uninstall),
    /// Annotate workloads and namespaces in manifests for sidecar injection.
    ///
    /// The rest of each file is unchanged. Example: `maille inject web.yaml | kubectl apply -f -`
    Inject(inject::Inject),
    /// Remove injection annotations, and sidecars added by `maille inject --manual`, from
    /// manifests.
    Uninject(inject::Uninject),
    /// Check whether the objects of another product work with Maille, and translate them.
    Migrate(migrate::Migrate),
    /// Check the health of the mesh: controllers, leader, certificates and proxies.
    Check(operate::Check),
    /// Write an archive with versions, checks, objects, logs and proxy state, without secrets.
    ///
    /// Needs no quorum and no controller. Lists the items that it could not collect, and succeeds
    /// if it wrote the archive. On hosts, logs and proxy state are those of this host.
    BugReport(bug_report::BugReport),
    /// Show the status of every controller: leader, indices, objects, xDS streams and disk usage.
    Status(operate::Status),
    /// List or remove controllers, or transfer leadership.
    Members(operate::Members),
    /// Create or update objects from files, atomically.
    Apply(objects::Apply),
    /// Preview what an apply would do to the recent traffic, and what it would send to each proxy.
    ///
    /// Lists the flows that would become denied, allowed or unroutable, and those that cannot be
    /// decided. Also works for objects that kubectl manages.
    Diff(objects::Diff),
    /// Explain what would happen to a request, without sending it.
    ///
    /// Shows the route, the backends, mTLS, each policy with the rule that decides, timeouts,
    /// retries and the result. Example:
    /// `maille why --from deploy/web -X POST http://api.shop/orders`
    Why(why::Why),
    /// Show, wait for, finish or abort the staged rollout that is in progress.
    Rollout(objects::Rollout),
    /// List objects.
    ///
    /// `-o wide` also shows whether all proxies have acknowledged each object's last change, and
    /// warns where a connected client behaves differently from what the object specifies.
    Get(objects::Get),
    /// Show objects in detail, with their status and whether all proxies have acknowledged them.
    ///
    /// A name that matches no object selects the objects whose names start with it.
    Describe(objects::Describe),
    /// Show the documentation of a kind or of one of its fields.
    ///
    /// Example: `maille explain trafficpolicy.spec.retries`
    Explain(objects::Explain),
    /// Delete objects, atomically.
    Delete(objects::Delete),
    /// Manage the join tokens for workloads and controllers.
    Token(operate::Token),
    /// Take a host out of its Services, or put it back.
    Maintenance(hosts::Maintenance),
    /// Inspect, revoke and verify certificates, and rotate the root CA.
    Ca(operate::Ca),
    /// Connect this mesh to others, so that Services can be called and fail over across clusters.
    Peering(peering::Peering),
    /// List proxies with their identity, config version and last rejected update.
    Proxies(operate::Proxies),
    /// Query one sidecar, locally or in a pod: status, configuration, metrics or log level.
    Proxy(operate::Proxy),
    /// Run Envoy in the mesh, or print its bootstrap configuration (Linux only).
    Envoy(envoy::Envoy),
    /// Print the bootstrap configuration of a proxyless gRPC app (Linux only).
    Grpc(grpc::Grpc),
    /// Show success rate, request rate, latency percentiles and denials for each resource of a
    /// kind.
    ///
    /// Proxies report to the controllers every few seconds, and the controllers keep 24 hours in
    /// memory. A value that was not reported is shown as `-`, never as 0. Example:
    /// `maille stat deploy -n shop --from ns/gateway`
    Stat(traffic::Stat),
    /// Show which workloads call each other, with their identities and whether they use mTLS.
    ///
    /// The last line says whether strict mTLS would reject any of the traffic.
    Edges(traffic::Edges),
    /// List route rules with their traffic, before and after retries.
    ///
    /// Requests that no rule covers are grouped by gRPC method or path template. SUCCESS and RPS
    /// are what clients see after retries; the ACTUAL columns count each attempt.
    Routes(objects::Routes),
    /// Show allowed, denied and audited traffic by policy and client, or suggest policies.
    Authz(traffic::Authz),
    /// Print requests and connections as they complete.
    ///
    /// Filters apply to the result, in the proxies. Header and query values are hidden unless
    /// MeshSettings allows them; `-o wide` lists the headers. Example:
    /// `maille tap deploy/api --status 5xx`
    Tap(traffic::Tap),
    /// Show a live table of requests by client, server and path.
    ///
    /// The proxies count every request. If the output is not a terminal, prints the table at the
    /// end, after --duration or Ctrl-C.
    Top(traffic::TapSelection),
    /// Serve a web dashboard on loopback, with your own permissions, and print its URL.
    Dashboard(traffic::Dashboard),
    /// Back up and restore the mesh with snapshots.
    Snapshot(operate::Snapshot),
    /// Print a shell completion script.
    ///
    /// Example: `source <(maille completions bash)`
    #[command(alias = "completion")]
    Completions(operate::Completions),
    /// Show the versions of the CLI and the controllers.
    Version(operate::Version),
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Man {
        /// The directory, which must exist.
        directory: PathBuf,
    },
    #[command(hide = true)]
    DevApp(cli_demo::args::DevApp),
    #[command(hide = true)]
    DevJanitor(cli_demo::args::DevJanitor),
}

impl Command {
    /// Returns whether the command inspects pods, and so always targets a Kubernetes cluster.
    pub fn needs_kubernetes(&self) -> bool {
        matches!(self, Command::Check(args) if args.proxy)
    }

    /// Returns the command's namespace, if an empty one stands for the user's default namespace.
    /// That default does not apply to files, whose objects may be in any namespace.
    pub fn namespace(&mut self) -> Option<&mut String> {
        match self {
            Command::Delete(args) if args.selection.files.is_empty() => Some(&mut args.namespace),
            Command::Describe(objects::Describe { selection, scope })
            | Command::Get(objects::Get {
                selection, scope, ..
            }) if selection.files.is_empty() => Some(&mut scope.namespace),
            Command::Proxy(args) => {
                if let Some(pod) = &mut args.pod {
                    move_namespace(pod, &mut args.namespace);
                }
                Some(&mut args.namespace)
            }
            Command::Why(args) => {
                args.default_namespace.clone_from(&args.namespace);
                Some(&mut args.default_namespace)
            }
            Command::Routes(args) => Some(&mut args.scope.namespace),
            Command::Stat(args) => Some(&mut args.scope.namespace),
            Command::Edges(args) => Some(&mut args.scope.namespace),
            Command::Authz(args) => Some(match &mut args.action {
                Some(traffic::AuthzAction::Suggest(suggest)) => &mut suggest.scope.namespace,
                None => &mut args.scope.namespace,
            }),
            Command::Tap(traffic::Tap { selection, .. }) | Command::Top(selection) => {
                Some(&mut selection.scope.namespace)
            }
            Command::Token(operate::Token {
                action: operate::TokenAction::Create(args),
            }) => Some(&mut args.namespace),
            Command::Maintenance(hosts::Maintenance {
                action:
                    hosts::MaintenanceAction::Start { host, .. }
                    | hosts::MaintenanceAction::End { host },
            }) => {
                move_namespace(&mut host.name, &mut host.namespace);
                Some(&mut host.namespace)
            }
            _ => None,
        }
    }
}

/// Moves the namespace of `NAMESPACE/[KIND/]NAME` to the command's.
fn move_namespace(name: &mut String, namespace: &mut String) {
    if let Some((first, rest)) = name.split_once('/')
        && Resource::parse_named(name).is_ok_and(|it| it.namespace.as_deref() == Some(first))
    {
        (*namespace, *name) = (first.to_owned(), rest.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn a_pod_or_a_host_may_have_its_namespace() {
        for (typed, expected) in [
            ("web-1", ["web-1", "here"]),
            ("deploy/web", ["deploy/web", "here"]),
            ("shop/web-1", ["web-1", "shop"]),
            ("shop/deploy/web", ["deploy/web", "shop"]),
        ] {
            let [mut name, mut namespace] = [typed, "here"].map(str::to_owned);
            move_namespace(&mut name, &mut namespace);
            assert_eq!([name, namespace], expected);
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn checking_proxies_requires_kubernetes() {
        for (line, expected) in [("maille check --proxy", true), ("maille check", false)] {
            let parsed = Arguments::try_parse_from(line.split(' '));
            let needs_kubernetes = parsed.is_ok_and(|parsed| parsed.command.needs_kubernetes());
            assert_eq!(needs_kubernetes, expected, "{line}");
        }
    }

    #[test]
    fn durations_that_would_overflow_a_clock_are_rejected() {
        for (line, is_valid) in [
            ("maille status --timeout 4294967295", true),
            ("maille status --timeout 18446744073709551615", false),
            ("maille check --wait 2562047h", true),
            ("maille check --wait 18446744073709551615s", false),
            ("maille dev --seconds 4294967295", true),
            ("maille dev --seconds 18446744073709551615", false),
            ("maille dev --outage 18446744073709551615", false),
        ] {
            let parsed = Arguments::try_parse_from(line.split(' '));
            assert_eq!(parsed.is_ok(), is_valid, "{line}");
        }
    }

    #[test]
    fn every_flag_and_command_has_help() {
        fn walk(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(
                command.is_hide_set() || command.get_about().is_some(),
                "{path} has no help"
            );
            for argument in command.get_arguments() {
                let has_help = argument.get_help().is_some() || command.is_hide_set();
                assert!(has_help, "{path}: --{} has no help", argument.get_id());
            }
            for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
                walk(sub, &path);
            }
        }
        walk(&Arguments::command(), "");
    }
}
