//! `maille ca change-trust-domain`: drives the change, and reports its progress.

use std::time::{Duration, Instant};

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, eprint, pluralize};
use serde::Serialize;
use xds_api::maille::v1 as api;

use crate::convergence;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ChangeOutput<'a> {
    trust_domain: &'a str,
    /// The number of connected proxies, which all have the new name.
    proxies: u32,
}

pub(super) async fn change(
    request: &api::ChangeTrustDomainRequest,
    limit: Duration,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let (name, deadline) = (request.trust_domain.as_str(), Instant::now() + limit);
    let (mut reported, mut complete) = (String::new(), 0);
    loop {
        let call = async |mut client: Client| client.change_trust_domain(request.clone()).await;
        let response = cluster.request("cannot change the trust domain", call);
        let response = response.await?;
        let waiting = response.waiting.unwrap_or_default();
        // A proxy is briefly missing from the list while it reconnects with its new certificate.
        complete = if response.is_current && waiting.behind == 0 {
            complete + 1
        } else {
            0
        };
        if complete == 2 {
            convergence::warn_unreachable(&waiting.silent_controllers);
            let output = ChangeOutput {
                trust_domain: name,
                proxies: waiting.clients,
            };
            let text = format!(
                "the trust domain is {name}; keep the original one in configuration files and Helm values\n"
            );
            return printer.text(&output, || text);
        }
        let progress = describe(name, response.is_current, &waiting);
        if waiting.behind > 0 && Instant::now() >= deadline {
            let hint = if response.is_current {
                "their certificates stay valid within this mesh, and their logs show why they do not renew"
            } else {
                "no certificate has changed; run the command again once they are connected, or with --force if they are stopped or gone"
            };
            return Err(Failure::failed(format!("timed out {progress}")).hint(hint));
        }
        if waiting.behind > 0 && progress != reported {
            eprint(&progress);
            reported = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(name: &str, is_current: bool, waiting: &api::AwaitLiveResponse) -> String {
    let action = if is_current {
        "get certificates for"
    } else {
        "accept"
    };
    let nodes = waiting.laggards.iter().take(convergence::MAX_LISTED);
    let nodes: Vec<String> = if is_current {
        nodes.map(|proxy| proxy.node.clone()).collect()
    } else {
        nodes.map(convergence::describe_laggard).collect()
    };
    format!(
        "waiting for {} of {} to {action} {name}, such as {}",
        waiting.behind,
        pluralize(waiting.clients, "proxy", "proxies"),
        nodes.join(", ")
    )
}
