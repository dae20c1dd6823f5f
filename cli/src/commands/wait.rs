//! `--wait`: whether a change is live, and if not, at whom it hangs.

use std::time::Duration;

use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

use crate::cluster::Cluster;
use crate::failure::{Exit, Failure, Outcome};
use crate::printer::{counted, say, time};

use super::proxies::say_silent;

/// One call waits no longer, so that what hangs can be told in between.
const ROUND: Duration = Duration::from_secs(2);
/// Names in a line of progress.
const NAMED: usize = 3;

/// How long is waited where the user says nothing of it.
pub(super) const DEFAULT_LIMIT: Duration = Duration::from_secs(60);

/// Waits until every live client has acknowledged all up to an index.
pub(super) async fn until_live(cluster: &Cluster, index: u64, limit: Duration) -> Outcome {
    let deadline = Instant::now() + limit;
    // A request must return well within `--timeout`.
    let round = ROUND.min(cluster.timeout() / 2);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let request = api::AwaitLiveRequest {
            index,
            limit_millis: u32::try_from(left.min(round).as_millis()).unwrap_or(u32::MAX),
        };
        let answer = cluster
            .call(async |mut client| Ok(client.await_live(request).await?.into_inner()))
            .await;
        let answer = answer
            .map_err(|status| Failure::from_status("cannot wait for the proxies", &status, &[]))?;
        if answer.behind == 0 {
            say_silent(&answer.silent_controllers);
            say(&format!(
                "acknowledged by {} of {}",
                answer.clients,
                counted(answer.clients, "proxy", "proxies")
            ));
            return Ok(());
        }
        if let Some(refusal) = answer.laggards.iter().find(|one| one.refuses(index)) {
            return Err(refused(refusal));
        }
        if answer.unseen_refusals > 0 {
            return Err(refused_unseen(answer.unseen_refusals));
        }
        if Instant::now() >= deadline {
            say_silent(&answer.silent_controllers);
            return Err(late(&answer, index, limit));
        }
        say(&format!(
            "waiting for {} of {}: {}",
            answer.behind,
            counted(answer.clients, "proxy", "proxies"),
            names(&answer, NAMED)
        ));
    }
}

fn refused(proxy: &api::Proxy) -> Failure {
    let message = format!("{} rejected the change: {}", proxy.node, proxy.last_nack);
    Failure::new(Exit::Failed, message).next(
        "the proxy keeps its previous configuration; if the error names an object, fix the object or revert its last change; see `maille proxies`",
    )
}

fn late(answer: &api::AwaitLiveResponse, index: u64, limit: Duration) -> Failure {
    let message = format!(
        "timed out after {} s waiting for {} of {} to acknowledge mesh index {index}: {}",
        limit.as_secs_f64(),
        answer.behind,
        counted(answer.clients, "proxy", "proxies"),
        names(answer, answer.laggards.len())
    );
    Failure::new(Exit::Failed, message)
        .next("the change is in effect on the proxies that acknowledged it; see `maille proxies`")
}

fn refused_unseen(count: u32) -> Failure {
    let message = match count {
        1 => "a proxy that you cannot view rejected the change".to_owned(),
        _ => format!("{count} proxies that you cannot view rejected the change"),
    };
    Failure::new(Exit::Failed, message).next(
        "the previous configuration stays in effect there; ask a user who can view all namespaces to read the error with `maille proxies`",
    )
}

/// Those behind whom the caller may see, and how many others there are.
fn names(answer: &api::AwaitLiveResponse, most: usize) -> String {
    let mut named: Vec<String> = answer.laggards.iter().take(most).map(name).collect();
    let seen = answer.behind.saturating_sub(answer.unseen) as usize;
    let mut others = |count: usize, whom: &str| {
        let and = if named.is_empty() { "" } else { "and " };
        if count > 0 {
            named.push(format!("{and}{count} {whom}"));
        }
    };
    others(seen.saturating_sub(most.min(answer.laggards.len())), "more");
    others(answer.unseen as usize, "that you cannot view");
    named.join(", ")
}

/// Who is behind, and where it hangs.
pub(super) fn name(proxy: &api::Proxy) -> String {
    let absent = "not connected to any reachable controller";
    match (proxy.controller.as_str(), proxy.certificate_not_after) {
        ("", 0) => format!("{} ({absent})", proxy.node),
        ("", end) => format!(
            "{} ({absent}, certificate valid until {})",
            proxy.node,
            time(end)
        ),
        (controller, _) => format!(
            "{} (connected to {controller}, lagging by {} s)",
            proxy.node, proxy.behind_seconds
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_behind_are_named_with_where_they_hang() {
        let proxy = |node: &str, controller: &str| api::Proxy {
            node: node.to_owned(),
            controller: controller.to_owned(),
            behind_seconds: 4,
            ..Default::default()
        };
        let laggards = vec![proxy("a/b", "c1"), proxy("a/c", ""), proxy("a/d", "c2")];
        let mut answer = api::AwaitLiveResponse {
            behind: 3,
            laggards,
            ..Default::default()
        };
        let all = "a/b (connected to c1, lagging by 4 s), a/c (not connected to any reachable controller), a/d (connected to c2, lagging by 4 s)";
        assert_eq!(names(&answer, 3), all);
        assert_eq!(
            names(&answer, 1),
            "a/b (connected to c1, lagging by 4 s), and 2 more"
        );
        (answer.behind, answer.unseen) = (6, 3);
        assert_eq!(
            names(&answer, 3),
            format!("{all}, and 3 that you cannot view")
        );
        answer.laggards.clear();
        answer.behind = 3;
        assert_eq!(names(&answer, 3), "3 that you cannot view");
    }
}
