//! `maille proxies`: every sidecar that any controller knows, who is behind, and what was refused.

mod agents;

use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use crate::args::operate::Proxies;
use crate::cluster::Cluster;
use crate::failure::{Failure, Outcome};
use crate::printer::{Printer, Rows, or_dash, say, time};

pub(super) use agents::{merge_previews, merge_streams};

/// A controller that has heard nothing of the others for so long says itself that it is cut off.
const SILENCE_MILLIS: u64 = 30_000;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Proxy {
    node: String,
    kind: String,
    version: String,
    spiffe_id: String,
    controller: String,
    clean_through: u64,
    behind_seconds: u64,
    last_nack: String,
    certificate_not_after: String,
    resources: u64,
    resource_bytes: u64,
    connected_at: String,
    older_level: u32,
}

pub(super) async fn run(args: &Proxies, cluster: &Cluster, printer: Printer) -> Outcome {
    let answer = cluster
        .call(async |mut client| Ok(client.proxies(api::ProxiesRequest {}).await?.into_inner()))
        .await;
    let answer =
        answer.map_err(|status| Failure::from_status("cannot list the proxies", &status, &[]))?;
    say_silent(&answer.silent_controllers);
    if let Some(doubt) = answer.state.as_ref().and_then(doubt) {
        say(&doubt);
    }
    let proxies = merge_streams(answer.proxies).into_iter();
    let mut proxies = proxies.map(proxy).collect::<Vec<_>>();
    if let Some(namespace) = &args.namespace {
        proxies.retain(|proxy| proxy.node.split('/').next() == Some(namespace));
        if proxies.is_empty() {
            say(&format!(
                "no proxies found in {namespace}; omit -n to list all namespaces"
            ));
        }
    }
    printer.result(&proxies, || table(&proxies))
}

/// Names the controllers that did not answer, whose clients nobody knows.
pub(super) fn say_silent(controllers: &[String]) {
    for controller in controllers {
        say(&format!(
            "{controller} did not respond: proxies connected to it are missing, or appear disconnected"
        ));
    }
}

/// Why an answer may be wrong that nobody is behind: whoever gave it may be behind itself.
fn doubt(state: &api::ReadState) -> Option<String> {
    (state.age_millis >= SILENCE_MILLIS).then(|| {
        format!(
            "{} has been partitioned from the other controllers for {} s: it still serves its proxies, but its configuration and theirs may be stale; run `maille check` for advice",
            state.controller,
            state.age_millis / 1_000
        )
    })
}

fn proxy(proxy: api::Proxy) -> Proxy {
    Proxy {
        node: proxy.node,
        kind: proxy.kind,
        version: proxy.version,
        spiffe_id: proxy.spiffe_id,
        controller: proxy.controller,
        clean_through: proxy.clean_through,
        behind_seconds: proxy.behind_seconds,
        last_nack: proxy.last_nack,
        certificate_not_after: time(proxy.certificate_not_after),
        resources: proxy.resources,
        resource_bytes: proxy.resource_bytes,
        connected_at: time(proxy.connected_at),
        older_level: proxy.older_level,
    }
}

fn table(proxies: &[Proxy]) -> Rows {
    let first = [
        "workload",
        "identity",
        "controller",
        "acked index",
        "lag",
        "last rejection",
    ];
    let mut rows = Rows::new(first).wide([
        "kind",
        "version",
        "certificate expires",
        "resources",
        "bytes",
        "connected",
        "outdated feature level",
    ]);
    for proxy in proxies {
        rows.push([
            proxy.node.clone(),
            proxy.spiffe_id.clone(),
            or_dash(&proxy.controller),
            proxy.clean_through.to_string(),
            format!("{}s", proxy.behind_seconds),
            or_dash(&proxy.last_nack),
            proxy.kind.clone(),
            proxy.version.clone(),
            proxy.certificate_not_after.clone(),
            proxy.resources.to_string(),
            proxy.resource_bytes.to_string(),
            proxy.connected_at.clone(),
            match proxy.older_level {
                0 => or_dash(""),
                level => level.to_string(),
            },
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_controller_that_is_cut_off_is_doubted() {
        let said = |age_millis| {
            doubt(&api::ReadState {
                age_millis,
                controller: "c3".into(),
                ..Default::default()
            })
        };
        assert_eq!(said(250), None);
        let text = said(95_400).unwrap_or_default();
        assert!(text.starts_with("c3 has been partitioned"), "{text}");
        assert!(text.contains("for 95 s"), "{text}");
    }
}
