//! `maille proxy logs`: a sidecar's log, or one pod's lines in the log of its node's daemon.

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::objects::{ObjectExt, Pod};
use cli_core::kubernetes::{Kubernetes, pod};
use cli_core::printer::print_data;
use futures_util::{AsyncBufReadExt, StreamExt, stream};
use xds_api::enrolment::DAEMON_NAME;

pub(super) async fn print(
    kubernetes: &Kubernetes,
    namespace: &str,
    name: &str,
    follow: bool,
) -> Outcome {
    let not_found = |message: String, hint: &str| Failure::new(Exit::NotFound, message).hint(hint);
    let target = kubernetes
        .get_as::<Pod>(&format!("/api/v1/namespaces/{namespace}/pods/{name}"))
        .await?;
    let target = target.ok_or_else(|| {
        not_found(
            format!("pod {namespace}/{name} not found"),
            "select its namespace with -n",
        )
    })?;
    let name = target.qualified_name();
    let (pods, container, filter) = if pod::enrolment(&target).is_some() {
        // Every line of a proxy has its pod's name in quotes.
        (
            daemons(kubernetes, &target).await?,
            "daemon",
            format!("\"{name}\""),
        )
    } else {
        (
            Vec::from_iter(Some(target).filter(pod::is_injected)),
            "maille-proxy",
            String::new(),
        )
    };
    if pods.is_empty() {
        return Err(not_found(
            format!("{name} has no proxy"),
            "`maille check --proxy` shows why",
        ));
    }
    let options = format!("follow={follow}");
    let mut logs = Vec::new();
    for pod in &pods {
        logs.push(Box::pin(
            kubernetes.log(pod, container, &options).await?.lines(),
        ));
    }
    let concurrency = if follow { logs.len() } else { 1 };
    let mut lines = stream::iter(logs).flatten_unordered(concurrency);
    while let Some(line) = lines.next().await {
        let line = line.map_err(|error| {
            Failure::new(Exit::Unreachable, "cannot read the log").caused_by(error)
        })?;
        if line.contains(&filter) {
            print_data(&format!("{line}\n"))?;
        }
    }
    Ok(())
}

/// Returns the daemon pods of a pod's node, oldest first. During an upgrade, there are several.
async fn daemons(kubernetes: &Kubernetes, pod: &Pod) -> Outcome<Vec<Pod>> {
    let node = pod::node_name(pod).unwrap_or_default();
    let path = format!(
        "/api/v1/pods?labelSelector=app.kubernetes.io%2Fname%3D{DAEMON_NAME}\
         &fieldSelector=spec.nodeName%3D{node},status.phase%3DRunning"
    );
    let mut daemons = kubernetes.list_as::<Pod>(&path).await?;
    daemons.sort_by_key(|it| it.metadata.creation_timestamp.clone());
    Ok(daemons)
}
