//! Replaces the process of a gateway or a sidecar, as `docs/reference/gateway.md` describes for
//! hosts without systemd.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::process::Process;
use crate::sidecar::Sidecar;
use crate::wait;

/// Above the time that a successor waits to be ready, and above the default `drainTimeout`.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The log line of a successor that accepts connections.
const TOOK_OVER: &str = "took over from";

impl Sidecar {
    /// Replaces the running gateway with one of `binary`, without refusing a connection. Returns
    /// when the new process is ready and the old one has drained and exited.
    pub async fn replace_gateway(&mut self, binary: &Path) -> anyhow::Result<()> {
        let mut draining = self.take_over(binary, &self.config_path()).await?;
        let status = draining.wait_exit(TIMEOUT).await?;
        ensure!(status.success(), "{status}\n{}", draining.tail());
        self.ready().await
    }

    /// Starts `binary` with `--take-over`, and waits until it has done so. Returns the previous
    /// process, which is draining. If the new process exits instead, the error has its log, and the
    /// previous one stays in `self.process`.
    pub async fn take_over(&mut self, binary: &Path, config: &Path) -> anyhow::Result<Process> {
        let pid = self.pid()?;
        let (role, flag) = match self.plan.gateway {
            // The gateway's unit of 0.5.0 passes the PID.
            Some(_) => ("gateway", format!("--take-over={pid}")),
            None => ("run", "--take-over".to_owned()),
        };
        let arguments: [OsString; 4] = [role.into(), "--config".into(), config.into(), flag.into()];
        let name = format!("proxy-{}-after-{pid}", self.plan.name);
        let mut successor = Process::start(&name, &self.directory()?, binary, &arguments)?;
        let earlier = successor.log().len();
        wait::until("the successor takes over or exits", TIMEOUT, async || {
            let is_done = successor.log()[earlier..].contains(TOOK_OVER);
            wait::ensure(
                is_done || successor.ensure_alive().is_err(),
                successor.tail(),
            )
        })
        .await?;
        successor.ensure_alive()?;
        let previous = self.process.replace(successor);
        previous.context("the gateway is not running")
    }

    fn directory(&self) -> anyhow::Result<PathBuf> {
        let config = self.config_path();
        Ok(config.parent().context("no directory")?.to_owned())
    }
}
