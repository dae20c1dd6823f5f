//! The systems under test: a three-member cluster, its writers, and killing its leader.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use maille_tests::cluster::Cluster;
use maille_tests::proc_stats;
use maille_tests::process::Process;
use xds_api::generated::maille::v1 as api;

use crate::etcd::{self, Etcd};

/// One of the two clusters.
pub(crate) enum Subject {
    Maille(Box<Cluster>),
    Etcd(Etcd),
}

/// One writer, with its own connection.
pub(crate) enum BenchWriter {
    Maille {
        client: Box<maille_tests::admin::Client>,
        name: String,
        sequence: u64,
        relabels: bool,
    },
    Etcd(etcd::EtcdClient),
}

impl Subject {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Maille(_) => "maille",
            Self::Etcd(_) => "etcd 3.6",
        }
    }

    /// Returns the index of the leader.
    pub(crate) async fn leader(&mut self) -> anyhow::Result<usize> {
        match self {
            Self::Maille(cluster) => cluster.ready().await,
            Self::Etcd(cluster) => cluster.leader().await,
        }
    }

    /// Like [`Self::leader`], but leaves the members idle. Maille's full status would fill each
    /// controller's xDS cache, as if every workload had a proxy, while etcd has no watchers.
    pub(crate) async fn current_leader(&mut self) -> anyhow::Result<usize> {
        if let Self::Maille(cluster) = self {
            let mut client = cluster.admin(0).await?;
            let health = client.health(api::HealthRequest::default()).await?;
            let leader = health.into_inner().status.unwrap_or_default().leader;
            if let Some(index) = cluster.controllers.iter().position(|it| it.name == leader) {
                return Ok(index);
            }
        }
        self.leader().await
    }

    /// Returns the indexes of the running members.
    pub(crate) fn running(&self) -> Vec<usize> {
        match self {
            Self::Maille(cluster) => cluster.running(),
            Self::Etcd(cluster) => cluster.running(),
        }
    }

    /// Returns the CPU time of all running members so far.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        let processes = match self {
            Self::Maille(cluster) => {
                let controllers = cluster.controllers.iter();
                controllers.flat_map(|it| &it.process).collect()
            }
            Self::Etcd(cluster) => cluster.processes(),
        };
        let cpu = |process: &Process| proc_stats::cpu(process.pid().context("a member exited")?);
        processes.into_iter().map(cpu).sum()
    }

    pub(crate) async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        match self {
            Self::Maille(cluster) => cluster.kill(index).await,
            Self::Etcd(cluster) => cluster.kill(index).await,
        }
    }

    /// Stops a member gracefully.
    pub(crate) async fn stop(&mut self, index: usize) -> anyhow::Result<()> {
        match self {
            Self::Maille(cluster) => cluster.stop(index).await,
            Self::Etcd(_) => anyhow::bail!("the benchmark only kills etcd"),
        }
    }

    pub(crate) fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        match self {
            Self::Maille(cluster) => cluster.start(index),
            Self::Etcd(cluster) => cluster.restart(index),
        }
    }

    pub(crate) async fn writer(&self, index: usize) -> anyhow::Result<BenchWriter> {
        Ok(match self {
            Self::Maille(cluster) => BenchWriter::Maille {
                client: Box::new(cluster.admin(index).await?),
                name: maille_tests::cluster::new_writer_id(),
                sequence: 0,
                relabels: crate::number("RELABEL", 0, 0)? > 0,
            },
            Self::Etcd(cluster) => BenchWriter::Etcd(cluster.client(index).await?),
        })
    }
}

impl BenchWriter {
    /// Writes `value` under `key` and waits for the acknowledgement: an object in Maille, a key in
    /// etcd.
    pub(crate) async fn write(&mut self, key: &str, value: &str) -> anyhow::Result<()> {
        match self {
            Self::Etcd(client) => {
                client
                    .put(key.to_owned(), Bytes::copy_from_slice(value.as_bytes()))
                    .await
            }
            Self::Maille {
                client,
                name,
                sequence,
                relabels,
            } => {
                *sequence += 1;
                let version = if *relabels { rand::random::<u32>() } else { 0 };
                let text = format!(
                    "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata:\n  namespace: bench\n  name: {key}\n  labels: {{version: v{version}}}\n  annotations:\n    value: \"{value}\"\nspec: {{}}\n"
                );
                let document = api::Document {
                    file: "bench".into(),
                    text,
                };
                client
                    .apply(api::ApplyRequest {
                        documents: vec![document],
                        client: name.clone(),
                        sequence: *sequence,
                        ..Default::default()
                    })
                    .await?;
                Ok(())
            }
        }
    }
}
