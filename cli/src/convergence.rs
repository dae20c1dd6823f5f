//! `--wait`: waits until all proxies ACK a change, and reports those that lag.

use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{eprint, format_time, pluralize};
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

/// The longest single long poll, after which the lagging proxies are printed once.
const MAX_POLL: Duration = Duration::from_secs(2);
/// Maximum number of proxies listed in a progress line.
pub(crate) const MAX_LISTED: usize = 3;

/// The timeout if the user specifies none.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The advice for a proxy's NACK.
pub(crate) const REJECTION_HINT: &str = "the proxy keeps its previous configuration; if the error names an object, fix the object or revert its last change; see `maille proxies`";

/// Implements `--wait`: waits as [`until_converged`] does if the user gave a `limit`.
pub(crate) async fn if_requested(
    cluster: &Cluster,
    index: u64,
    limit: Option<Duration>,
) -> Outcome {
    match limit {
        Some(limit) => until_converged(cluster, index, limit).await,
        None => Ok(()),
    }
}

/// Waits as [`await_acks`] does, and reports the result.
pub(crate) async fn until_converged(cluster: &Cluster, index: u64, limit: Duration) -> Outcome {
    report(&await_acks(cluster, index, limit).await?);
    Ok(())
}

/// Prints the result of a successful wait.
pub(crate) fn report(response: &api::AwaitLiveResponse) {
    warn_unreachable(&response.silent_controllers);
    if response.silent_hosts > 0 {
        let hosts = pluralize(response.silent_hosts, "silent host", "silent hosts");
        eprint(&format!("skipped {hosts}; see `maille get workloads -A`"));
    }
    eprint(&format!(
        "acknowledged by {} of {}",
        response.clients,
        pluralize(response.clients, "proxy", "proxies")
    ));
}

/// Waits until every live client has acknowledged all changes up to `index`.
pub(crate) async fn await_acks(
    cluster: &Cluster,
    index: u64,
    limit: Duration,
) -> Outcome<api::AwaitLiveResponse> {
    let deadline = Instant::now() + limit;
    // A request must return well within `--timeout`.
    let poll_timeout = MAX_POLL.min(cluster.timeout() / 2);
    let mut has_reported = false;
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let request = api::AwaitLiveRequest {
            index,
            limit_millis: u32::try_from(remaining.min(poll_timeout).as_millis())
                .unwrap_or(u32::MAX),
        };
        let call = async |mut client: Client| client.await_live(request).await;
        let response = cluster.request("cannot wait for the proxies", call).await?;
        if response.behind == 0 {
            return Ok(response);
        }
        if let Some(rejecting) = response.laggards.iter().find(|one| one.has_nacked(index)) {
            return Err(rejected(rejecting));
        }
        if response.unseen_refusals > 0 {
            return Err(rejected_hidden(response.unseen_refusals));
        }
        if Instant::now() >= deadline {
            warn_unreachable(&response.silent_controllers);
            return Err(timed_out(&response, index, limit));
        }
        if std::mem::replace(&mut has_reported, true) {
            continue;
        }
        eprint(&format!(
            "waiting for {} of {}: {}",
            response.behind,
            pluralize(response.clients, "proxy", "proxies"),
            describe_laggards(&response, MAX_LISTED)
        ));
    }
}

fn rejected(proxy: &api::Proxy) -> Failure {
    let message = format!("{} rejected the change: {}", proxy.node, proxy.last_nack);
    Failure::new(Exit::Failed, message).hint(REJECTION_HINT)
}

fn timed_out(response: &api::AwaitLiveResponse, index: u64, limit: Duration) -> Failure {
    let message = format!(
        "timed out after {} s waiting for {} of {} to acknowledge mesh index {index}: {}",
        limit.as_secs_f64(),
        response.behind,
        pluralize(response.clients, "proxy", "proxies"),
        describe_laggards(response, response.laggards.len())
    );
    Failure::new(Exit::Failed, message)
        .hint("the change is in effect on the proxies that acknowledged it; see `maille proxies`")
}

fn rejected_hidden(count: u32) -> Failure {
    let message = match count {
        1 => "a proxy that you cannot view rejected the change".to_owned(),
        _ => format!("{count} proxies that you cannot view rejected the change"),
    };
    Failure::new(Exit::Failed, message).hint(
        "the previous configuration stays in effect there; ask a user who can view all namespaces to read the error with `maille proxies`",
    )
}

/// Lists the lagging proxies that the caller can view, and counts the others.
fn describe_laggards(response: &api::AwaitLiveResponse, max: usize) -> String {
    let mut parts: Vec<String> = response
        .laggards
        .iter()
        .take(max)
        .map(describe_laggard)
        .collect();
    let visible = response.behind.saturating_sub(response.unseen) as usize;
    let mut others = |count: usize, label: &str| {
        let and = if parts.is_empty() { "" } else { "and " };
        if count > 0 {
            parts.push(format!("{and}{count} {label}"));
        }
    };
    others(
        visible.saturating_sub(max.min(response.laggards.len())),
        "more",
    );
    others(response.unseen as usize, "that you cannot view");
    parts.join(", ")
}

/// Describes a lagging proxy and its connection state.
pub(crate) fn describe_laggard(proxy: &api::Proxy) -> String {
    let absent = "not connected to any reachable controller";
    match (proxy.controller.as_str(), proxy.certificate_not_after) {
        ("", 0) => format!("{} ({absent})", proxy.node),
        ("", expiry) => format!(
            "{} ({absent}, certificate valid until {})",
            proxy.node,
            format_time(expiry)
        ),
        (controller, _) => format!(
            "{} (connected to {controller}, lagging by {} s)",
            proxy.node, proxy.behind_seconds
        ),
    }
}

/// Warns about controllers that did not respond, whose clients are unknown.
pub(crate) fn warn_unreachable(controllers: &[String]) {
    for controller in controllers {
        eprint(&format!(
            "{controller} did not respond: proxies connected to it are missing, or appear disconnected"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_proxies_are_listed_with_their_connection_state() {
        let proxy = |node: &str, controller: &str| api::Proxy {
            node: node.to_owned(),
            controller: controller.to_owned(),
            behind_seconds: 4,
            ..Default::default()
        };
        let laggards = vec![proxy("a/b", "c1"), proxy("a/c", ""), proxy("a/d", "c2")];
        let mut response = api::AwaitLiveResponse {
            behind: 3,
            laggards,
            ..Default::default()
        };
        let all = "a/b (connected to c1, lagging by 4 s), a/c (not connected to any reachable controller), a/d (connected to c2, lagging by 4 s)";
        assert_eq!(describe_laggards(&response, 3), all);
        assert_eq!(
            describe_laggards(&response, 1),
            "a/b (connected to c1, lagging by 4 s), and 2 more"
        );
        (response.behind, response.unseen) = (6, 3);
        assert_eq!(
            describe_laggards(&response, 3),
            format!("{all}, and 3 that you cannot view")
        );
        response.laggards.clear();
        response.behind = 3;
        assert_eq!(describe_laggards(&response, 3), "3 that you cannot view");
    }
}
