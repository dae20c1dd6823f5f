//! Collects the controllers' view of the mesh. Every controller is queried for its own state, so no
//! quorum is needed.

use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use serde_json::Value;
use tonic::{Response, Status};
use xds_api::generated::maille::v1 as api;

use super::collector::{Collector, Content};
use crate::commands::operate::status;
use crate::objects::query;
use crate::util::proto_yaml;

pub(super) async fn collect(collector: &Collector, cluster: &Cluster, namespace: Option<&str>) {
    let health = async {
        let path = "mesh/controllers.json";
        let quorum_timeout = Duration::from_secs(1).min(cluster.timeout() / 2);
        let send = async |client: Client| status::health(client, quorum_timeout).await;
        add(
            collector,
            path,
            &query_all(collector, cluster, path, send).await,
        );
    };
    let members = async {
        let path = "mesh/members.json";
        let send = async |mut client: Client| client.members(api::MembersRequest {}).await;
        add(
            collector,
            path,
            &query_all(collector, cluster, path, send).await,
        );
    };
    let proxies = async {
        let path = "mesh/proxies.json";
        let send = async |mut client: Client| client.proxies(api::ProxiesRequest::default()).await;
        let mut responses = query_all(collector, cluster, path, send).await;
        // The views differ only during a partition.
        responses.dedup_by_key(|response| response.silent_controllers.clone());
        for response in &mut responses {
            response
                .proxies
                .retain(|it| namespace.is_none() || it.node.split('/').next() == namespace);
        }
        add(collector, path, &responses);
    };
    tokio::join!(
        health,
        members,
        proxies,
        objects(collector, cluster, namespace)
    );
}

/// Adds a file for each kind, from the controller with the newest state.
async fn objects(collector: &Collector, cluster: &Cluster, namespace: Option<&str>) {
    let request = api::GetRequest {
        kind: "all".to_owned(),
        namespace: namespace.unwrap_or_default().to_owned(),
        all_namespaces: namespace.is_none(),
        consistency: api::Consistency::Stale.into(),
        ..Default::default()
    };
    let send = async |mut client: Client| {
        let mut all = client.get(request.clone()).await?;
        // `all` omits the Workloads that exist only because a proxy has registered.
        let kind = "workloads".to_owned();
        let workloads = client
            .get(api::GetRequest {
                kind,
                ..request.clone()
            })
            .await?;
        let workloads = workloads.into_inner().objects.into_iter();
        all.get_mut()
            .objects
            .extend(workloads.filter(|it| it.implicit));
        Ok::<_, Status>(all)
    };
    let responses = query_all(collector, cluster, "mesh/objects", send).await;
    let newest = responses
        .into_iter()
        .max_by_key(|it| it.state.as_ref().map(|state| state.index));
    let mut kinds = BTreeMap::<String, Vec<api::Object>>::new();
    for object in newest.unwrap_or_default().objects {
        kinds.entry(object.kind.clone()).or_default().push(object);
    }
    for (kind, objects) in kinds {
        let parse = async {
            objects
                .iter()
                .map(query::parse)
                .collect::<Result<Value, _>>()
                .map(Content::Document)
        };
        collector
            .collect(&format!("mesh/objects/{kind}.json"), parse)
            .await;
    }
}

/// Returns the responses, and records each controller that gave none.
async fn query_all<T>(
    collector: &Collector,
    cluster: &Cluster,
    item: &str,
    send: impl AsyncFn(Client) -> Result<Response<T>, Status>,
) -> Vec<T> {
    let query = async {
        let results = cluster.call_each(&send).await;
        if results.iter().any(Result::is_ok) {
            return Ok(results);
        }
        // An overloaded controller or API server often accepts a second connection.
        Ok(cluster.call_each(&send).await)
    };
    let results = collector.attempt(item, query).await;
    let mut responses = Vec::new();
    for result in results.unwrap_or_default() {
        match result {
            Ok(response) => responses.push(response.into_inner()),
            Err(status) => collector.omit(item, status.message()),
        }
    }
    responses
}

fn add<T: prost::Name>(collector: &Collector, path: &str, responses: &[T]) {
    let convert = |response: &T| proto_yaml::to_value(&T::type_url(), &response.encode_to_vec());
    match responses.iter().map(convert).collect::<Result<Value, _>>() {
        Ok(_) if responses.is_empty() => {}
        Ok(list) => collector.add(path, Content::Status(list)),
        Err(error) => collector.omit(path, &error),
    }
}
