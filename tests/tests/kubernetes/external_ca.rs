//! The chart's external CAs and bundle endpoint, and the Workload API in a pod.

/// CI covers the same logic on hosts, in `security::rotation` of the mesh tests.
mod full_tier {
    use std::path::Path;
    use std::time::Duration;

    use anyhow::{Context, ensure};
    use maille_tests::binaries::peer;
    use maille_tests::check::Checker;
    use maille_tests::company_ca::CompanyCa;
    use maille_tests::kubernetes::{Kubernetes, NODE_ADDRESS, caller, find_process, server};
    use maille_tests::mesh::NAMESPACE;
    use maille_tests::vault::Vault;
    use maille_tests::{process, wait};
    use serde_json::{Value, json};

    use crate::sync::SETTLE_TIMEOUT;

    /// Covers the end of the previous rotation, and the activation of the next root.
    const ROTATION_TIMEOUT: Duration = Duration::from_secs(300);
    const SOCKET: &str = "/var/run/maille/spiffe/workload.sock";

    /// Installs a mesh whose external CA does not sign yet, and starts 200 requests a second.
    async fn install(cluster: &Kubernetes, external_ca: Value) -> anyhow::Result<()> {
        let values = json!({
            "image": {"tag": "dev", "pullPolicy": "Never"},
            "storage": {"memory": true},
            "replicas": 1,
            "configuration": {"leafLifetime": "1m"},
            "externalCA": external_ca,
            "bundleEndpoint": {"enabled": true, "refreshHint": "1s"},
        });
        let file = cluster.directory().join("values.json");
        std::fs::write(&file, values.to_string())?;
        cluster.load_product().await?;
        let manifests = cluster
            .maille(&["install", "-f", &file.to_string_lossy()])
            .await?;
        cluster.apply(&manifests).await?;
        cluster
            .await_rollout("maille-system", "statefulset/maille-controller")
            .await?;
        let metadata = json!({
            "name": NAMESPACE,
            "labels": {"maille.dev/inject": "enabled"},
            "annotations": {"config.maille.dev/workload-api": "enabled"},
        });
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        cluster.apply(&namespace.to_string()).await?;
        cluster.apply_in(NAMESPACE, server("web", 1)).await?;
        cluster.await_rollout(NAMESPACE, "deployment/web").await?;
        cluster
            .apply_in(NAMESPACE, caller("caller", "web:80", 200.0, true))
            .await?;
        cluster.await_rollout(NAMESPACE, "deployment/caller").await
    }

    /// Waits until another root than `before` is active, and returns it.
    async fn next_root(cluster: &Kubernetes, before: &Value) -> anyhow::Result<Value> {
        wait::until_slow("another root is active", ROTATION_TIMEOUT, async || {
            let status = cluster.maille(&["ca", "rotation", "-o", "json"]).await?;
            let status: Value = serde_json::from_str(&status)?;
            let active = status["active"].clone();
            let is_new = active["fingerprint"] != before["fingerprint"];
            ensure!(
                is_new && active["externalChain"].is_array(),
                "{}",
                status["externalCA"]
            );
            Ok(active)
        })
        .await
    }

    /// Waits until the application's identity is under `root`, and verifies it with `openssl`.
    async fn verify_identity(ca: &CompanyCa, root: &Value) -> anyhow::Result<()> {
        let application = find_process("web-", "maille")?.as_raw_pid();
        let environment = std::fs::read_to_string(format!("/proc/{application}/environ"))?;
        ensure!(environment.contains(&format!("SPIFFE_ENDPOINT_SOCKET=unix://{SOCKET}")));
        let signed = root["externalChain"][0]["pem"]
            .as_str()
            .context("no chain")?;
        let fetch = [
            format!("SPIFFE_ENDPOINT_SOCKET=unix:///proc/{application}/root{SOCKET}"),
            peer("spiffe", "spiffe").display().to_string(),
            "fetch".to_owned(),
            ca.path("").display().to_string(),
        ];
        wait::until_slow(
            "the application's identity is renewed",
            ROTATION_TIMEOUT,
            async || {
                let output = process::run(Path::new("env"), &fetch, SETTLE_TIMEOUT).await?;
                ensure!(output.stdout.contains("/ns/shop/sa/web"), "{output:?}");
                ensure!(
                    ca.read("svid.pem")?.contains(signed),
                    "it has an earlier root"
                );
                Ok(())
            },
        )
        .await?;
        ca.verify(&ca.read("svid.pem")?).await
    }

