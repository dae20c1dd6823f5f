//! Replaces the process of a gateway or a sidecar, as `docs/reference/gateway.md` describes for
//! hosts without systemd.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::process::{self, Process};
use crate::sidecar::Sidecar;
use crate::{ports, wait};

/// Above the time that a successor waits to be ready, and above the default `drainTimeout`.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The log line of a successor that accepts connections.
const TOOK_OVER: &str = "took over from";

impl Sidecar {
    /// Replaces the running gateway with one of `binary`, without refusing a connection. Returns
    /// when the new process is ready and the old one has drained and exited. Either may be of
    /// version 0.2.0. If both are, this is a plain restart, which does refuse connections.
    pub async fn replace_gateway(&mut self, binary: &Path) -> anyhow::Result<()> {
        let running = std::fs::read_link(format!("/proc/{}/exe", self.pid()?))?;
        if can_take_over(binary).await? {
            let draining = self.take_over(binary, &self.config_path()).await?;
            await_clean_exit(draining).await?;
        } else if can_take_over(&running).await? {
            self.roll_back(&running, binary).await?;
        } else {
            let previous = self.process.take().context("the gateway is not running")?;
            previous.stop(TIMEOUT).await?;
            self.restart_as(binary).await?;
        }
        self.ready().await
    }

    /// Starts `binary` with `--take-over`, and waits until it has done so. Returns the previous
    /// process, which is draining. If the new process exits instead, the error has its log, and the
    /// previous one stays in `self.process`.
    pub async fn take_over(&mut self, binary: &Path, config: &Path) -> anyhow::Result<Process> {
        let pid = self.pid()?;
        let (role, flag) = match self.plan.gateway {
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

    /// Version 0.2.0 cannot inherit sockets, but with several workers it shares its ports. So an
    /// interim process frees the admin and metrics ports, and serves until 0.2.0 is ready.
    async fn roll_back(&mut self, running: &Path, released: &Path) -> anyhow::Result<()> {
        let mut config: Value = serde_json::from_slice(&std::fs::read(self.config_path())?)?;
        config["workers"] = json!(config["workers"].as_u64().unwrap_or(1).max(2));
        std::fs::write(self.config_path(), format!("{config:#}\n"))?;
        config["listen"]["admin"] = json!(ports::free());
        config["listen"]["metrics"] = json!([]);
        let interim_config = self.directory()?.join("interim.yaml");
        std::fs::write(&interim_config, format!("{config:#}\n"))?;
        await_clean_exit(self.take_over(running, &interim_config).await?).await?;

        let interim = self.process.take().context("the gateway is not running")?;
        self.restart_as(released).await?;
        self.ready().await?;
        let status = interim.stop(TIMEOUT).await?;
        ensure!(status.success(), "the interim gateway exited: {status}");
        Ok(())
    }

    fn directory(&self) -> anyhow::Result<PathBuf> {
        let config = self.config_path();
        Ok(config.parent().context("no directory")?.to_owned())
    }
}

async fn can_take_over(binary: &Path) -> anyhow::Result<bool> {
    let help = process::run(binary, &["gateway", "--help"], TIMEOUT).await?;
    Ok(help.stdout.contains("--take-over"))
}

async fn await_clean_exit(mut draining: Process) -> anyhow::Result<()> {
    let status = draining.wait_exit(TIMEOUT).await?;
    ensure!(status.success(), "{status}\n{}", draining.tail());
    Ok(())
}
