//! The demo's proxyless gRPC app, in Python (gRPC C-core). Its bootstrap is derived from its
//! agent's config, and it serves or calls without a sidecar.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::agent::settings::{self, AgentSettings};
use crate::dev::demo::{ServicePort, Workload};
use crate::dev::mesh::LoadSpec;
use crate::dev::process::{AppProcess, LaunchSpec};
use crate::dev::run_directory::RunDirectory;
use crate::failure::{Exit, Failure, Outcome};
use crate::grpc::bootstrap::bootstrap;

use super::{DemoContext, NAMESPACE, envoy};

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
    let downloaded = || Some(envoy::downloaded()?.with_file_name("grpc-venv/bin/python"));
    let path = explicit.map(Path::to_owned).or_else(downloaded);
    match path {
        Some(path) if path.is_file() => std::path::absolute(&path).map_err(|error| {
            Failure::failed(format!("cannot resolve the path {}", path.display())).caused_by(error)
        }),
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
        let role_args = ["serve", "--listen", &listen, "--name", workload.name];
        let role_args = role_args.map(OsString::from).to_vec();
        let mut app = self.spawn_peer(workload, workload.name, role_args)?;
        app.ready().await?;
        Ok(Some(app))
    }

    /// Starts a client app with `load`, whose target is replaced by `target`.
    pub(crate) fn call_grpc(
        &self,
        workload: &Workload,
        target: ServicePort,
        (name, load): (&str, &LoadSpec),
    ) -> Outcome<AppProcess> {
        let target = format!("xds:///{}.{NAMESPACE}.mesh:{}", target.service, target.port);
        let mut role_args = vec!["call".to_owned(), "--target".into(), target];
        let mut flag = |name: &str, value: String| role_args.extend([format!("--{name}"), value]);
        match load.count {
            Some(count) => flag("count", count.to_string()),
            None => flag("rate", load.rate.to_string()),
        }
        flag("connections", load.connections.to_string());
        flag("body", load.body.clone());
        load.headers
            .iter()
            .for_each(|header| flag("header", header.clone()));
        let role_args = role_args.into_iter().map(OsString::from).collect();
        self.spawn_peer(workload, name, role_args)
    }

    fn spawn_peer(
        &self,
        workload: &Workload,
        name: &str,
        role_args: Vec<OsString>,
    ) -> Outcome<AppProcess> {
        let peer = self.proxyless.as_ref();
        let peer = peer.ok_or_else(|| {
            Failure::failed(format!(
                "cannot start {}: no Python interpreter is configured",
                workload.name
            ))
        })?;
        let bootstrap = self.run.path().join(self.bootstrap_path(workload));
        let mut arguments = vec![
            peer.source.clone().into(),
            "--bootstrap".into(),
            bootstrap.into(),
        ];
        arguments.extend(role_args);
        self.launcher.spawn_app(&LaunchSpec {
            name: name.to_owned(),
            host: workload.name.into(),
            uid: None,
            program: peer.python.clone(),
            arguments,
        })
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
