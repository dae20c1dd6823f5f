//! Finds meshed pods that a security policy of Linkerd or Istio selects, and that no policy of
//! Maille protects instead. Only the other mesh's proxy enforces such a policy.
//!
//! This file reads the cluster. `linkerd` and `istio` derive each pod's requirements, and
//! `requirement` compares them with the pod's protection.

mod istio;
mod linkerd;
mod requirement;
#[cfg(test)]
mod tests;
mod translation;

use std::collections::{BTreeMap, BTreeSet};

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{ConfigMap, Namespace, ObjectExt, Pod, entry};
use cli_core::kubernetes::{Kubernetes, path, pod};
use cli_core::util::json::ValueExt;
use serde_json::Value;
use xds_api::maille::v1 as api;

use super::{CheckId, Finding, one_line};
use crate::commands::migrate::linkerd::translate_cluster;
use istio::IstioPolicies;
use linkerd::LinkerdPolicies;
use requirement::{ACKNOWLEDGED, MeshedPod, Need, Requirement};

const ID: CheckId = CheckId::PoliciesMigrated;
/// The most workloads that one `Protections` call accepts.
const WORKLOADS_PER_CALL: usize = 1_000;
const LINKERD_GROUP: &str = "policy.linkerd.io";
const ISTIO_GROUP: &str = "security.istio.io";
const LINKERD_CONFIG: &str = "/api/v1/configmaps?fieldSelector=metadata.name%3Dlinkerd-config";
/// Includes the mesh configuration of every revision.
const ISTIO_CONFIGS: &str = "/api/v1/configmaps?labelSelector=istio.io%2Frev";

/// The security policies of the other meshes.
#[derive(Debug, Default)]
struct ForeignPolicies {
    linkerd: LinkerdPolicies,
    istio: IstioPolicies,
}

/// A pod, and what the policies that select it require. The list is not empty.
type SelectedPod<'a> = (MeshedPod<'a>, Vec<Requirement>);
/// The protection of pods, by `<namespace>/<name>`.
type Protections = BTreeMap<String, api::WorkloadProtection>;

/// Returns `None` if no such policy selects a meshed pod. `only` is the namespace to check.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    only: Option<&str>,
) -> Option<Finding> {
    // Most clusters have no such policy, so a failed query does not fail the check.
    let result = examine(kubernetes, cluster, only).await;
    result.unwrap_or_else(|failure| Some(Finding::unknown(ID, &one_line(&failure))))
}

async fn examine(
    kubernetes: &Kubernetes,
    cluster: &Cluster,
    only: Option<&str>,
) -> Outcome<Option<Finding>> {
    let pods = kubernetes.list_in::<Pod>(only).await?;
    let namespaces = kubernetes.list_in::<Namespace>(None).await?;
    let mut policies = read_policies(kubernetes, only).await?;
    if policies.linkerd.values.is_empty() && select(&policies, &pods, &namespaces).is_empty() {
        return Ok(None);
    }
    // An error here must not hide the failures that can be found without the translation.
    let compared = read_translation(kubernetes, only, &mut policies.linkerd).await;
    let selected = select(&policies, &pods, &namespaces);
    if selected.is_empty() {
        return compared.map(|()| None);
    }
    let gap = compared.err().map(|it| one_line(&it));
    Ok(Some(match read_protections(cluster, &selected).await {
        Ok(found) => evaluate(&selected, &found, gap),
        Err(status) => Finding::from_status(ID, &status).or_warning(),
    }))
}

/// Reads the applied policies. While Linkerd is installed, compares them with a new translation.
async fn read_translation(
    kubernetes: &Kubernetes,
    only: Option<&str>,
    linkerd: &mut LinkerdPolicies,
) -> Outcome {
    let applied = path("/apis/maille.dev/v1alpha1", only, "authorizationpolicies");
    linkerd.applied = kubernetes.list(&applied).await?;
    if !linkerd.values.is_empty() && linkerd.applied.iter().any(translation::is_generated) {
        let current = translate_cluster(kubernetes).await?;
        linkerd.outdated = translation::outdated_policies(&linkerd.applied, &current);
    }
    Ok(())
}

/// Lists the policies of all namespaces, because some apply outside their own.
async fn read_policies(kubernetes: &Kubernetes, only: Option<&str>) -> Outcome<ForeignPolicies> {
    let discovery = kubernetes.get("/apis").await?.unwrap_or_default();
    let group = |name: &str| discovery["groups"].items().find(|it| it["name"] == name);
    // The kinds of one group have different versions, and every version lists all objects. Older
    // ones omit fields, and discovery lists the newest first.
    let list = async |group: &Value, resource: &str| -> Outcome<Vec<Value>> {
        for version in group["versions"].items() {
            let path = format!("/apis/{}/{resource}", version["groupVersion"].text());
            let objects = kubernetes.list(&path).await?;
            if !objects.is_empty() {
                return Ok(objects);
            }
        }
        Ok(Vec::new())
    };
    let mut policies = ForeignPolicies::default();
    if let Some(group) = group(LINKERD_GROUP) {
        policies.linkerd = LinkerdPolicies {
            servers: list(group, "servers").await?,
            egress_networks: list(group, "egressnetworks").await?,
            values: parse_configs(&kubernetes.list_as(LINKERD_CONFIG).await?, "values"),
            ..LinkerdPolicies::default()
        };
    }
    if let Some(group) = group(ISTIO_GROUP) {
        policies.istio = IstioPolicies {
            authorization: list(group, "authorizationpolicies").await?,
            peer: list(group, "peerauthentications").await?,
            request: list(group, "requestauthentications").await?,
            mesh_configs: parse_configs(&kubernetes.list_as(ISTIO_CONFIGS).await?, "mesh"),
            services: kubernetes.list_in(only).await?,
        };
    }
    Ok(policies)
}

