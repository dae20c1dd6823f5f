//! Reads Linkerd's objects and those around them, from files or from a cluster.

use std::collections::BTreeSet;
use std::path::Path;

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::{eprint, one_line};
use cli_core::util::json::ValueExt;
use cli_linkerd::input::{CONFIG_MAP, ROUTE_CRD};
use cli_linkerd::order::ObservedEdge;
use cli_linkerd::source::{
    GATEWAY_GROUP, MAILLE_GROUP, POLICY_GROUP, PROFILE_GROUP, SourceObject, is_linkerd_group,
};
use serde_json::json;

use crate::args::migrate::MigrateLinkerd;
use crate::commands::migrate::files;
use crate::objects::manifests;

/// The kinds that every cluster serves, each with its API version.
const BUILT_IN: [(&str, &str); 10] = [
    ("v1", "Namespace"),
    ("v1", "Service"),
    ("v1", "ConfigMap"),
    ("v1", "Pod"),
    ("apps/v1", "Deployment"),
    ("apps/v1", "StatefulSet"),
    ("apps/v1", "DaemonSet"),
    ("apps/v1", "ReplicaSet"),
    ("batch/v1", "CronJob"),
    ("batch/v1", "Job"),
];
/// The kinds that are read besides all of Linkerd's, each with its group.
const OPTIONAL: [(&str, &str); 8] = [
    (GATEWAY_GROUP, "HTTPRoute"),
    (GATEWAY_GROUP, "GRPCRoute"),
    (GATEWAY_GROUP, "TLSRoute"),
    (GATEWAY_GROUP, "TCPRoute"),
    (GATEWAY_GROUP, "ReferenceGrant"),
    (MAILLE_GROUP, "MeshSettings"),
    (MAILLE_GROUP, "TrafficPolicy"),
    ("argoproj.io", "Rollout"),
];
const POLICY_KINDS: [&str; 8] = [
    "Server",
    "ServerAuthorization",
    "AuthorizationPolicy",
    "MeshTLSAuthentication",
    "NetworkAuthentication",
    "HTTPRoute",
    "HTTPLocalRateLimitPolicy",
    "EgressNetwork",
];
/// An aggregated API that stores no objects, and fails while its server is down.
const TAP_GROUP: &str = "tap.linkerd.io";

pub(super) fn from_files(args: &MigrateLinkerd) -> Outcome<Vec<SourceObject>> {
    let namespace = args.namespace.as_deref().unwrap_or("default");
    let mut objects = Vec::new();
    files::read(&args.files, args.recursive, |manifest| {
        let object = SourceObject::new(manifest, namespace);
        check_header(&object)?;
        warn_about_group(&object);
        objects.push(object);
        Ok(())
    })?;
    Ok(objects)
}

/// Warns about a kind of Linkerd in another API group, which may be misspelled.
fn warn_about_group(object: &SourceObject) {
    let id = &object.id;
    let expected = match (id.kind.as_str(), id.group.as_str()) {
        ("HTTPRoute", GATEWAY_GROUP) => return,
        ("AuthorizationPolicy", MAILLE_GROUP | "security.istio.io") => return,
        ("ServiceProfile", _) => PROFILE_GROUP,
        (kind, _) if POLICY_KINDS.contains(&kind) => POLICY_GROUP,
        _ => return,
    };
    if id.group != expected {
        eprint(&one_line(&format!(
            "warning: {id} has the API group `{}`; if it is meant for Linkerd, use `{expected}`",
            id.group
        )));
    }
}

