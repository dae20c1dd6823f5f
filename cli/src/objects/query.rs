//! Finds the objects that a [`Selection`] names.

use std::collections::BTreeSet;

use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use serde_json::Value;
use tonic::{Response, Status};
use xds_api::generated::maille::v1 as api;

use super::manifests;
use crate::args::selection::{Selection, Target};
use crate::args::selector::Selector;
use crate::util::suggest::closest_match;

/// The requests for a selection.
pub(crate) struct ObjectQuery {
    pub(crate) requests: Vec<api::GetRequest>,
    selector: Selector,
}

/// The result of a query.
pub(crate) struct QueryResult {
    /// The state that the first request was read from; later ones are at least as new.
    pub(crate) state: api::ReadState,
    /// The objects in the order of the requests, each once.
    pub(crate) objects: Vec<api::Object>,
    /// The requests for named objects that do not exist.
    pub(crate) missing: Vec<api::GetRequest>,
}

impl ObjectQuery {
    /// Resolves a selection. `base` gives the namespace and the consistency of the requests.
    pub(crate) async fn new(
        selection: &Selection,
        base: api::GetRequest,
        cluster: &Cluster,
    ) -> Outcome<ObjectQuery> {
        let requests = if selection.files.is_empty() {
            let targets = selection.targets();
            let targets = targets.map_err(|message| Failure::new(Exit::Usage, message))?;
            let request = |target: Target<'_>| api::GetRequest {
                kind: target.kind.to_owned(),
                name: target.name.to_owned(),
                namespace: target.namespace.unwrap_or(&base.namespace).to_owned(),
                all_namespaces: base.all_namespaces && target.namespace.is_none(),
                ..base.clone()
            };
            targets.into_iter().map(request).collect()
        } else {
            let documents = manifests::read(&selection.files, selection.recursive)?;
            let defined = manifests::validate(documents, &base.namespace, cluster).await?;
            let request = |object: api::ObjectResult| api::GetRequest {
                kind: object.kind,
                namespace: object.namespace,
                name: object.name,
                all_namespaces: false,
                ..base.clone()
            };
            defined.results.into_iter().map(request).collect()
        };
        let selector = selection.selector.clone();
        Ok(ObjectQuery { requests, selector })
    }

    /// Returns whether the query names exactly one object.
    pub(crate) fn is_single(&self) -> bool {
        matches!(&self.requests[..], [only] if !only.name.is_empty())
    }

    pub(crate) async fn run(&self, cluster: &Cluster) -> Outcome<QueryResult> {
        let responses = cluster.call(async |mut client| {
            let mut responses = Vec::new();
            for request in &self.requests {
                responses.push(client.get(request.clone()).await?.into_inner());
            }
            Ok(responses)
        });
        let responses = responses.await;
        let responses = responses.rpc_context("cannot get objects")?;
        let state = responses.first().and_then(|first| first.state.clone());
        let (mut objects, mut missing, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (request, response) in self.requests.iter().zip(responses) {
            if response.objects.is_empty() && !request.name.is_empty() {
                missing.push(request.clone());
            }
            for object in response.objects {
                if self.selects(&object)? && seen.insert(key(&object)) {
                    objects.push(object);
                }
            }
        }
        Ok(QueryResult {
            state: state.unwrap_or_default(),
            objects,
            missing,
        })
    }

    fn selects(&self, object: &api::Object) -> Outcome<bool> {
        if self.selector.is_empty() {
            return Ok(true);
        }
        let labels = &parse(object)?["metadata"]["labels"];
        Ok(self.selector.matches(labels))
    }
}

/// Identifies an object: `Kind namespace/name`.
pub(crate) fn key(object: &api::Object) -> String {
    format!("{} {}/{}", object.kind, object.namespace, object.name)
}

/// Fails if there are `missing` objects, with a hint for the first.
pub(crate) async fn require_all(missing: &[api::GetRequest], cluster: &Cluster) -> Outcome {
    let Some(first) = missing.first() else {
        return Ok(());
    };
    let line = |request: &api::GetRequest| {
        let scope = if request.all_namespaces {
            "any namespace"
        } else {
            &request.namespace
        };
        format!("{} {} not found in {scope}", request.kind, request.name)
    };
    let lines: Vec<String> = missing.iter().map(line).collect();
    let others = siblings(first, cluster).await;
    let names: Vec<&str> = others.iter().map(|other| other.name.as_str()).collect();
    Err(Failure::new(Exit::NotFound, lines.join("\n")).hint(hint(first, &names)))
}

/// Lists the objects of a request's kind and namespace. Errors give an empty list, because the
/// caller already has a result: the requested object does not exist.
pub(crate) async fn siblings(request: &api::GetRequest, cluster: &Cluster) -> Vec<api::Object> {
    let all = api::GetRequest {
        name: String::new(),
        ..request.clone()
    };
    fetch(&all, cluster).await.unwrap_or_default().objects
}

fn hint(request: &api::GetRequest, names: &[&str]) -> String {
    let (kind, name) = (&request.kind, &request.name);
    match closest_match(name, names) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None if request.all_namespaces => {
            format!("`maille get {kind} -A` lists the existing objects")
        }
        None => format!("`maille get {kind} {name} -A` searches all namespaces"),
    }
}

pub(crate) async fn fetch(
    request: &api::GetRequest,
    cluster: &Cluster,
) -> Result<api::GetResponse, Status> {
    let call = cluster.call(async |mut client| client.get(request.clone()).await);
    call.await.map(Response::into_inner)
}

pub(crate) fn parse(object: &api::Object) -> Outcome<Value> {
    serde_json::from_str(&object.json)
        .context(format!("cannot read {} {}", object.kind, object.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_suggests_a_similar_name_or_other_namespaces() {
        let hint = |name: &str, all_namespaces| {
            let request = api::GetRequest {
                kind: "svc".into(),
                name: name.into(),
                all_namespaces,
                ..Default::default()
            };
            hint(&request, &["till", "web-shop"])
        };
        assert_eq!(hint("webshop", false), "did you mean `web-shop`?");
        let everywhere = "`maille get svc bank -A` searches all namespaces";
        assert_eq!(hint("bank", false), everywhere);
        assert_eq!(
            hint("bank", true),
            "`maille get svc -A` lists the existing objects"
        );
    }
}