/// Parses the YAML under `key` in each ConfigMap that has it.
fn parse_configs(config_maps: &[ConfigMap], key: &str) -> Vec<Value> {
    let texts = config_maps.iter().filter_map(|it| entry(&it.data, key));
    let nodes = texts.filter_map(|text| xds_api::yaml::parse_one(text).ok());
    nodes.map(|node| node.to_json()).collect()
}

/// Returns the protection of the pods.
async fn read_protections(
    cluster: &Cluster,
    selected: &[SelectedPod<'_>],
) -> Result<Protections, tonic::Status> {
    let mut by_namespace: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (pod, _) in selected {
        let name = pod.object.name().to_owned();
        by_namespace
            .entry(pod.namespace_name())
            .or_default()
            .push(name);
    }
    let mut protections = Protections::new();
    for (namespace, names) in by_namespace {
        for workloads in names.chunks(WORKLOADS_PER_CALL) {
            let request = api::ProtectionsRequest {
                namespace: namespace.to_owned(),
                workloads: workloads.to_vec(),
            };
            let call = async |mut client: Client| client.protections(request.clone()).await;
            let response = cluster.call(call).await?.into_inner();
            let found = response.workloads.into_iter();
            protections.extend(found.map(|it| (format!("{namespace}/{}", it.name), it)));
        }
    }
    Ok(protections)
}

/// Returns the meshed pods that a policy selects. A pod without a node has no traffic yet.
fn select<'a>(
    policies: &ForeignPolicies,
    pods: &'a [Pod],
    namespaces: &'a [Namespace],
) -> Vec<SelectedPod<'a>> {
    let by_name = namespaces.iter().map(|it| (it.name(), it));
    let namespaces: BTreeMap<&str, &Namespace> = by_name.collect();
    let is_meshed =
        |it: &&Pod| pod::is_injected(it) && pod::is_active(it) && pod::node_name(it).is_some();
    let selected = pods.iter().filter(is_meshed).filter_map(|object| {
        let namespace = namespaces.get(object.namespace()).copied();
        let pod = MeshedPod { object, namespace };
        let mut requirements = policies.linkerd.requirements(pod);
        requirements.extend(policies.istio.requirements(pod));
        (!requirements.is_empty()).then_some((pod, requirements))
    });
    selected.collect()
}

/// Names each policy that is neither replaced nor acknowledged, with its first pod. `gap` says why
/// the requirements may be incomplete.
fn evaluate(
    selected: &[SelectedPod<'_>],
    protections: &Protections,
    mut gap: Option<String>,
) -> Finding {
    let mut dropped: BTreeMap<(&str, &str), BTreeSet<String>> = BTreeMap::new();
    let mut admits_others = false;
    for (pod, requirements) in selected {
        let name = pod.object.qualified_name();
        let Some(protection) = protections.get(&name) else {
            gap = Some(format!("the controllers do not know the pod {name} yet"));
            continue;
        };
        for requirement in requirements {
            if !requirement.is_met(*pod, protection) && !pod.acknowledges(&requirement.policy) {
                admits_others |= requirement.need != Need::HostCase;
                let key = (requirement.policy.as_str(), requirement.remedy());
                dropped.entry(key).or_default().insert(name.clone());
            }
        }
    }
    let describe = |((policy, remedy), pods): (&(&str, &str), &BTreeSet<String>)| {
        let first = pods.first().map_or("", String::as_str);
        match pods.len() - 1 {
            0 => format!("{policy} ({first} lacks {remedy})"),
            more => format!("{policy} ({first} and {more} more lack {remedy})"),
        }
    };
    let remedy = format!(
        "Maille does not enforce these security policies of Linkerd or Istio; replace them \
         (`maille migrate linkerd`, docs/guides/migration.md), or list their names in the \
         annotation {ACKNOWLEDGED} of the namespace"
    );
    let offenders: Vec<String> = dropped.iter().map(describe).collect();
    let good = "each policy of Linkerd or Istio on a meshed pod is replaced or acknowledged";
    let finding = Finding::from_offenders(ID, &offenders, good, &remedy);
    match gap {
        _ if admits_others => finding,
        Some(reason) => Finding::unknown(ID, &reason),
        // A host's letter case matters only to some applications, and only authorized clients gain.
        None => finding.or_warning(),
    }
}
