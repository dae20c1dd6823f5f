//! A running `maille dashboard`, and the text of its pages.

use std::ops::Deref;

use maille_tests::dashboard::DashboardServer;

use super::user::User;

pub(crate) struct Dashboard(DashboardServer);

impl Deref for Dashboard {
    type Target = DashboardServer;

    fn deref(&self) -> &DashboardServer {
        &self.0
    }
}

impl Dashboard {
    pub(crate) async fn start(user: &User) -> anyhow::Result<Dashboard> {
        DashboardServer::start(&user.directory).await.map(Dashboard)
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
