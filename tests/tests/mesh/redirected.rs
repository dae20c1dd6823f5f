//! A sidecar that requires traffic redirection detects whether it is in place. It shares only
//! kernel state with `maille-init`.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::process::{self, Process};
use maille_tests::{client, wait};
use serde_json::json;

use crate::shared_host::run_in_netns;

/// Every step takes milliseconds.
const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn sidecar_that_requires_redirection_starts_only_with_the_rules() {
    run_in_netns(async {
        let home = tempfile::tempdir()?;
        let path = |name: &str| home.path().join(name);
        // There is no controller and no token, so the sidecar retries for as long as it runs.
        let config = json!({
            "controllers": ["127.0.0.1:1"], "trustDomain": "test.mesh", "dataDir": path("data"),
            "serviceAccountTokenFile": path("token"), "rootsFile": path("roots.pem"),
            "workload": {
                "namespace": "shop", "name": "web", "serviceAccount": "web", "addresses": ["127.0.0.1"],
            },
            "redirection": "required",
        })
        .to_string();
        let binaries = Binaries::get();
        for command in ["run", "agent"] {
            let arguments = [command, "--inline", &config];
            let failed = process::run(&binaries.proxy(), &arguments, TIMEOUT).await?;
            ensure!(failed.code == Some(1), "{command}: {failed:?}");
            ensure!(
                failed.stderr.contains("delete the pod"),
                "{}",
                failed.stderr
            );
        }

        let arguments = ["--mode=pod", "--ipv6=off"];
        let output = process::run(&binaries.init(), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(0), "maille-init: {}", output.stderr);
        let arguments = ["run", "--inline", &config];
        let mut sidecar = Process::start("web", home.path(), &binaries.proxy(), &arguments)?;
        wait::until("the sidecar is live", TIMEOUT, async || {
            sidecar.ensure_alive()?;
            let response = client::get("127.0.0.1:4791".parse()?, "/live").await?;
            ensure!(response.status == 200, "{}", response.body);
            anyhow::Ok(())
        })
        .await
    });
}
