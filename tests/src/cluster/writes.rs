//! Writes through the admin API.

use anyhow::Context;
use xds_api::generated::maille::v1 as api;

use super::Cluster;
use crate::clients::admin::Client;
use crate::process::ProcessOutput;

impl Cluster {
    /// Runs a CLI command with `-f` and a file that holds `yaml`. Fails as [`Cluster::cli`].
    pub async fn cli_with_file(
        &self,
        command: &[&str],
        yaml: &str,
    ) -> anyhow::Result<ProcessOutput> {
        let file = tempfile::NamedTempFile::new_in(self.path())?;
        std::fs::write(&file, yaml)?;
        let path = file.path().to_string_lossy();
        self.cli(&[command, &["-f", &path]].concat()).await
    }

    /// Applies objects through one controller and returns the mesh index. Fails if they are
    /// rejected.
    pub async fn apply_at(&self, index: usize, yaml: &str) -> anyhow::Result<u64> {
        apply(&mut self.admin(index).await?, yaml).await
    }

    /// Applies objects through any controller and returns the mesh index. Fails if they are
    /// rejected.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<u64> {
        apply(&mut self.any_admin().await?, yaml).await
    }

    /// Creates a workload's join token. Fails if the request is rejected.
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

/// Returns a unique writer ID.
pub fn new_writer_id() -> String {
    format!("test-{:032x}", rand::random::<u128>())
}

/// Applies objects and returns the mesh index. If they are rejected, the error lists every problem.
pub async fn apply(client: &mut Client, yaml: &str) -> anyhow::Result<u64> {
    apply_as(client, (&new_writer_id(), 1), yaml).await
}

/// Applies objects with a writer ID and sequence number. However it is retried, the write takes
/// effect at most once, and never after a later one of that writer. If it is rejected, the error
/// lists every problem.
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

/// Deletes an object and returns the mesh index. Fails if the request is rejected.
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
