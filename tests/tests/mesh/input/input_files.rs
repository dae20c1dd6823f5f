//! Runs realistic user files from `tests/inputs` through the real binaries.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::cluster::Cluster;
use maille_tests::process::{self, ProcessOutput};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use serde_json::{Value, json};
use xds_api::testing::saved_forms;

use crate::controllers::members::wait_for_voter;

const TIMEOUT: Duration = Duration::from_secs(60);

fn input(name: &str) -> String {
    let path = repository(&format!("tests/inputs/{name}.yaml"));
    path.to_string_lossy().into_owned()
}

fn succeeded(output: ProcessOutput) -> anyhow::Result<ProcessOutput> {
    ensure!(output.code == Some(0), "{output:?}");
    Ok(output)
}

async fn yaml_output(program: &Path, arguments: &[&str]) -> anyhow::Result<Value> {
    let output = succeeded(process::run(program, arguments, TIMEOUT).await?)?;
    Ok(serde_saphyr::from_str(&output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_written_for_kubernetes_are_applied() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let cli = async |arguments: &[&str]| succeeded(cluster.cli(arguments).await?);
    let port = |name: &str| json!([{"name": name, "port": 80, "targetPort": 8080}]);
    let ports = |name: &str| ("/0/spec/ports", port(name));
    let metadata = || ("/0/metadata", json!({"name": "cart", "namespace": "files"}));
    let route = || ("/1/apiVersion", json!("gateway.networking.k8s.io/v1"));
    let section = ("/1/spec/parentRefs/0/sectionName", json!("http"));
    let cases: [(&str, (&str, Value), &[&str]); 13] = [
        (
            "appprotocol-redis",
            ports("http"),
            &["does not know `redis`"],
        ),
        ("creation-timestamp-null", metadata(), &[]),
        ("duration-1.5s", ("/1/spec/timeout", json!("1s500ms")), &[]),
        (
            "headless",
            ports("http"),
            &["spec.clusterIP: has no effect"],
        ),
        ("kubectl-create-service", ports("80-8080"), &[]),
        (
            "kubectl-export-service",
            metadata(),
            &["clusterIP:", "clusterIPs:", "ipFamilies:"],
        ),
        ("kubectl-list", ("/1/metadata/name", json!("cart2")), &[]),
        ("long-port-name", ports("http-metrics-exporter"), &[]),
        (
            "mixed-deployment",
            ports("http"),
            &["skipped Deployment files/cart"],
        ),
        (
            "route-hostnames",
            route(),
            &["spec.hostnames: has no effect"],
        ),
        ("route-sectionname", section, &[]),
        ("route-v1beta1", route(), &[]),
        ("utf16-powershell", ports("http"), &[]),
    ];
    let export = cluster.path().join("export").to_string_lossy().into_owned();
    for (name, (pointer, expected), warnings) in cases {
        let file = input(&format!("apply/{name}"));
        cli(&["diff", "-f", &file]).await?;
        let messages = cli(&["apply", "-f", &file]).await?.stderr;
        let count = messages.matches("warning: ").count();
        let are_shown = warnings.iter().all(|text| messages.contains(text));
        ensure!(are_shown && count == warnings.len(), "{name}: {messages}");

        let list = cli(&["get", "all", "-A", "-o", "json"]).await?.stdout;
        let list: Value = serde_json::from_str(&list)?;
        ensure!(
            list["items"].pointer(pointer) == Some(&expected),
            "{name}: {list:#}"
        );

        for format in ["json", "yaml"] {
            std::fs::write(
                &export,
                cli(&["get", "all", "-A", "-o", format]).await?.stdout,
            )?;
            let outcomes = cli(&["apply", "-f", &export]).await?.stdout;
            let unchanged = outcomes.matches("unchanged").count();
            let objects = list["items"].as_array().map(Vec::len);
            ensure!(Some(unchanged) == objects, "{name}: {outcomes}");
        }
        cli(&["delete", "-f", &file]).await?;
    }
    let messages = cli(&["apply", "-f", &input("inject/argo-rollout")])
        .await?
        .stderr;
    ensure!(
        messages.contains("skipped Rollout files/cart"),
        "{messages}"
    );
    Ok(())
}

#[tokio::test]
async fn inject_adds_its_annotation_and_keeps_the_others() -> anyhow::Result<()> {
    for (name, expected) in [
        (
            "inject/argo-rollout",
            json!({"maille.dev/inject": "enabled"}),
        ),
        (
            "inject/merge-key",
            json!({"maille.dev/inject": "enabled", "team": "shop"}),
        ),
    ] {
        let mut object: Value = serde_saphyr::from_str(&std::fs::read_to_string(input(name))?)?;
        object["spec"]["template"]["metadata"]["annotations"] = expected;
        let injected = yaml_output(&Binaries::get().cli(), &["inject", &input(name)]).await?;
        ensure!(injected == object, "{name}: {injected:#}");
    }
    Ok(())
}

#[tokio::test]
async fn sidecar_configurations_are_read() -> anyhow::Result<()> {
    for (name, pointer, expected) in [
        ("proxy/dur-1m30s", "/drainTimeout", "90s"),
        (
            "proxy/localhost",
            "/workload/ports/0/application",
            "127.0.0.1:8080",
        ),
        ("proxy/trailing-sep", "/workload/name", "web-1"),
    ] {
        let arguments = ["check-config", "--config", &input(name)];
        let config = yaml_output(&Binaries::get().proxy(), &arguments).await?;
        ensure!(
            config.pointer(pointer) == Some(&json!(expected)),
            "{name}: {config:#}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn every_reader_accepts_a_file_from_powershell() -> anyhow::Result<()> {
    let (binaries, file) = (Binaries::get(), tempfile::NamedTempFile::new()?);
    let path = file.path().to_string_lossy();
    let check_config = ["check-config", "--config", &path];
    let controller = "name: c1\ndataDir: /d\nsecrets: /s\ntrustDomain: a\nbootstrapExpect: 1\n\
                      listen: {xds: localhost, peers: localhost, admin: 'localhost:4704', \
                      health: 'localhost:1'}\nkeepIssuance: 7d";
    let proxy = "controllers: [c1:4700]\nworkload: {namespace: a, name: b}\ndrainDelay: 1.5s";
    let install = ["install", "-f", "-", "--set-json", r#"podLabels.b="json""#];
    let cases: [(_, &[&str], &str, &[&str]); 4] = [
        (
            binaries.controller(),
            &check_config,
            controller,
            &["604800", "127.0.0.1:4704"],
        ),
        (
            binaries.proxy(),
            &check_config,
            proxy,
            &["drainDelay: 1500ms"],
        ),
        (
            binaries.cli(),
            &["inject", "-"],
            "kind: Pod",
            &["maille.dev/inject: enabled"],
        ),
        (
            binaries.cli(),
            &install,
            "podLabels: {a: file}",
            &["a: file", "b: json"],
        ),
    ];
    for (program, arguments, text, expected) in cases {
        let text = format!("\u{feff}---\n{text}\n---\n").replace('\n', "\r\n");
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, bytes)?;
        let output =
            succeeded(process::run_with_stdin(file.path(), &program, arguments, TIMEOUT).await?)?;
        let is_shown = expected.iter().all(|text| output.stdout.contains(text));
        ensure!(is_shown, "{arguments:?}: {}", output.stdout);
    }
    Ok(())
}

/// Saves a file again, as PowerShell's `>` does.
fn save_as_utf16(path: &Path) -> anyhow::Result<()> {
    let text = format!("{}\r\n", std::fs::read_to_string(path)?);
    let [_, _, utf16, _] = saved_forms(&text);
    Ok(std::fs::write(path, utf16)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_and_a_controller_join_with_tokens_from_powershell() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(1).await?;
    let spec = SidecarSpec::client("shop", "web");
    let mut sidecar = Sidecar::prepare(&cluster, spec, |_| ()).await?;
    save_as_utf16(&sidecar.config_path().with_file_name("token"))?;
    sidecar.restart().await?;
    sidecar.ready().await?;

    let index = cluster.join("c2").await?;
    save_as_utf16(&cluster.path().join("c2.token"))?;
    cluster.start(index)?;
    wait_for_voter(&cluster, "c2").await?;
    Ok(())
}
