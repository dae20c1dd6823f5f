//! Finds socket load balancing in the settings of Cilium and Calico. This needs no meshed pod, and
//! can name the setting to change.

use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{ConfigMap, DaemonSet, ObjectExt, entry};
use cli_core::util::json::ValueExt;
use serde_json::Value;

use super::plugins;
use crate::commands::check::{CheckId, Finding};

/// Returns `None` if the cluster has neither Cilium nor Calico. It has both during a migration.
pub(in crate::commands::check) async fn finding(
    kubernetes: &Kubernetes,
) -> Outcome<Option<Finding>> {
    let (cilium, agents, felix) = tokio::join!(
        plugins::cilium_configs(kubernetes),
        plugins::calico_agents(kubernetes),
        plugins::felix_configurations(kubernetes),
    );
    let mut findings: Vec<Finding> = cilium.iter().flatten().map(check_cilium).collect();
    if let Ok(felix) = &felix {
        findings.extend(check_calico(agents.as_deref().unwrap_or_default(), felix));
    }
    let worst = findings.into_iter().min_by_key(Finding::passed);
    // A failed query does not hide a fault that the others show.
    if !worst.as_ref().is_some_and(Finding::is_failed) {
        cilium.and(agents).and(felix)?;
    }
    Ok(worst)
}

/// Accepts the spellings of Cilium and of Felix.
pub(in crate::commands::check) fn is_true(value: Option<&str>) -> bool {
    let value = value.unwrap_or_default().to_lowercase();
    matches!(&*value, "true" | "t" | "1" | "yes" | "y")
}

fn check_cilium(config: &ConfigMap) -> Finding {
    let setting = |key: &str| entry(&config.data, key);
    // Older versions use `strict` or `probe`. Replacing kube-proxy enables socket load balancing
    // regardless of `bpf-lb-sock`.
    let replacement = setting("kube-proxy-replacement");
    let balances = is_true(replacement)
        || matches!(replacement, Some("strict" | "probe"))
        || is_true(setting("bpf-lb-sock"));
    let remedy = format!(
        "set `socketLB.hostNamespaceOnly=true` in its Helm values, or `bpf-lb-sock-hostns-only` in ConfigMap {}, and restart its agents",
        config.qualified_name()
    );
    let exempts_pods = is_true(setting("bpf-lb-sock-hostns-only"));
    to_finding("Cilium", balances && !exempts_pods, &remedy)
}

/// Checks each DaemonSet with the default FelixConfiguration, and with that of each node.
fn check_calico(agents: &[DaemonSet], configurations: &[Value]) -> Vec<Finding> {
    if agents.is_empty() && configurations.is_empty() {
        return Vec::new();
    }
    let absent = [DaemonSet::default()];
    let default = configurations
        .iter()
        .find(|it| it["metadata"]["name"] == "default");
    let default = default.unwrap_or(&Value::Null);
    let is_for_node = |it: &&Value| it["metadata"]["name"].text().starts_with("node.");
    let agents = if agents.is_empty() {
        &absent[..]
    } else {
        agents
    };
    let mut findings = Vec::new();
    for node in [default]
        .into_iter()
        .chain(configurations.iter().filter(is_for_node))
    {
        findings.extend(agents.iter().map(|agent| check_felix(agent, node, default)));
    }
    findings
}

/// Felix prefers its environment to its node's FelixConfiguration, and that to the default one.
/// Its eBPF mode balances at connect time by default. Versions before 3.27 use another setting.
fn check_felix(agent: &DaemonSet, node: &Value, default: &Value) -> Finding {
    let variable = |field: &str| {
        let wanted = format!("FELIX_{field}");
        let variables = plugins::container(agent, plugins::FELIX_CONTAINER)?
            .env
            .as_ref()?;
        let found = variables
            .iter()
            .rfind(|it| it.name.eq_ignore_ascii_case(&wanted));
        found?.value.clone()
    };
    let setting = |field: &str| {
        let configured = node["spec"].get(field).or(default["spec"].get(field));
        // A switch is a boolean there.
        let as_text = |it: &Value| it.as_str().map_or_else(|| it.to_string(), str::to_owned);
        variable(field).or(configured.map(as_text))
    };
    let mode = "bpfConnectTimeLoadBalancing";
    let exempts_pods = match setting(mode) {
        Some(mode) => mode.eq_ignore_ascii_case("Disabled"),
        None => setting("bpfConnectTimeLoadBalancingEnabled").is_some_and(|it| !is_true(Some(&it))),
    };
    let remedy = if variable(mode).is_some() {
        format!(
            "set FELIX_BPFCONNECTTIMELOADBALANCING=Disabled and FELIX_BPFHOSTNETWORKEDNATWITHOUTCTLB=Enabled in DaemonSet {}",
            agent.qualified_name()
        )
    } else {
        format!(
            "set `{mode}: Disabled` and `bpfHostNetworkedNATWithoutCTLB: Enabled` in its FelixConfiguration `{}`",
            node["metadata"]["name"].as_str().unwrap_or("default")
        )
    };
    to_finding(
        "Calico",
        is_true(setting("bpfEnabled").as_deref()) && !exempts_pods,
        &remedy,
    )
}

