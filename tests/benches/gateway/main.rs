//! Gateway benchmark: CPU time and latency of HTTPS requests beside Envoy and nginx, the time until
//! a new route answers, and the memory for many routes. Run it with `make bench ARGS=gateway`.
//!
//! [`comparison`] lists the variables. `CASES` also accepts `routes`.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use maille_tests::backend::Backend;
use maille_tests::proc_stats;

use crate::comparison::ordinary;
use crate::comparison::settings::{self, Build, is_case_selected, is_selected};
use crate::maille::Maille;
use crate::site::Site;

#[path = "../comparison/mod.rs"]
mod comparison;
mod maille;
mod minimal;
mod peers;
mod routes;
mod site;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let mut names = ordinary::case_names(true);
    names.extend(["minimal", "routes"]);
    names.extend(minimal::CASES.map(|(name, ..)| name));
    settings::validate("CASES", &names)?;
    settings::validate("PEERS", &["envoy", "nginx"])?;
    settings::print_versions("nginx", peers::NGINX.as_ref()).await?;
    proc_stats::raise_open_files()?;
    let site = Site::new()?;
    let backend = Backend::start("bench", "127.0.0.1:0".parse()?).await?;
    let endpoints = [backend.address()];

    let mut cases = minimal::CASES.to_vec();
    cases.retain(|(name, ..)| is_case_selected("minimal", name));
    if !cases.is_empty() {
        let contenders = site.start_contenders(&endpoints, None).await?;
        minimal::compare(&cases, &contenders).await?;
    }
    ordinary::run(site.directory.path(), &names, async |endpoints, policy| {
        site.start_contenders(endpoints, policy).await
    })
    .await?;
    if is_selected("CASES", "routes") {
        let maille = Maille::start(&Build::current(), &site.certificate, &endpoints, None).await?;
        routes::measure(&maille).await?;
    }
    Ok(())
}
