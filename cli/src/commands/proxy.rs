//! `maille proxy`: queries the admin port of one sidecar, on this machine or in a pod.

mod logs;
mod target;

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::kubernetes::{Kubernetes, PodPort};
use cli_core::printer::{Printer, eprint, print_data};
use cli_core::util::http_client::{exchange, exchange_over};
use http::{Method, StatusCode};
use serde_json::Value;

use crate::args::operate::{Proxy, ProxyAction};
use xds_api::ports;

/// The sidecar's admin port in a pod.
const ADMIN_PORT: u16 = ports::PROXY_ADMIN;

/// The sidecar to query.
enum AdminTarget<'a> {
    Address(&'a str),
    Pod(PodPort),
}

pub(super) async fn run(args: &Proxy, cluster: &KubernetesArgs, printer: Printer) -> Outcome {
    let sidecar = match &args.pod {
        None => AdminTarget::Address(&args.address),
        Some(pod) => {
            let kubernetes = Kubernetes::open(cluster).await?;
            let pod = target::pod_name(&kubernetes, &args.namespace, pod).await?;
            AdminTarget::Pod(kubernetes.port(&args.namespace, &pod, ADMIN_PORT))
        }
    };
    match &args.action {
        ProxyAction::Config => print_json(&sidecar, "/config", printer).await,
        ProxyAction::Status => print_json(&sidecar, "/status", printer).await,
        ProxyAction::Metrics => {
            print_data(&request(&sidecar, Method::GET, "/metrics", String::new()).await?)
        }
        ProxyAction::Logs { follow } => match &sidecar {
            AdminTarget::Pod(port) => {
                logs::print(
                    &Kubernetes::open(cluster).await?,
                    &args.namespace,
                    port.pod(),
                    *follow,
                )
                .await
            }
            AdminTarget::Address(_) => {
                Err(Failure::new(Exit::Usage, "`maille proxy logs` needs --pod")
                    .hint("on a host, read the sidecar's log with `journalctl`"))
            }
        },
        ProxyAction::LogLevel { filter: None } => {
            let filter = request(&sidecar, Method::GET, "/log-level", String::new()).await?;
            print_data(&format!("{}\n", filter.trim_end()))
        }
        ProxyAction::LogLevel {
            filter: Some(filter),
        } => {
            request(&sidecar, Method::PUT, "/log-level", filter.clone()).await?;
            eprint(&format!(
                "log filter set to {filter} until the sidecar restarts"
            ));
            Ok(())
        }
    }
}

async fn print_json(sidecar: &AdminTarget<'_>, path: &str, printer: Printer) -> Outcome {
    let text = request(sidecar, Method::GET, path, String::new()).await?;
    let value =
        serde_json::from_str::<Value>(&text).context("cannot parse the sidecar's response")?;
    printer.text(&value, || text.trim_end().to_string() + "\n")
}

async fn request(
    sidecar: &AdminTarget<'_>,
    method: Method,
    path: &str,
    body: String,
) -> Outcome<String> {
    let (context, hint, response) = match sidecar {
        AdminTarget::Address(address) => (
            format!("cannot query the sidecar at {address}"),
            "the admin port listens on the sidecar's loopback interface: run this command on the sidecar's host, pass --address, or pass --pod for a Kubernetes pod",
            exchange(address, method, path, body).await,
        ),
        AdminTarget::Pod(port) => {
            let context = format!("cannot query the sidecar of {port}");
            let stream = port.connect().await.map_err(|error| {
                Failure::new(Exit::Unreachable, context.clone())
                    .caused_by(error)
                    .hint("check with `kubectl get pods` that the pod is running; use -n to select its namespace")
            })?;
            let hint = "check that the pod has a sidecar; `maille check --proxy` checks all pods";
            let response = exchange_over(stream, "localhost", method, path, body).await;
            (context, hint, response)
        }
    };
    let (status, text) = response.map_err(|error| {
        Failure::new(Exit::Unreachable, context.clone())
            .caused_by(error)
            .hint(hint)
    })?;
    if status.is_success() {
        return Ok(text);
    }
    Err(status_failure(&context, status, &text))
}

/// Converts an error response. If the sidecar knows the endpoint, the body explains the error.
fn status_failure(context: &str, status: StatusCode, text: &str) -> Failure {
    let message = format!("{context}: {status}: {}", text.trim());
    let other_version = "check that the sidecar has the same version as maille";
    match status {
        StatusCode::FORBIDDEN => Failure::new(Exit::Denied, message),
        StatusCode::NOT_FOUND => Failure::new(Exit::NotFound, message).hint(other_version),
        StatusCode::METHOD_NOT_ALLOWED => Failure::new(Exit::Refused, message).hint(other_version),
        _ => Failure::new(Exit::Refused, message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_log_filter_is_not_blamed_on_versions() {
        let blames = |status| {
            let failure = status_failure("ask", status, "`=,=` is no filter\n");
            failure.to_string().contains("version")
        };
        assert!(!blames(StatusCode::BAD_REQUEST));
        assert!(blames(StatusCode::NOT_FOUND));
    }

    #[test]
    fn forbidden_maps_to_the_denied_exit_code() {
        let failure = status_failure("ask", StatusCode::FORBIDDEN, "only root may\n");
        assert_eq!(failure.exit(), Exit::Denied);
    }
}
