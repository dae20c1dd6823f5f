//! A sidecar that has to be redirected to sees by itself whether it is. It and `maille-init` know nothing of each other but what stands in the kernel.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::process::{self, Process};
use maille_tests::{client, wait};
use serde_json::json;

use crate::shared_host::run_in_netns;

/// Everything here takes milliseconds.
const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn a_sidecar_starts_only_where_it_is_redirected_to_if_it_has_to_be() {
    let test = "redirected::a_sidecar_starts_only_where_it_is_redirected_to_if_it_has_to_be";
    run_in_netns(test, async {
        let home = tempfile::tempdir()?;
        let path = |name: &str| home.path().join(name);
        // No controller answers, and no token is there: it tries for as long as it lives.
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
        wait::until("the sidecar lives", TIMEOUT, async || {
            sidecar.ensure_alive()?;
            let response = client::get("127.0.0.1:4791".parse()?, "/live").await?;
            ensure!(response.status == 200, "{}", response.body);
            anyhow::Ok(())
        })
        .await
    });
}