/// Rejects the errors that would hide an object from the translation.
fn check_header(object: &SourceObject) -> Result<(), String> {
    let (id, version) = (&object.id, object.manifest["apiVersion"].text());
    let mut kinds = BUILT_IN.iter().chain(&OPTIONAL).map(|(_, kind)| *kind);
    let known = kinds.find(|it| it.eq_ignore_ascii_case(&id.kind));
    let problem = match known {
        Some(kind) if kind != id.kind => format!("must be spelled `{kind}`"),
        _ if !id.kind.bytes().all(|it| it.is_ascii_alphanumeric()) => {
            "has an invalid `kind`".into()
        }
        _ if id.group.is_empty() && version.trim() != "v1" => "has no valid `apiVersion`".into(),
        _ if id.group == POLICY_GROUP && !POLICY_KINDS.contains(&id.kind.as_str()) => {
            format!("is not one of {}", POLICY_KINDS.join(", "))
        }
        None if !is_linkerd_group(&id.group) => return Ok(()),
        _ if id.name.is_empty() => "has no `metadata.name`".into(),
        _ if [&id.name, &id.namespace]
            .iter()
            .any(|it| it.starts_with('-') || it.contains(char::is_whitespace)) =>
        {
            format!("`{}/{}` has an invalid name", id.namespace, id.name)
        }
        _ => return Ok(()),
    };
    Err(format!("the {} {problem}", id.kind))
}

/// Reads all namespaces, because policies, routes and calls cross them.
pub(super) async fn from_cluster(cluster: &Kubernetes) -> Outcome<Vec<SourceObject>> {
    let mut resources = Vec::from_iter(BUILT_IN.map(|(api, kind)| {
        let mut plural = format!("{}s", kind.to_ascii_lowercase());
        if kind == "ConfigMap" {
            plural += &format!("?fieldSelector=metadata.name={CONFIG_MAP}");
        }
        [api.to_owned(), kind.to_owned(), plural]
    }));
    resources.extend(discover(cluster).await?);
    let mut objects = Vec::new();
    for [api, kind, plural] in resources {
        let root = if api == "v1" { "api" } else { "apis" };
        let path = format!("/{root}/{api}/{plural}");
        for mut object in cluster
            .list_known(&path)
            .await?
            .ok_or_else(|| missing(&path))?
        {
            (object["apiVersion"], object["kind"]) = (json!(api), json!(kind));
            objects.push(SourceObject::new(object, ""));
        }
    }
    let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{ROUTE_CRD}");
    objects.extend(
        cluster
            .get(&path)
            .await?
            .map(|it| SourceObject::new(it, "")),
    );
    Ok(objects)
}

/// Returns the API version, kind and plural of each optional kind that the cluster serves. The
/// server lists the newest version first, and only that has all fields.
async fn discover(cluster: &Kubernetes) -> Outcome<Vec<[String; 3]>> {
    let get = async |path: &str| cluster.get(path).await?.ok_or_else(|| missing(path));
    let mut found = Vec::new();
    for group in get("/apis").await?["groups"].items() {
        let (name, mut seen) = (group["name"].text(), BTreeSet::new());
        let is_linkerd = is_linkerd_group(name) && name != TAP_GROUP;
        if !is_linkerd && OPTIONAL.iter().all(|(it, _)| *it != name) {
            continue;
        }
        for api in group["versions"]
            .items()
            .map(|it| it["groupVersion"].text())
        {
            for resource in get(&format!("/apis/{api}")).await?["resources"].items() {
                let (kind, plural) = (resource["kind"].text(), resource["name"].text());
                let is_wanted = is_linkerd || OPTIONAL.contains(&(name, kind));
                if is_wanted && !plural.contains('/') && seen.insert(kind.to_owned()) {
                    found.push([api, kind, plural].map(str::to_owned));
                }
            }
        }
    }
    Ok(found)
}

fn missing(path: &str) -> Failure {
    Failure::new(
        Exit::NotFound,
        format!("cannot list {path}: the server does not serve it"),
    )
    .hint("try again, or pass the objects with -f")
}

/// Reads the output of one or more runs of `linkerd viz edges -o json`.
pub(super) fn edges(path: &Path) -> Outcome<Vec<ObservedEdge>> {
    let mut edges = Vec::new();
    for file in manifests::read(&[path.to_owned()], false)? {
        let lists = serde_json::Deserializer::from_str(&file.text).into_iter::<Vec<ObservedEdge>>();
        for list in lists {
            edges.extend(list.map_err(|error| {
                Failure::new(Exit::Refused, format!("cannot read {}: {error}", file.file))
                    .hint("pass the output of `linkerd viz edges deployment -A -o json`")
            })?);
        }
    }
    Ok(edges)
}
