//! Reaches controllers on Kubernetes. The API server authenticates the user and forwards the ports.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::LocalBoxFuture;

use super::{Credentials, Endpoint, user_certificate};
use crate::args::connection::KubernetesArgs;
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;
use crate::kubernetes::objects::Pod;
use crate::kubernetes::pod::{is_ready, phase};
use crate::printer::eprint;
use crate::util::json::ValueExt;
use xds_api::ports;

/// The Secret with the fallback admin certificate from `maille-controller init`, for when no
/// controller can sign a user's request.
const SECRET: &str = "maille-admin";
/// The label selector for controller pods.
const CONTROLLER_SELECTOR: &str = "labelSelector=app.kubernetes.io%2Fname%3Dmaille-controller";
/// The port of the admin API.
const ADMIN_PORT: u16 = ports::CONTROLLER_ADMIN;

/// Returns the endpoints of the requested controller pods, or else of all, ready ones first.
///
/// # Errors
/// The cluster is unreachable, denies access, or has no such controller pod.
pub(super) fn endpoints<'a>(
    options: &'a KubernetesArgs,
    requested: &'a [String],
) -> LocalBoxFuture<'a, Outcome<Vec<Endpoint>>> {
    // Boxed, so that the future is compiled in this crate and not in each caller's.
    Box::pin(async move {
        let kubernetes = Kubernetes::open(options).await?;
        let namespace = &options.control_plane_namespace;
        let core = format!("/api/v1/namespaces/{namespace}");
        let pods = kubernetes
            .list_as(&format!("{core}/pods?{CONTROLLER_SELECTOR}"))
            .await
            .map_err(with_connect_hint)?;
        let names = by_readiness(&pods);
        if names.is_empty() {
            let message = format!("no controller is running in namespace {namespace}");
            return Err(Failure::new(Exit::NotFound, message)
            .hint("install Maille with `maille install | kubectl apply -f -`, or select another namespace with --control-plane-namespace or another cluster with --context"));
        }
        let names = select_pods(names, requested)?;
        let credentials = credentials(&kubernetes, &format!("{core}/secrets/{SECRET}")).await?;
        let port = |name: &String| kubernetes.port(namespace, name, ADMIN_PORT);
        let endpoint = |name| Endpoint::Pod(port(name), credentials.clone());
        Ok(names.iter().map(endpoint).collect())
    })
}

/// Names the roles to grant, instead of the first of their permissions that was missing.
fn with_connect_hint(failure: Failure) -> Failure {
    let hint = "check that you are logged in; to reach the controllers, you need your group in the chart value `users.groups`, or bindings to the ClusterRole and the Role `maille-connect`";
    failure.hint_if(Exit::Denied, hint)
}

/// Obtains a user certificate. Falls back to the admin Secret if the user can read it.
async fn credentials(kubernetes: &Kubernetes, secret: &str) -> Outcome<Credentials> {
    let failure = match user_certificate::request_certificate(kubernetes).await {
        Ok(credentials) => return Ok(credentials),
        Err(failure) => failure,
    };
    let Ok(Some(secret)) = kubernetes.get(secret).await else {
        return Err(failure);
    };
    let reason = failure.to_string();
    let reason = reason.lines().next().unwrap_or_default();
    eprint(&format!(
        "warning: {reason}; falling back to the admin certificate in Secret {SECRET}"
    ));
    Credentials::read(&format!("the Secret {SECRET}"), |file| {
        let encoded = secret["data"][file].text();
        STANDARD.decode(encoded).map_err(|error| {
            Failure::new(Exit::Refused, format!("Secret {SECRET} is corrupt")).caused_by(error)
        })
    })
}

fn select_pods(running: Vec<String>, requested: &[String]) -> Outcome<Vec<String>> {
    if requested.is_empty() {
        return Ok(running);
    }
    match requested.iter().find(|name| !running.contains(name)) {
        None => Ok(requested.to_vec()),
        Some(name) => {
            let message = format!("no controller is running in a pod named {name}");
            let next = format!(
                "--endpoint must be one of {}; to pass a host:port, also pass --admin",
                running.join(", ")
            );
            Err(Failure::new(Exit::NotFound, message).hint(next))
        }
    }
}

/// Returns the running pods, ready ones first. An unready one can still report what it waits for.
fn by_readiness(pods: &[Pod]) -> Vec<String> {
    let mut running: Vec<&Pod> = pods
        .iter()
        .filter(|pod| phase(pod) == Some("Running"))
        .collect();
    running.sort_by_key(|pod| !is_ready(pod));
    let name = |pod: &&Pod| pod.metadata.name.clone();
    running.iter().filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ready_controllers_come_first_and_pods_that_do_not_run_are_skipped() {
        let pod = |name: &str, phase: &str, ready: &str| json!({"metadata": {"name": name}, "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        let pods = [
            pod("a", "Running", "False"),
            pod("b", "Pending", "False"),
            pod("c", "Running", "True"),
            json!({"metadata": {"name": "d"}, "status": {"phase": "Running"}}),
        ];
        let pods = pods.map(|pod| serde_json::from_value(pod).expect("a valid pod"));
        assert_eq!(by_readiness(&pods), ["c", "a", "d"]);
    }

    #[test]
    fn a_single_controller_can_be_selected() {
        let check = |requested: &[&str], expected: Result<&[&str], &str>| {
            let requested: Vec<String> = requested.iter().map(|name| name.to_string()).collect();
            let running = vec!["c-0".to_owned(), "c-1".to_owned()];
            match (select_pods(running, &requested), expected) {
                (Ok(selected), Ok(expected)) => assert_eq!(selected, expected),
                (Err(failure), Err(words)) => {
                    let text = failure.to_string();
                    assert!(text.contains(words), "{text}");
                }
                (selected, expected) => panic!("{selected:?} is not {expected:?}"),
            }
        };
        check(&[], Ok(&["c-0", "c-1"]));
        check(&["c-1"], Ok(&["c-1"]));
        check(&["c1:4702"], Err("one of c-0, c-1"));
    }
}
