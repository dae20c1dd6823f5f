//! A meshed pod passes the same quotas and limit ranges as the plain pod, and keeps its quality of
//! service class.

use anyhow::{Context, ensure};
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::{Value, json};

use super::pod;
use crate::injection::{create_namespace, dry_run};
use crate::sync::SETTLE_TIMEOUT;

/// Returns a rule's kind and spec, and resources that it rejects.
fn rules() -> Vec<(&'static str, Value, Value)> {
    let range = |item: Value| json!({"limits": [item]});
    let small = json!({"requests": {"cpu": "1m"}, "limits": {"cpu": "100m"}});
    let large = json!({"limits": {"cpu": "9", "memory": "9Gi"}});
    let quota = json!({"hard": {"limits.cpu": "1", "limits.memory": "1Gi"}});
    let min = json!({"cpu": "150m", "memory": "200Mi"});
    let min = json!({"type": "Container", "min": min, "default": {"cpu": "200m"}});
    let ratio = json!({"cpu": "1700m", "memory": "1100m"});
    let ratio = json!({"type": "Container", "maxLimitRequestRatio": ratio});
    let low_default = json!({"type": "Container", "default": {"memory": "16Mi"}});
    let pod_max = json!({"type": "Pod", "max": {"cpu": "290m", "memory": "400Mi"}});
    let above_default = json!({"requests": {"memory": "1Gi"}});
    vec![
        ("ResourceQuota", quota, large.clone()),
        ("LimitRange", range(min), small.clone()),
        ("LimitRange", range(ratio), small),
        ("LimitRange", range(low_default), above_default),
        ("LimitRange", range(pod_max), large),
    ]
}

pub(super) async fn check(cluster: &Kubernetes) -> anyhow::Result<()> {
    let client = cluster.client().await?;
    let limits = json!({"cpu": "200m", "memory": "256Mi"});
    let guaranteed = json!({"limits": limits});
    let burstable = json!({"requests": {"cpu": "150m"}, "limits": limits});
    for (index, (kind, spec, violation)) in rules().into_iter().enumerate() {
        let namespace = format!("rule-{index}");
        create_namespace(&client, &namespace, json!({})).await?;
        let metadata = json!({"name": "rule"});
        let rule = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec});
        cluster.apply_in(&namespace, vec![rule.clone()]).await?;
        let mut violating = pod(&namespace, "a", json!({"resources": violation}));
        violating["metadata"]["labels"] = json!({});
        wait::until("the rule is enforced", SETTLE_TIMEOUT, async || {
            ensure!(dry_run(&client, &violating).await?.is_err(), "{rule}");
            Ok(())
        })
        .await?;
        for (resources, class) in [(&guaranteed, "Guaranteed"), (&burstable, "Burstable")] {
            let admitted = check_admitted(&client, &namespace, resources, class).await;
            admitted.with_context(|| format!("a {class} pod under {rule}"))?;
        }
    }
    check_admitted(&client, "plain", &guaranteed, "Guaranteed").await?;
    check_admitted(&client, "plain", &json!({}), "BestEffort").await
}

async fn check_admitted(
    client: &kube::Client,
    namespace: &str,
    resources: &Value,
    class: &str,
) -> anyhow::Result<()> {
    for (sidecar, native) in [("native", "true"), ("native", "false"), ("envoy", "true")] {
        let mut pod = pod(namespace, "a", json!({"resources": resources}));
        pod["metadata"]["annotations"] =
            json!({"maille.dev/sidecar": sidecar, "config.maille.dev/native-sidecar": native});
        let admitted = wait::until("the pod is admitted", SETTLE_TIMEOUT, async || {
            dry_run(client, &pod).await?.map_err(anyhow::Error::msg)
        });
        let pod = admitted.await?;
        let injected = &pod["metadata"]["annotations"]["maille.dev/injected"];
        ensure!(injected == sidecar, "not injected: {pod}");
        ensure!(pod["status"]["qosClass"] == class, "not {class}: {pod}");
    }
    Ok(())
}
