//! Detects socket-level load balancing by Cilium or Calico, which hides the Service address from
//! the sidecar.

use serde_json::Value;

use super::{CheckId, Finding};
use crate::failure::Outcome;
use crate::kubernetes::Kubernetes;

/// Cilium's agent configuration.
const CILIUM: &str = "/api/v1/namespaces/kube-system/configmaps/cilium-config";
/// Calico's Felix configuration.
const CALICO: &str = "/apis/crd.projectcalico.org/v1/felixconfigurations/default";

/// Returns `None` if the cluster has neither Cilium nor Calico.
pub(super) async fn finding(kubernetes: &Kubernetes) -> Outcome<Option<Finding>> {
    if let Some(settings) = kubernetes.get(CILIUM).await? {
        return Ok(Some(check_cilium(&settings["data"])));
    }
    let settings = kubernetes.get(CALICO).await?;
    Ok(settings.map(|settings| check_calico(&settings["spec"])))
}

fn check_cilium(settings: &Value) -> Finding {
    let is = |name: &str, values: &[&str]| {
        let value = settings[name].as_str();
        value.is_some_and(|value| values.contains(&value))
    };
    // Older versions use `strict` or `probe`. Replacing kube-proxy enables socket-level load
    // balancing regardless of `bpf-lb-sock`.
    let balances =
        is("kube-proxy-replacement", &["true", "strict", "probe"]) || is("bpf-lb-sock", &["true"]);
    let exempts_pods = is("bpf-lb-sock-hostns-only", &["true"]);
    to_finding(
        "Cilium",
        balances && !exempts_pods,
        "set `socketLB.hostNamespaceOnly=true` in its Helm values, and restart its agents",
    )
}

/// Checks Calico, whose eBPF mode balances at connect time by default. Versions before 3.27 use
/// another setting.
fn check_calico(settings: &Value) -> Finding {
    let exempts_pods = match settings["bpfConnectTimeLoadBalancing"].as_str() {
        Some(mode) => mode == "Disabled",
        None => settings["bpfConnectTimeLoadBalancingEnabled"] == false,
    };
    to_finding(
        "Calico",
        settings["bpfEnabled"] == true && !exempts_pods,
        "set `bpfConnectTimeLoadBalancing: Disabled` and `bpfHostNetworkedNATWithoutCTLB: Enabled` in its FelixConfiguration `default`",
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

    #[test]
    fn cilium_socket_load_balancing_fails_and_names_the_setting() {
        let check = |settings: Value, passed: bool| {
            let finding = check_cilium(&settings);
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
            let finding = check_calico(&settings);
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
}
