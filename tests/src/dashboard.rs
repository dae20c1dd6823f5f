//! A running `maille dashboard`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::binaries::Binaries;
use crate::mesh::send_line;
use crate::process::Process;
use crate::wait;

const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct DashboardServer {
    pub url: String,
    pub process: Process,
}

impl DashboardServer {
    pub async fn start(credentials: &Path) -> anyhow::Result<DashboardServer> {
        let arguments = [
            format!("--admin={}", credentials.display()),
            "dashboard".to_owned(),
        ];
        let process = Process::start("dashboard", credentials, &Binaries::get().cli(), &arguments)?;
        let url = wait::until("the dashboard prints its URL", START_TIMEOUT, async || {
            let log = process.log();
            let mut lines = log.lines();
            let url = lines.find(|line| line.starts_with("http://127.0.0.1:"));
            url.map(str::to_owned).context(log)
        });
        Ok(DashboardServer {
            url: url.await?,
            process,
        })
    }

    /// Returns the HTML of a page, such as `graph?ns=shop`.
    pub async fn page(&self, path: &str) -> anyhow::Result<String> {
        let (host, token) = self.url["http://".len()..]
            .split_once('/')
            .context("no token")?;
        let line = format!("GET /{token}{path} host={host}");
        let response = send_line(host.parse::<SocketAddr>()?, &line).await?;
        ensure!(response.status == 200, "{path}: {response:?}");
        Ok(response.body)
    }
}
