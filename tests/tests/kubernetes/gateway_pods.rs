//! The gateway guide on Kubernetes, and the pods of a gateway in a namespace with rules.

/// CI covers provisioning in `calls::gateway`.
mod full_tier {
    use anyhow::{Context, ensure};
    use maille_tests::check::Checker;
    use maille_tests::gateway::{EdgeClient, guide_block};
    use maille_tests::kubernetes::{Crds, Kubernetes, server};
    use maille_tests::mesh::{NAMESPACE, object, object_in};
    use maille_tests::{subset, wait};
    use serde_json::{Value, json};

    use crate::sync::SETTLE_TIMEOUT;

    const VALUES: &str =
        "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1";

    #[test]
    fn the_guide_works_under_a_quota_and_an_autoscaler_takes_over() -> anyhow::Result<()> {
        Kubernetes::exclusive(async |cluster| {
            tokio::try_join!(
                cluster.load_product(),
                cluster.install_crds(Crds::GatewayApi)
            )?;
            cluster
                .apply(&cluster.maille(&["install", VALUES]).await?)
                .await?;
            cluster.maille(&["check"]).await?;
            cluster.kubectl(&["create", "namespace", NAMESPACE]).await?;
            cluster.apply_in(NAMESPACE, server("api", 1)).await?;
            cluster.await_rollout(NAMESPACE, "deployment/api").await?;
            // The application's pod is already running, and needs no limits.
            let hard = "--hard=limits.cpu=4,limits.memory=4Gi";
            cluster
                .kubectl(&["-n", NAMESPACE, "create", "quota", "team", hard])
                .await?;
            follow_the_guide(cluster).await?;

            let strict = json!({"mtls": {"mode": "Strict"}});
            cluster
                .apply(&object_in(
                    "maille-system",
                    "MeshSettings",
                    "default",
                    &strict,
                ))
                .await?;
            await_object(
                cluster,
                "-n maille-system meshsettings/default",
                json!({"status": {}}),
            )
            .await?;
            Checker::for_kubernetes(cluster)
                .passes("plain-text-taken")
                .await?;
            check_scaling(cluster).await?;
            check_pin(cluster).await
        })
    }

    /// No image has the pinned tag, so the rollout stays at its first pod.
    async fn check_pin(cluster: &Kubernetes) -> anyhow::Result<()> {
        cluster
            .kubectl(&["create", "priorityclass", "edge", "--value=10"])
            .await?;
        let ranges = json!(["10.0.0.0/8"]);
        let spec = json!({"replicas": 1, "image": {"tag": "0.0.1"}, "priorityClassName": "edge", "loadBalancerSourceRanges": ranges});
        cluster
            .apply(&object("GatewayParameters", "edge", &spec))
            .await?;
        let pod = json!({"priorityClassName": "edge", "containers": [{"image": "localhost/maille-proxy:0.0.1"}]});
        for (kind, spec) in [
            ("deployment", json!({"template": {"spec": pod}})),
            ("service", json!({"loadBalancerSourceRanges": ranges})),
        ] {
            let name = format!("-n {NAMESPACE} {kind}/edge-maille");
            await_object(cluster, &name, json!({"spec": spec})).await?;
        }
        let check = Checker::for_kubernetes(cluster).with_args(&["--wait=0", "--proxy"]);
        check
            .warns(
                "sidecars-current",
                &["is pinned to localhost/maille-proxy:0.0.1"],
            )
            .await?;

        let system = json!({"priorityClassName": "system-node-critical"});
        let refused = cluster
            .apply(&object("GatewayParameters", "edge", &system))
            .await;
        ensure!(refused.is_err_and(|error| format!("{error:#}").contains("a system class")));
        Ok(())
    }

    async fn follow_the_guide(cluster: &Kubernetes) -> anyhow::Result<()> {
        let mut address = String::new();
        for line in guide_block("sh")?.lines() {
            let words: Vec<&str> = line
                .split(' ')
                .map(|it| it.trim_matches(['\'', ')']))
                .collect();
            match words[..] {
                ["maille", "upgrade", flag, value, "|", ..] => {
                    cluster
                        .apply(&cluster.maille(&["upgrade", flag, value]).await?)
                        .await?;
                }
                ["kubectl", "apply", "-f", "edge.yaml"] => {
                    cluster.apply(&guide_block("yaml")?).await?
                }
                ["kubectl", ..] => drop(cluster.kubectl(&words[1..]).await?),
                ["address=$(kubectl", ..] => address = cluster.kubectl(&words[1..]).await?,
                ["curl", ..] => {
                    let client = EdgeClient::http(format!("{address}:80").parse()?);
                    return client
                        .await_status("GET / host=shop.example", 200)
                        .await
                        .map(drop);
                }
                _ => anyhow::bail!("the test cannot run `{line}`"),
            }
        }
        None.context("the guide sends no request")
    }

    async fn check_scaling(cluster: &Kubernetes) -> anyhow::Result<()> {
        let set = async |spec: Value| {
            cluster
                .apply(&object("GatewayParameters", "edge", &spec))
                .await
        };
        let ours = async |kind: &str, expected: Value| {
            await_object(
                cluster,
                &format!("-n {NAMESPACE} {kind}/edge-maille"),
                expected,
            )
            .await
        };
        set(json!({"replicas": 3})).await?;
        let reference = json!({"group": "maille.dev", "kind": "GatewayParameters", "name": "edge"});
        let patch = json!({"spec": {"infrastructure": {"parametersRef": reference}}}).to_string();
        cluster
            .kubectl(&[
                "-n",
                NAMESPACE,
                "patch",
                "gateway/edge",
                "--type=merge",
                "-p",
                &patch,
            ])
            .await?;
        ours("deployment", json!({"status": {"readyReplicas": 3}})).await?;

        let pod = json!({
            "tolerations": [{"key": "edge", "operator": "Exists", "effect": "NoSchedule"}],
            "nodeSelector": {"kubernetes.io/os": "linux"},
            "imagePullSecrets": [{"name": "registry"}],
            "topologySpreadConstraints": [{"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 2}],
        });
        let mut parameters = pod.clone();
        parameters["ipFamilyPolicy"] = json!("PreferDualStack");
        set(parameters.clone()).await?;
        // The change that removes `replicas` also changes the pods, so this is its result.
        ours(
            "deployment",
            json!({"spec": {"replicas": 3, "template": {"spec": pod}}}),
        )
        .await?;
        ours(
            "service",
            json!({"spec": {"ipFamilyPolicy": "PreferDualStack"}}),
        )
        .await?;
        ours("pdb", json!({"spec": {"maxUnavailable": 1}})).await?;

        parameters["autoscaling"] = json!({"minReplicas": 4, "maxReplicas": 6});
        set(parameters).await?;
        ours("hpa", json!({"spec": {"minReplicas": 4, "maxReplicas": 6}})).await?;
        let scaled = json!({"replicas": 4, "readyReplicas": 4, "updatedReplicas": 4});
        ours(
            "deployment",
            json!({"spec": {"replicas": 4}, "status": scaled}),
        )
        .await
    }

    async fn await_object(cluster: &Kubernetes, name: &str, expected: Value) -> anyhow::Result<()> {
        let arguments: Vec<&str> = ["get", "-o", "json"]
            .into_iter()
            .chain(name.split(' '))
            .collect();
        wait::until_slow(name, SETTLE_TIMEOUT, async || {
            let found: Value = serde_json::from_str(&cluster.kubectl(&arguments).await?)?;
            ensure!(
                subset::matches(&found, &expected),
                "expected {expected} in {found}"
            );
            Ok(())
        })
        .await
    }
}
