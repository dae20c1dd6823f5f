//! Kubernetes RBAC alone decides what a user may do with the CLI. The checks in `traffic` and
//! `policies` share this test's cluster.

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::process::ProcessOutput;
use maille_tests::wait;
use serde_json::{Value, json};

use crate::install::SYSTEM;
use crate::sync::SETTLE_TIMEOUT;

const TEAM: &str = "shop-team";
/// The CLI's exit code for permission denied.
const DENIED: Option<i32> = Some(6);

/// Runs the CLI as another user, through Kubernetes impersonation.
async fn maille_as(
    cluster: &Kubernetes,
    user: &str,
    group: &str,
    arguments: &[&str],
) -> anyhow::Result<ProcessOutput> {
    let admin_config = std::fs::read_to_string(cluster.kubeconfig())?;
    let mut kubeconfig: Value = serde_json::from_str(&admin_config)?;
    let account = &mut kubeconfig["users"][0]["user"];
    account["as"] = json!(user);
    account["as-groups"] = json!([group]);
    let file = cluster.directory().join(format!("{user}.json"));
    std::fs::write(&file, kubeconfig.to_string())?;
    let file = file.to_string_lossy();
    let mut args = vec!["--kubeconfig", &*file];
    args.extend(arguments);
    cluster.on_node(&Binaries::get().cli(), &args).await
}

/// Installs the mesh for the team, and a Service in each of two namespaces. The team may view one.
async fn set_up(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.load_product().await?;
    let values = format!(
        "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,configuration.loadReportSeconds=1,users.groups={{{TEAM}}}"
    );
    let manifests = cluster.maille(&["install", &values]).await?;
    cluster.apply(&manifests).await?;
    cluster.maille(&["check"]).await?;
    for namespace in ["shop", "bank"] {
        cluster.kubectl(&["create", "namespace", namespace]).await?;
        let create = ["-n", namespace, "create", "service", "clusterip", "web"];
        let create = [&create[..], &["--tcp=80:8080"]].concat();
        cluster.kubectl(&create).await?;
    }
    let group = format!("--group={TEAM}");
    let bind = [
        "-n",
        "shop",
        "create",
        "rolebinding",
        TEAM,
        "--clusterrole=view",
    ];
    let bind = [&bind[..], &[group.as_str()]].concat();
    cluster.kubectl(&bind).await.map(drop)
}

/// Checks that the error names the user and the missing permission.
fn expect_denied(output: &ProcessOutput, missing: &str) -> anyhow::Result<()> {
    let expected = format!("Kubernetes user ann may not {missing};");
    ensure!(
        output.code == DENIED && output.stderr.contains(&expected),
        "{expected} {output:?}"
    );
    Ok(())
}

#[test]
fn a_namespace_viewer_can_only_read_that_namespace() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let cluster = &*cluster;
        set_up(cluster).await?;
        let ann = async |arguments: &[&str]| maille_as(cluster, "ann", TEAM, arguments).await;
        // Kubernetes aggregates roles asynchronously, and a denial is cached for a few seconds.
        wait::until_slow("ann sees the service", SETTLE_TIMEOUT, async || {
            let output = ann(&["get", "services", "-n", "shop"]).await?;
            ensure!(
                output.code == Some(0) && output.stdout.contains("web"),
                "{output:?}"
            );
            anyhow::Ok(())
        })
        .await?;
        let other = ann(&["get", "services", "-n", "bank"]).await?;
        expect_denied(&other, "get services.maille.dev in the namespace bank")?;
        let all = ann(&["get", "services", "-A"]).await?;
        expect_denied(&all, "get services.maille.dev in all namespaces")?;
        let proxies = ann(&["proxies"]).await?;
        ensure!(proxies.code == Some(0), "{proxies:?}");
        let stat = ann(&["stat", "-n", "shop"]).await?;
        ensure!(stat.code == Some(0), "{stat:?}");
        let tap = ann(&["tap", "-n", "shop", "--duration=1s"]).await?;
        expect_denied(&tap, "create taps.maille.dev in the namespace shop")?;

        let policy = json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "TrafficPolicy",
            "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"targetRef": {"name": "web"}, "timeout": "9s"},
        });
        let file = cluster.directory().join("policy.json");
        std::fs::write(&file, policy.to_string())?;
        let file = file.to_str().context("the path is not UTF-8")?;
        let apply = ["apply", "-f", file];
        let missing = "create trafficpolicies.maille.dev in the namespace shop";
        expect_denied(&ann(&apply).await?, missing)?;
        cluster.maille(&apply).await?;
        let output = ann(&["get", "trafficpolicies", "-n", "shop"]).await?;
        ensure!(
            output.code == Some(0) && output.stdout.contains("web"),
            "{output:?}"
        );

        let controllers = "app.kubernetes.io/name=maille-controller";
        let logs = ["-n", SYSTEM, "logs", "--tail=-1", "-l", controllers];
        wait::until_slow(
            "the denial is in the audit log",
            SETTLE_TIMEOUT,
            async || {
                let logs = cluster.kubectl(&logs).await?;
                let audited = |line: &str| line.contains("audit") && line.contains(missing);
                ensure!(logs.lines().any(audited), "no such log line");
                anyhow::Ok(())
            },
        )
        .await?;

        // A user who cannot request a certificate but can read the Secret acts as the
        // administrator.
        let bind = ["-n", SYSTEM, "create", "rolebinding", "bob"];
        let bind = [&bind[..], &["--clusterrole=admin", "--user=bob"]].concat();
        cluster.kubectl(&bind).await?;
        wait::until_slow(
            "bob authenticates with the Secret",
            SETTLE_TIMEOUT,
            async || {
                let output = maille_as(cluster, "bob", "nobody", &["members"]).await?;
                let used_secret = output
                    .stderr
                    .contains("the admin certificate in Secret maille-admin");
                ensure!(output.code == Some(0) && used_secret, "{output:?}");
                anyhow::Ok(())
            },
        )
        .await?;

        crate::traffic::check_each_command_names_its_part(cluster).await?;
        crate::policies::check_policies_take_effect(cluster).await
    })
}
