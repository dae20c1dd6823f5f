//! What an administrator writes.

use anyhow::Context;
use xds_api::generated::maille::v1 as api;

use super::Cluster;
use crate::admin::Client;

impl Cluster {
    /// Writes objects through one controller; answers the mesh index.
    ///
    /// # Errors
    /// They are refused.
    pub async fn apply_at(&self, index: usize, yaml: &str) -> anyhow::Result<u64> {
        apply(&mut self.admin(index).await?, yaml).await
    }

    /// Writes objects through any controller; answers the mesh index.
    ///
    /// # Errors
    /// They are refused.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<u64> {
        apply(&mut self.any_admin().await?, yaml).await
    }

    /// Makes a workload's join token.
    ///
    /// # Errors
    /// It is refused.
    pub async fn token(&self, namespace: &str, account: &str) -> anyhow::Result<String> {
        let request = api::CreateTokenRequest {
            purpose: api::create_token_request::Purpose::Workload.into(),
            namespace: namespace.into(),
            service_account: account.into(),
            client: new_writer_id(),
            sequence: 1,
            ..Default::default()
        };
        Ok(self
            .any_admin()
            .await?
            .create_token(request)
            .await?
            .into_inner()
            .token)
    }
}

/// A writer's name that no other has.
pub fn new_writer_id() -> String {
    format!("test-{:032x}", rand::random::<u128>())
}

/// Writes objects; answers the mesh index.
///
/// # Errors
/// They are refused; the error holds every problem.
pub async fn apply(client: &mut Client, yaml: &str) -> anyhow::Result<u64> {
    apply_as(client, (&new_writer_id(), 1), yaml).await
}

/// Writes objects as this writer's change of this number: however often and wherever it is tried, it is made once, and never after a later one of
/// the writer's.
///
/// # Errors
/// They are refused; the error holds every problem.
pub async fn apply_as(
    client: &mut Client,
    (writer, sequence): (&str, u64),
    yaml: &str,
) -> anyhow::Result<u64> {
    let request = api::ApplyRequest {
        documents: vec![api::Document {
            file: "test.yaml".into(),
            text: yaml.into(),
        }],
        client: writer.into(),
        sequence,
        ..Default::default()
    };
    let response = client
        .apply(request)
        .await
        .with_context(|| format!("applying\n{yaml}"))?;
    Ok(response.into_inner().index)
}

/// Deletes an object; answers the mesh index.
///
/// # Errors
/// It is refused.
pub async fn delete(
    client: &mut Client,
    kind: &str,
    namespace: &str,
    name: &str,
) -> anyhow::Result<u64> {
    let request = api::DeleteRequest {
        kind: kind.into(),
        namespace: namespace.into(),
        name: name.into(),
        client: new_writer_id(),
        sequence: 1,
        ..Default::default()
    };
    let response = client.delete(request).await;
    let response = response.with_context(|| format!("deleting {kind} {namespace}/{name}"))?;
    Ok(response.into_inner().index)
}
