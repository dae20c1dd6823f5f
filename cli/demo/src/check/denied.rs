//! Checks authorization: a denied identity gets 403, and the sidecar's metrics count it by
//! identity.

use cli_core::failure::Outcome;
use serde_json::json;

use crate::demo::{self, GUEST, NO_GUESTS, PRIVATE_PATH, WEB, Workload};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::DemoCheck;

/// Number of requests per case.
const REQUESTS: u64 = 100;
/// The sidecar's counter of accepted connections, opaque streams included.
pub(super) const TCP_OPENED: &str = "maille_connections_total";
/// The sidecar's counter of authorization decisions.
const AUTHZ_DECISIONS: &str = "maille_authorizations_total";
/// Regexes for the name suffixes of Envoy's denial counters: denied requests, handshakes rejected
/// by an opaque port's rules, and plaintext connections to such a port.
const ENVOY_DENIED: [&str; 3] = [
    "rbac.denied",
    "^listener.*ssl.fail_verify_san",
    "^tcp.denied.downstream_cx_total",
];

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let load = |path: &str| LoadSpec {
        path: format!("{path}/page"),
        ..LoadSpec::http(REQUESTS)
    };
    let (private, public) = (load(PRIVATE_PATH), load("/public"));
    let servers = WEB.set().api;
    let before = count_denials(mesh, &servers, NO_GUESTS, &GUEST).await?;
    let denied = mesh.run_load(&GUEST, demo::API, &private).await?;
    let after = count_denials(mesh, &servers, NO_GUESTS, &GUEST).await?;
    let counted = after.saturating_sub(before);
    let public = mesh.run_load(&GUEST, demo::API, &public).await?;
    let other_client = mesh.run_load(&WEB, demo::API, &private).await?;
    let failed = denied.failed + denied.ok + public.unsuccessful() + other_client.unsuccessful();
    let passed = denied.refused == REQUESTS && failed == 0 && counted >= REQUESTS;
    let detail = json!({
        "identity": GUEST.identity(),
        "status": 403,
        "inMetrics": counted,
        "sameIdentityElsewhereOk": public.ok,
        "otherIdentityOk": other_client.ok,
        "errors": ([denied.errors, public.errors, other_client.errors].concat()),
    });
    let sent = denied.sent + public.sent + other_client.sent;
    let check = DemoCheck::new("denied-identity", passed, detail);
    Ok(vec![check.counts(sent, failed, denied.refused)])
}

/// Counts a client's requests and connections that the servers' sidecars denied by `policy`.
/// Envoy's counters include all denials.
pub(super) async fn count_denials(
    mesh: &DemoMesh,
    servers: &[Workload],
    policy: &str,
    client: &Workload,
) -> Outcome<u64> {
    let identity = client.identity();
    let labels = [policy, "decision=\"deny\"", &identity];
    let mut count = 0;
    for server in servers {
        let metrics = mesh.context.metrics(server).await?;
        count += sum_series(&metrics, AUTHZ_DECISIONS, &labels);
        for counter in ENVOY_DENIED {
            count += mesh.context.envoy_counter(server, counter).await?;
        }
    }
    Ok(count)
}

/// Sums the series of a counter that have all of `labels`.
pub(super) fn sum_series(metrics: &str, name: &str, labels: &[&str]) -> u64 {
    let series = metrics
        .lines()
        .filter(|line| line.split('{').next() == Some(name));
    let matching = series.filter(|line| labels.iter().all(|label| line.contains(label)));
    matching
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .map(|value| value as u64)
        .sum()
}

#[cfg(test)]
mod tests {
    use super::sum_series;

    #[test]
    fn only_matching_series_are_summed() {
        let metrics = "# TYPE a counter\na_total{who=\"x\",what=\"deny\"} 3\na_total{who=\"y\",what=\"deny\"} 4\nab_total{who=\"x\",what=\"deny\"} 9\n";
        assert_eq!(sum_series(metrics, "a_total", &["deny"]), 7);
        assert_eq!(sum_series(metrics, "a_total", &["x", "deny"]), 3);
        assert_eq!(sum_series(metrics, "a_total", &["z"]), 0);
    }
}
