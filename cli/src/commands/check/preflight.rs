//! `maille check --pre`: preflight checks of a Kubernetes cluster before the installation.

mod conflicts;
mod eks;
mod permissions;
mod platform;
mod pod_admission;

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{
    Lease, MutatingWebhookConfiguration, Namespace, Node, ObjectExt, StatefulSet, StorageClass,
};
use jiff::Timestamp;

use super::{CheckId, Finding, balancing, cni, gateway_api, leftovers, one_line, pods};
use crate::commands::install;

/// An API group that only OpenShift has.
const OPENSHIFT: &str = "/apis/security.openshift.io";

/// Runs the checks. `only` limits those about namespaces and pods to one namespace.
pub(super) async fn findings(
    options: &KubernetesArgs,
    only: Option<&str>,
) -> Outcome<Vec<Finding>> {
    let kubernetes = Kubernetes::open(options).await?;
    // If this request fails, all others would too.
    let (version, time) = kubernetes.version().await?;
    let permissions = permissions::finding(&kubernetes, &options.control_plane_namespace).await;
    let (classes, mut namespaces, webhooks, leases, sets, nodes) = tokio::join!(
        kubernetes.list_in::<StorageClass>(None),
        kubernetes.list_in::<Namespace>(None),
        kubernetes.list_in::<MutatingWebhookConfiguration>(None),
        kubernetes.list_in::<Lease>(Some("kube-node-lease")),
        kubernetes.list_as::<StatefulSet>(install::CONTROLLER_SETS),
        kubernetes.list_in::<Node>(None),
    );
    if let (Some(only), Ok(namespaces)) = (only, &mut namespaces) {
        if let Some(problem) = pods::namespace_error(only, namespaces) {
            return Err(Failure::new(Exit::NotFound, problem));
        }
        namespaces.retain(|namespace| namespace.name() == only);
    }
    let clocks = |leases: &[Lease]| platform::clocks(leases, time, Timestamp::now());
    let mut findings = vec![
        platform::server_version(&version),
        Finding::from_result(CheckId::Permissions, permissions),
        evaluate(CheckId::Storage, &classes, platform::storage),
        evaluate(CheckId::PodSecurity, &namespaces, conflicts::pod_security),
        evaluate(CheckId::OtherMeshes, &webhooks, conflicts::other_meshes),
        evaluate(CheckId::ClusterClocks, &leases, clocks),
        match leftovers::finding(&kubernetes, CheckId::NotInstalled).await {
            Some(finding) => finding.or_warning(),
            None => evaluate(CheckId::NotInstalled, &sets, conflicts::not_installed),
        },
        evaluate(CheckId::NodeVersions, &nodes, platform::node_versions),
        evaluate(CheckId::Architectures, &nodes, platform::architectures),
    ];
    findings.push(match &nodes {
        Ok(nodes) => or_unknown(
            CheckId::ClusterDomain,
            platform::domain(&kubernetes, nodes).await,
        ),
        Err(failure) => Finding::unknown(CheckId::ClusterDomain, &one_line(failure)),
    });
    let namespace = match only {
        Some(only) => only.to_owned(),
        None => Kubernetes::namespace(options).await?,
    };
    let trial = pod_admission::finding(&kubernetes, &namespace).await;
    findings.push(or_unknown(CheckId::SidecarsAllowed, trial));
    let eks = eks::finding(&kubernetes, nodes.as_deref().unwrap_or_default())
        .await
        .transpose();
    findings.extend(eks.map(|result| or_unknown(CheckId::Eks, result)));
    let openshift = kubernetes.get(OPENSHIFT).await.transpose();
    let openshift = openshift.map(|found| found.map(|_| conflicts::on_openshift()));
    findings.extend(openshift.map(|result| or_unknown(CheckId::OpenShift, result)));
    let chaining = cni::preflight(&kubernetes, &findings).await.transpose();
    findings.extend(chaining.map(|result| or_unknown(CheckId::CniChaining, result)));
    let routes = gateway_api::finding(&kubernetes, &options.control_plane_namespace).await;
    findings.push(or_unknown(CheckId::GatewayApi, routes));
    let policies = conflicts::policies(&kubernetes, only).await;
    findings.push(or_unknown(CheckId::NetworkPolicies, policies));
    let balancing = balancing::settings::finding(&kubernetes).await.transpose();
    findings.extend(balancing.map(|result| or_unknown(CheckId::ServicesSeen, result)));
    let global = balancing::global_services::finding(&kubernetes)
        .await
        .transpose();
    findings.extend(global.map(|result| or_unknown(CheckId::GlobalServices, result)));
    Ok(findings)
}

/// A failed query does not show that the cluster is unfit, so it does not fail the command.
fn or_unknown(id: CheckId, result: Outcome<Finding>) -> Finding {
    result.unwrap_or_else(|failure| Finding::unknown(id, &one_line(&failure)))
}

/// Runs a check of a list of objects, if the list could be read.
fn evaluate<T>(id: CheckId, list: &Outcome<Vec<T>>, check: impl Fn(&[T]) -> Finding) -> Finding {
    match list {
        Ok(list) => check(list),
        Err(failure) => Finding::unknown(id, &one_line(failure)),
    }
}

fn name(object: &impl ObjectExt) -> String {
    object.name().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn check(finding: &Finding, is_ok: bool, words: &str) {
        assert_eq!(
            finding.passed() && !finding.is_warning(),
            is_ok,
            "{finding:?}"
        );
        assert!(finding.detail.contains(words), "{finding:?}");
    }
}
