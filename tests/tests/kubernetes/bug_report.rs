//! `maille bug-report` on a cluster with planted secrets.

/// CI covers the command in the mesh test `cli::bug_report`.
mod full_tier {
    use anyhow::ensure;
    use base64::prelude::{BASE64_STANDARD, Engine};
    use maille_tests::bug_report::{BugReport, OBJECTS};
    use maille_tests::kubernetes::{Crds, Kubernetes, caller, server, server_pod};
    use maille_tests::mesh::object;
    use maille_tests::wait;
    use serde_json::{Value, json};

    use crate::sync::SETTLE_TIMEOUT;

    const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,\
                          replicas=1,node.enabled=true";
    /// The content that needs no controller.
    const WITHOUT_CONTROLLERS: &[(&str, &str)] = &[
        ("checks.json", "controllers-"),
        ("kubernetes/version.json", "v1."),
        ("httproutes-1.json", "x-upstream"),
        ("events-1.json", "Unhealthy"),
        ("control-plane/controller.json", "cluster.local"),
        ("pods/pods-1.json", "DATABASE"),
        ("proxies/shop/careless/maille-proxy.log", "INFO"),
        ("proxies/shop/careless/status.json", "spiffe://"),
        ("careless/maille-proxy.previous.log", "INFO"),
        ("httproutes-1.json", "unclosed group"),
        ("/daemon.log", "shop/enrolled"),
    ];

    #[test]
    fn a_report_has_the_state_and_none_of_the_secrets() -> anyhow::Result<()> {
        Kubernetes::exclusive(async |cluster| {
            tokio::try_join!(
                cluster.load_product(),
                cluster.install_crds(Crds::GatewayApi)
            )?;
            plant_invalid_route(cluster).await?;
            cluster
                .apply(&cluster.maille(&["install", VALUES]).await?)
                .await?;
            cluster.install_node_daemon("drainSeconds=25").await?;
            wait::until_slow(
                "only the route fails a check",
                SETTLE_TIMEOUT * 3,
                async || {
                    let result = format!("{:?}", cluster.maille(&["check"]).await);
                    wait::ensure(
                        result.contains("shop/invalid") && result.contains("error: 1 of"),
                        &result,
                    )
                },
            )
            .await?;
            let secrets = plant(cluster).await?;

            let report = collect(cluster, &[]).await?;
            report.expect_no_secrets(&secrets)?;
            report.expect(WITHOUT_CONTROLLERS)?;
            report.expect(&[
                ("missing.json", "[]"),
                ("HTTPRoute.json", "/orders"),
                ("/config.json", "/orders"),
                ("proxies/shop/enrolled/status.json", "spiffe://"),
                ("maille-controller-0/controller.log", "INFO"),
                ("maille-controller-0/metrics.txt", "raft_has_leader 1"),
            ])?;

            // The controllers' logs cover all namespaces.
            collect(cluster, &["-n", "default"])
                .await?
                .expect_no_secrets(&secrets)?;

            kubectl(
                cluster,
                "-n maille-system scale statefulset/maille-controller --replicas=0",
            )
            .await?;
            kubectl(
                cluster,
                "-n maille-system wait --for=delete pod/maille-controller-0 --timeout=100s",
            )
            .await?;
            let report = collect(cluster, &["-n", "shop", "--max-pods=1"]).await?;
            report.expect_no_secrets(&secrets)?;
            report.expect(WITHOUT_CONTROLLERS)?;
            report.expect(&[
                ("missing.json", "no controller is running"),
                ("missing.json", "only 1 of 4 pods"),
            ])?;

            // A namespace's viewer gets what its role allows.
            kubectl(
                cluster,
                "-n shop create rolebinding web --clusterrole=view --serviceaccount=shop:web",
            )
            .await?;
            let token = kubectl(cluster, "-n shop create token web").await?;
            let mut config: Value = serde_json::from_str(
                &kubectl(cluster, "config view --raw --minify -o json").await?,
            )?;
            config["users"][0]["user"] = json!({"token": token.trim()});
            let file = cluster.directory().join("viewer.kubeconfig");
            std::fs::write(&file, config.to_string())?;
            let report = collect(
                cluster,
                &["-n", "shop", "--kubeconfig", &file.to_string_lossy()],
            )
            .await?;
            report.expect_no_secrets(&[token.into_bytes()])?;
            report.expect(&[("maille-proxy.log", "INFO"), ("missing.json", "forbidden")])
        })
    }

