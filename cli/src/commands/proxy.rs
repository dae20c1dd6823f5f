//! `maille proxy`: asks one sidecar, on this machine or in a pod, over its admin port.

mod target;

use http::{Method, StatusCode};
use serde_json::Value;

use crate::args::ClusterReach;
use crate::args::operate::{Proxy, ProxyAction};
use crate::failure::{Exit, Failure, Outcome};
use crate::http_client::{exchange, exchange_over};
use crate::kubernetes::{Kubernetes, PodPort};
use crate::printer::{Printer, data, say};

/// Where a sidecar serves its admin port in its pod.
const ADMIN_PORT: u16 = 4790;

/// The sidecar that is asked.
enum Sidecar<'a> {
    At(&'a str),
    In(PodPort),
}

pub(super) async fn run(args: &Proxy, reach: &ClusterReach, printer: Printer) -> Outcome {
    let sidecar = match &args.pod {
        None => Sidecar::At(&args.address),
        Some(pod) => {
            let kubernetes = Kubernetes::open(reach).await?;
            let pod = target::pod_name(&kubernetes, &args.namespace, pod).await?;
            Sidecar::In(kubernetes.port(&args.namespace, &pod, ADMIN_PORT))
        }
    };
    match &args.action {
        ProxyAction::Config => json(&sidecar, "/config", printer).await,
        ProxyAction::Status => json(&sidecar, "/status", printer).await,
        ProxyAction::Metrics => data(&ask(&sidecar, Method::GET, "/metrics", String::new()).await?),
        ProxyAction::LogLevel { filter: None } => {
            let filter = ask(&sidecar, Method::GET, "/log-level", String::new()).await?;
            data(&format!("{}\n", filter.trim_end()))
        }
        ProxyAction::LogLevel {
            filter: Some(filter),
        } => {
            ask(&sidecar, Method::PUT, "/log-level", filter.clone()).await?;
            say(&format!(
                "log filter set to {filter} until the sidecar restarts"
            ));
            Ok(())
        }
    }
}

async fn json(sidecar: &Sidecar<'_>, path: &str, printer: Printer) -> Outcome {
    let text = ask(sidecar, Method::GET, path, String::new()).await?;
    let value = serde_json::from_str::<Value>(&text)
        .map_err(|error| Failure::failed("cannot parse the sidecar's response").caused_by(error))?;
    printer.text(&value, || text.trim_end().to_string() + "\n")
}

async fn ask(sidecar: &Sidecar<'_>, method: Method, path: &str, body: String) -> Outcome<String> {
    let (doing, next, answer) = match sidecar {
        Sidecar::At(address) => (
            format!("cannot query the sidecar at {address}"),
            "the admin port listens on the sidecar's loopback interface: run this command on the sidecar's host, pass --address, or pass --pod for a Kubernetes pod",
            exchange(address, method, path, body).await,
        ),
        Sidecar::In(port) => {
            let doing = format!("cannot query the sidecar of {port}");
            let stream = port.connect().await.map_err(|error| {
                Failure::new(Exit::Unreachable, doing.clone())
                    .caused_by(error)
                    .next("check with `kubectl get pods` that the pod is running; use -n to select its namespace")
            })?;
            let next = "check that the pod has a sidecar; `maille check --proxy` checks all pods";
            let answer = exchange_over(stream, "localhost", method, path, body).await;
            (doing, next, answer)
        }
    };
    let (status, text) = answer.map_err(|error| {
        Failure::new(Exit::Unreachable, doing.clone())
            .caused_by(error)
            .next(next)
    })?;
    if status.is_success() {
        return Ok(text);
    }
    Err(refused(&doing, status, &text))
}

/// An answer that is none. Where the sidecar knows what is asked it says itself what is wrong with it.
fn refused(doing: &str, status: StatusCode, text: &str) -> Failure {
    let message = format!("{doing}: {status}: {}", text.trim());
    let other_version = "check that the sidecar has the same version as maille";
    match status {
        StatusCode::FORBIDDEN => Failure::new(Exit::Denied, message),
        StatusCode::NOT_FOUND => Failure::new(Exit::NotFound, message).next(other_version),
        StatusCode::METHOD_NOT_ALLOWED => Failure::new(Exit::Refused, message).next(other_version),
        _ => Failure::new(Exit::Refused, message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_log_filter_is_not_blamed_on_versions() {
        let blames = |status| {
            let failure = refused("ask", status, "`=,=` is no filter\n");
            failure.to_string().contains("version")
        };
        assert!(!blames(StatusCode::BAD_REQUEST));
        assert!(blames(StatusCode::NOT_FOUND));
    }

    #[test]
    fn who_may_only_look_is_told_by_the_exit_code() {
        let failure = refused("ask", StatusCode::FORBIDDEN, "only root may\n");
        assert_eq!(failure.exit(), Exit::Denied);
    }
}