    async fn ensure_no_failure(cluster: &Kubernetes) -> anyhow::Result<()> {
        let tally = cluster.client_tally(NAMESPACE, "caller").await?;
        let has_traffic = tally["ok"].as_u64() > Some(1_000);
        ensure!(
            has_traffic && tally["failed"] == 0 && tally["refused"] == 0,
            "{tally}"
        );
        println!("{} requests succeeded", tally["ok"]);
        Ok(())
    }

    #[test]
    fn a_mesh_moves_under_cert_manager_and_renews_without_a_failed_request() -> anyhow::Result<()> {
        Kubernetes::exclusive(async |cluster| {
            // Each root is due two minutes after it was signed.
            let issuer = json!({"name": "company", "kind": "ClusterIssuer"});
            let values =
                json!({"certManager": issuer, "lifetime": "30d", "renewBefore": "719h58m"});
            install(cluster, values).await?;
            let checker = Checker::for_kubernetes(cluster);
            checker
                .fails("roots-renew", &["cert-manager is installed"])
                .await?;

            let ca = CompanyCa::create().await?;
            let chain = ca.read("issuer.pem")? + &ca.read("root.pem")?;
            cluster.start_cert_manager().await?;
            cluster
                .create_ca_issuer("company", &chain, &ca.read("issuer.key")?)
                .await?;
            let first = next_root(cluster, &Value::Null).await?;
            verify_identity(&ca, &first).await?;
            let second = next_root(cluster, &first).await?;
            verify_identity(&ca, &second).await?;
            checker.passes("roots-renew").await?;
            ensure_no_failure(cluster).await
        })
    }

    #[test]
    fn controllers_log_in_to_vault_with_their_service_account() -> anyhow::Result<()> {
        Kubernetes::exclusive(async |cluster| {
            let vault = Vault::start(format!("{NODE_ADDRESS}:8200").parse()?).await?;
            let values = json!({
                "address": vault.address,
                "caCertificate": vault.ca.read("vault-ca.pem")?,
                "authMount": "jwt",
            });
            install(cluster, json!({"vault": values})).await?;
            let key = cluster.directory().join("pki/accounts.pub");
            vault.allow_signing().await?;
            for command in [
                "auth enable jwt",
                &format!(
                    "write auth/jwt/config jwt_validation_pubkeys=@{}",
                    key.display()
                ),
                "write auth/jwt/role/maille role_type=jwt user_claim=sub bound_audiences=vault \
                 bound_subject=system:serviceaccount:maille-system:maille-controller \
                 token_policies=maille",
            ] {
                vault.run(command).await?;
            }
            let root = next_root(cluster, &Value::Null).await?;
            verify_identity(&vault.ca, &root).await?;

            let field = "-o=jsonpath={.spec.clusterIP}";
            let address = cluster
                .kubectl(&["-nmaille-system", "get", "service/maille-bundle", field])
                .await?;
            let curl = [
                "--silent",
                "--insecure",
                "--noproxy",
                "*",
                &format!("https://{address}"),
            ];
            let bundle = process::run(Path::new("curl"), &curl, SETTLE_TIMEOUT).await?;
            ensure!(bundle.stdout.contains("x509-svid"), "{bundle:?}");
            ensure_no_failure(cluster).await
        })
    }
}