    /// Applies a route that the webhook would reject. Its status quotes the invalid value.
    async fn plant_invalid_route(cluster: &Kubernetes) -> anyhow::Result<()> {
        crate::injection::create_namespace(&cluster.client().await?, "shop", json!({})).await?;
        let header =
            json!({"name": "a", "type": "RegularExpression", "value": "swordfish-(invalid"});
        let parent = json!({"group": "", "kind": "Service", "name": "web"});
        let spec = json!({"parentRefs": [parent], "rules": [{"matches": [{"headers": [header]}]}]});
        cluster.apply(&object("HTTPRoute", "invalid", &spec)).await
    }

    /// Plants secrets, and returns the real keys and tokens.
    async fn plant(cluster: &Kubernetes) -> anyhow::Result<Vec<Vec<u8>>> {
        kubectl(cluster, "label namespace shop maille.dev/inject=enabled").await?;
        let token = kubectl(cluster, "-n shop create token default").await?;
        let mut enrolled = server_pod("enrolled");
        enrolled["metadata"]["labels"]["maille.dev/sidecar"] = json!("node");
        let pods = vec![enrolled, careless_pod(token.trim())];
        let objects = [
            server("web", 1),
            caller("client", "web:80", 2.0, true),
            pods,
        ];
        cluster.apply_in("shop", objects.concat()).await?;
        cluster
            .apply(&OBJECTS.replace("SERVER", "web.shop.svc:80"))
            .await?;
        kubectl(
            cluster,
            "-n shop wait --for=condition=Ready pod/enrolled --timeout=110s",
        )
        .await?;
        for workload in ["deployment/web", "deployment/client"] {
            cluster.await_rollout("shop", workload).await?;
        }
        wait::until_slow("a probe has failed", SETTLE_TIMEOUT, async || {
            ensure!(
                kubectl(cluster, "-n shop get events")
                    .await?
                    .contains("swordfish-output")
            );
            Ok::<_, anyhow::Error>(())
        })
        .await?;

        let id = "-n shop get pod careless -o=jsonpath=\
                  {.status.initContainerStatuses[?(@.name==\"maille-proxy\")].containerID}";
        let id = kubectl(cluster, id).await?;
        let id = id.trim_start_matches("containerd://");
        let stop = ["-n", "k8s.io", "tasks", "kill", "-s", "SIGTERM", id];
        let stopped = cluster.on_node(std::path::Path::new("ctr"), &stop).await?;
        ensure!(stopped.code == Some(0), "{}", stopped.stderr);
        let restarted = "-n shop wait pod/careless --timeout=110s --for=jsonpath=\
                         {.status.initContainerStatuses[?(@.restartCount==1)].ready}=true";
        kubectl(cluster, restarted).await?;

        let mut secrets = vec![token.into_bytes()];
        let list: Value = serde_json::from_str(&kubectl(cluster, "get secrets -A -o json").await?)?;
        for secret in list["items"].as_array().into_iter().flatten() {
            for (name, value) in secret["data"].as_object().into_iter().flatten() {
                if name.ends_with(".key") || name == "kek" {
                    secrets.push(BASE64_STANDARD.decode(value.as_str().unwrap_or_default())?);
                }
            }
        }
        ensure!(secrets.len() >= 4, "found only {} secrets", secrets.len());
        Ok(secrets)
    }

    /// Returns a pod that never becomes ready, with a secret wherever a pod can have one.
    fn careless_pod(token: &str) -> Value {
        let container = |name: &str, script: &str| {
            json!({
                "name": name, "image": "localhost/busybox:1", "imagePullPolicy": "Never",
                "command": ["sh", "-c", script], "args": ["swordfish-argument"],
                "env": [{"name": "DATABASE", "value": "swordfish-env"},
                        {"name": "A", "value": token}],
            })
        };
        let mut app = container("app", "echo swordfish-log; exec httpd -f -p 9090");
        app["readinessProbe"] =
            json!({"exec": {"command": ["sh", "-c", "echo swordfish-output; false"]}});
        let headers = json!([{"name": "key", "value": "swordfish-probe"}]);
        let get = json!({"port": 9090, "path": "/up?code=swordfish-path", "httpHeaders": headers});
        app["livenessProbe"] = json!({"httpGet": get, "failureThreshold": 1000});
        let init = container("init", "echo swordfish-exit >/dev/termination-log");
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "careless"},
            "spec": {"initContainers": [init], "containers": [app]},
        })
    }

    async fn collect(cluster: &Kubernetes, flags: &[&str]) -> anyhow::Result<BugReport> {
        let directory = tempfile::tempdir_in(cluster.directory())?;
        let file = directory.path().join("report.tar.gz");
        let path = file.to_string_lossy();
        cluster
            .maille(&[&["bug-report", "--config-dir=/nonexistent", &*path], flags].concat())
            .await?;
        BugReport::open(&file)
    }

    async fn kubectl(cluster: &Kubernetes, line: &str) -> anyhow::Result<String> {
        cluster.kubectl(&line.split(' ').collect::<Vec<_>>()).await
    }
}
