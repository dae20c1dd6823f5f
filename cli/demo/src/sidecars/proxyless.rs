//! The demo's proxyless gRPC app, in Python (gRPC C-core). Its bootstrap is derived from its
//! agent's config, and it serves or calls without a sidecar.

use std::path::{Path, PathBuf};

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::sidecars::agent::settings::{self, AgentSettings};
use cli_core::sidecars::grpc::bootstrap::bootstrap;
use cli_core::util::binaries;

use crate::demo::{ServicePort, Workload};
use crate::load::LoadSpec;
use crate::process::{AppProcess, LaunchSpec};
use crate::run_directory::RunDirectory;

use super::{DemoContext, NAMESPACE};

const SOURCE: &str = include_str!("../../../../tests/peers/grpc/peer.py");

/// A Python interpreter with gRPC, and the script to run.
#[derive(Clone, Debug)]
pub(crate) struct GrpcPeer {
    python: PathBuf,
    source: PathBuf,
}

impl GrpcPeer {
    /// Writes the script into the run's directory.
    pub(super) fn install(python: &Path, run: &RunDirectory) -> Outcome<GrpcPeer> {
        Ok(GrpcPeer {
            python: python.to_owned(),
            source: run.write("program.py", SOURCE)?,
        })
    }
}

/// Finds Python: at `explicit`, else where the tests download it. Fails if it is missing.
pub(crate) fn find_python(explicit: Option<&Path>) -> Outcome<PathBuf> {
    let downloaded = || Some(binaries::target_dir()?.join("peers/grpc-venv/bin/python"));
    let path = explicit.map(Path::to_owned).or_else(downloaded);
    match path {
        Some(path) if path.is_file() => std::path::absolute(&path)
            .context(format!("cannot resolve the path {}", path.display())),
        path => {
            let path = path.map(|path| format!(" at {}", path.display()));
            let message = format!("Python with gRPC was not found{}", path.unwrap_or_default());
            Err(Failure::new(Exit::NotFound, message).hint(
                "run `tests/peers/fetch grpc` in a source checkout to download it, or pass --grpc=PATH",
            ))
        }
    }
}

impl DemoContext {
    fn bootstrap_path(&self, workload: &Workload) -> String {
        format!("{}/grpc.json", workload.name)
    }

    /// Writes the xDS bootstrap file of a workload's apps.
    pub(super) async fn write_bootstrap(&self, workload: &Workload, config: &Path) -> Outcome {
        let settings = AgentSettings::load(config, settings::AgentKind::Grpc).await?;
        let files = settings.agent.files.clone();
        let files = files
            .ok_or_else(|| Failure::failed("agent.files is missing from the configuration"))?;
        let text = format!("{:#}\n", bootstrap(&settings, &files, workload.account));
        self.run
            .write(&self.bootstrap_path(workload), &text)
            .map(drop)
    }

    /// Starts the app that serves a workload's port.
    pub(super) async fn serve_grpc(&self, workload: &Workload) -> Outcome<Option<AppProcess>> {
        let Some(port) = workload.ports.first() else {
            return Ok(None);
        };
        let listen = self.layout.application(workload, port.number).to_string();
        let launch = self.peer(workload, workload.name)?;
        let launch = launch.args(["serve", "--listen", &listen, "--name", workload.name]);
        let mut app = self.launcher.spawn_app(&launch)?;
        app.ready().await?;
        Ok(Some(app))
    }

    /// Describes a client app that sends `load` to `target`.
    pub(crate) fn grpc_client(
        &self,
        name: &str,
        workload: &Workload,
        target: ServicePort,
        load: &LoadSpec,
    ) -> Outcome<LaunchSpec> {
        let target = format!("xds:///{}.{NAMESPACE}.mesh:{}", target.service, target.port);
        let launch = self.peer(workload, name)?;
        let launch = launch
            .args(["call", "--target", &target, "--body", &load.body])
            .flag("--connections", load.connections.to_string())
            .args(load.headers.iter().flat_map(|header| ["--header", header]));
        Ok(match load.count {
            Some(count) => launch.flag("--count", count.to_string()),
            None => launch.flag("--rate", load.rate.to_string()),
        })
    }

    fn peer(&self, workload: &Workload, name: &str) -> Outcome<LaunchSpec> {
        let peer = self.proxyless.as_ref();
        let peer = peer.ok_or_else(|| {
            Failure::failed(format!(
                "cannot start {}: no Python interpreter is configured",
                workload.name
            ))
        })?;
        let bootstrap = self.run.path().join(self.bootstrap_path(workload));
        let launch = LaunchSpec::new(name, workload.name, &peer.python);
        Ok(launch.args([&peer.source]).flag("--bootstrap", bootstrap))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn missing_python_error_explains_how_to_get_it() {
        let missing = find_python(Some(Path::new("/no/python"))).unwrap_err();
        let text = missing.to_string();
        assert!(text.contains("at /no/python"), "{text}");
        assert!(text.contains("tests/peers/fetch grpc"), "{text}");
        assert_eq!(missing.exit(), Exit::NotFound);
    }
}