fn to_finding(network: &str, balances: bool, remedy: &str) -> Finding {
    Finding::new(
        CheckId::ServicesSeen,
        !balances,
        format!("{network} leaves load balancing to the sidecars"),
        format!(
            "{network} load-balances at the socket level inside pods, before the sidecar sees the Service address, so routes and policies for Services have no effect; {remedy}"
        ),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::check::testing::typed;

    #[test]
    fn cilium_socket_load_balancing_fails_and_names_the_setting() {
        let check = |settings: Value, passed: bool| {
            let finding = check_cilium(&typed(&json!({"data": settings})));
            assert_eq!(finding.passed(), passed, "{settings}");
            let remedy = finding.detail.contains("socketLB.hostNamespaceOnly=true");
            assert_eq!(remedy, !passed, "{finding:?}");
        };
        check(json!({}), true);
        check(json!({"kube-proxy-replacement": "false"}), true);
        check(json!({"kube-proxy-replacement": "true"}), false);
        check(json!({"kube-proxy-replacement": "strict"}), false);
        check(json!({"bpf-lb-sock": "true"}), false);
        let host_only = |value: &str| json!({"kube-proxy-replacement": "true", "bpf-lb-sock-hostns-only": value});
        check(host_only("false"), false);
        check(host_only("true"), true);
    }

    #[test]
    fn calico_balances_inside_pods_only_in_ebpf_mode() {
        let check = |settings: Value, passed: bool| {
            let finding = check_felix(
                &DaemonSet::default(),
                &Value::Null,
                &json!({"spec": settings}),
            );
            assert_eq!(finding.passed(), passed, "{settings}");
            let remedy = finding
                .detail
                .contains("bpfConnectTimeLoadBalancing: Disabled");
            assert_eq!(remedy, !passed, "{finding:?}");
        };
        check(json!({}), true);
        check(json!({"bpfEnabled": false}), true);
        check(json!({"bpfEnabled": true}), false);
        let with_mode =
            |mode: &str| json!({"bpfEnabled": true, "bpfConnectTimeLoadBalancing": mode});
        check(with_mode("TCP"), false);
        check(with_mode("Disabled"), true);
        let older = json!({"bpfEnabled": true, "bpfConnectTimeLoadBalancingEnabled": false});
        check(older, true);
    }

    #[test]
    fn felix_prefers_its_environment_and_then_its_nodes_configuration() {
        let check = |env: Value, configurations: &[Value], expected: &str| {
            let pod = json!({"containers": [{"name": "calico-node", "env": env}]});
            let agent = json!({"spec": {"template": {"spec": pod}}});
            let findings = check_calico(&[typed(&agent)], configurations);
            let worst = findings.iter().min_by_key(|it| it.passed());
            assert!(
                worst.is_some_and(|it| it.detail.contains(expected)),
                "{findings:?}"
            );
        };
        let ebpf = |value: &str| json!({"name": "FELIX_BPFENABLED", "value": value});
        let felix = |name: &str, mode: &str| json!({"metadata": {"name": name}, "spec": {"bpfEnabled": true, "bpfConnectTimeLoadBalancing": mode}});
        let disabled = || felix("default", "Disabled");
        check(json!([ebpf("True")]), &[], "`default`");
        check(json!([ebpf("true")]), &[disabled()], "leaves");
        check(json!([ebpf("false")]), &[felix("default", "TCP")], "leaves");
        check(json!([]), &[disabled(), felix("node.a", "TCP")], "`node.a`");
        let mode = json!({"name": "FELIX_BPFConnectTimeLoadBalancing", "value": "TCP"});
        check(json!([mode]), &[disabled()], "in DaemonSet");
    }
}
