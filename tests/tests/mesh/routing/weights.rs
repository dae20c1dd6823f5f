//! Weighted backends of `HTTPRoute` and `TCPRoute`.

use std::collections::BTreeMap;

use anyhow::ensure;
use maille_tests::mesh::{Mesh, await_ok, object, send_line};
use maille_tests::sidecar::SidecarKind;
use serde_json::{Value, json};

for_each_kind!(a_service_without_endpoints_is_unavailable_and_one_that_comes_is_used);

#[tokio::test(flavor = "multi_thread")]
async fn native_sidecars_split_requests() -> anyhow::Result<()> {
    backends_get_their_shares_of_requests([SidecarKind::Native; 2]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn native_sidecars_split_connections() -> anyhow::Result<()> {
    backends_get_their_shares_of_connections([SidecarKind::Native; 2]).await
}

/// In CI, the `demo` suite covers Envoy's route weights.
mod full_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn envoy_splits_requests() -> anyhow::Result<()> {
        backends_get_their_shares_of_requests([SidecarKind::Envoy; 2]).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn envoy_splits_connections() -> anyhow::Result<()> {
        backends_get_their_shares_of_connections([SidecarKind::Envoy; 2]).await
    }
}

/// The sample size for cases with a random outcome.
const REQUESTS: usize = 2_000;

/// Five standard deviations of a sampled share: 3.4 points at 10%, 5.6 at 50%, and 0 at 100%.
fn tolerance(share: f64) -> f64 {
    5.0 * (share * (1.0 - share) / REQUESTS as f64).sqrt()
}

/// A name, the backends, and the expected shares.
type Case = (&'static str, Vec<Value>, Vec<(&'static str, f64)>);

/// The key for requests without a response.
const REFUSED: &str = "refused";

/// Returns the shares by server, or by status for a proxy's own responses. Each request uses a new
/// connection.
async fn shares(
    listen: std::net::SocketAddr,
    requests: usize,
) -> anyhow::Result<BTreeMap<String, f64>> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..requests {
        let key = match send_line(listen, "GET /").await {
            Ok(response) if response.status == 200 => response.echoed()?.field("server"),
            Ok(response) => response.status.to_string(),
            Err(_) => REFUSED.to_owned(),
        };
        *counts.entry(key).or_default() += 1;
    }
    Ok(counts
        .into_iter()
        .map(|(key, count)| (key, count as f64 / requests as f64))
        .collect())
}

async fn backends_get_their_shares_of_requests(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    backends_get_their_shares(kinds, "http", "HTTPRoute", ["503", "500"]).await
}

async fn backends_get_their_shares_of_connections(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    backends_get_their_shares(kinds, "tcp", "TCPRoute", [REFUSED; 2]).await
}

/// `empty` is the expected result for a Service without endpoints, and `none` for no backend at
/// all.
async fn backends_get_their_shares(
    kinds: [SidecarKind; 2],
    protocol: &str,
    route: &str,
    [empty, none]: [&'static str; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, protocol, &["one", "two", "three"]).await?;
    let backend = |name: &str, weight: Option<u32>| match weight {
        Some(weight) => json!({"name": name, "port": 80, "weight": weight}),
        None => json!({"name": name, "port": 80}),
    };
    let cases: Vec<Case> = vec![
        (
            "split",
            vec![backend("one", Some(90)), backend("two", Some(10))],
            vec![("one", 0.9), ("two", 0.1)],
        ),
        (
            "default",
            vec![
                backend("one", None),
                backend("two", Some(1)),
                backend("three", Some(2)),
            ],
            vec![("one", 0.25), ("two", 0.25), ("three", 0.5)],
        ),
        (
            "zero",
            vec![backend("one", Some(0)), backend("two", Some(7))],
            vec![("two", 1.0)],
        ),
        (
            "half-empty",
            vec![backend("one", Some(3)), backend("empty", Some(1))],
            vec![("one", 0.75), (empty, 0.25)],
        ),
        (
            "empty-only",
            vec![backend("empty", None)],
            vec![(empty, 1.0)],
        ),
        ("none", vec![], vec![(none, 1.0)]),
    ];
    let services: Vec<(&str, &str)> = cases
        .iter()
        .map(|case| (case.0, "one"))
        .chain([("one", "one"), ("two", "two"), ("three", "three")])
        .collect();
    let listeners = mesh.add_services(protocol, &services).await?;
    mesh.add_services(protocol, &[("empty", "nobody")]).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let routes: Vec<String> = cases
        .iter()
        .map(|(name, backends, _)| {
            let parent = json!({"kind": "Service", "name": name});
            let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": backends}]});
            object(route, name, &spec)
        })
        .collect();
    mesh.apply(&routes.join("\n---\n")).await?;
    for ((name, _, expected), listen) in cases.iter().zip(&listeners) {
        let certain = expected.len() == 1;
        let actual = shares(*listen, if certain { 50 } else { REQUESTS }).await?;
        let is_within = expected.iter().all(|(key, share)| {
            (actual.get(*key).copied().unwrap_or_default() - share).abs() <= tolerance(*share)
        });
        ensure!(
            is_within && actual.len() == expected.len(),
            "{name}: expected {expected:?}, found {actual:?}"
        );
    }
    Ok(())
}

async fn a_service_without_endpoints_is_unavailable_and_one_that_comes_is_used(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let listen = mesh.add_services("http", &[("empty", "late")]).await?[0];
    let response = send_line(listen, "GET /").await?;
    ensure!(
        response.status == 503,
        "{} {}",
        response.status,
        response.body
    );
    let plan = maille_tests::sidecar::SidecarSpec::server(
        maille_tests::mesh::NAMESPACE,
        "late",
        "http",
        maille_tests::ports::free(),
    );
    mesh.add_server(plan).await?;
    await_ok(listen).await?;
    ensure!(mesh.application("late").requests() > 0);
    Ok(())
}
