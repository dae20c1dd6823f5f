//! A running `maille dashboard`, and the text of its pages.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::mesh::send_line;
use maille_tests::process::Process;
use maille_tests::wait;

use super::fixture::TIMEOUT;
use super::user::User;

pub(crate) struct Dashboard {
    pub(super) url: String,
    _process: Process,
}

impl Dashboard {
    pub(crate) async fn start(user: &User) -> anyhow::Result<Dashboard> {
        let arguments = [
            format!("--admin={}", user.directory.display()),
            "dashboard".to_owned(),
        ];
        let process = Process::start(
            "dashboard",
            &user.directory,
            &Binaries::get().cli(),
            &arguments,
        )?;
        let url = wait::until("the dashboard prints its URL", TIMEOUT, async || {
            let log = process.log();
            let mut lines = log.lines();
            let url = lines.find(|line| line.starts_with("http://127.0.0.1:"));
            url.map(str::to_owned).context(log)
        });
        Ok(Dashboard {
            url: url.await?,
            _process: process,
        })
    }

    /// Returns the HTML of a page, such as `graph?ns=shop`.
    pub(crate) async fn page(&self, path: &str) -> anyhow::Result<String> {
        let (host, token) = self.url["http://".len()..]
            .split_once('/')
            .context("no token")?;
        let line = format!("GET /{token}{path} host={host}");
        let response = send_line(host.parse::<SocketAddr>()?, &line).await?;
        ensure!(response.status == 200, "{path}: {response:?}");
        Ok(response.body)
    }

    /// Returns the distinct errors that a page names, outside its table of endpoints.
    pub(crate) async fn errors(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let page = self.page(path).await?;
        let page = page
            .split(r#"aria-label="Endpoints""#)
            .next()
            .unwrap_or_default();
        let badges = page.split("badge error").skip(1);
        let names =
            badges.filter_map(|it| Some(it.split_once('>')?.1.split_once(" × ")?.0.to_owned()));
        let mut names: Vec<String> = names.collect();
        names.sort();
        names.dedup();
        Ok(names)
    }
}
