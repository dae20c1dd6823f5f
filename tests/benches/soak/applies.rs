//! A GitOps job, which applies almost the same objects again and again. Each run is a new client.

use maille_tests::admin::Client;
use maille_tests::cluster::{apply_as, new_writer_id};
use maille_tests::wait;
use serde_json::json;

use crate::sites::TIMEOUT;

/// The objects of one apply. If each cached response had room for all of them, the cache would take
/// the heap beyond the sizing table's figure. The retained log then fills five and a half segments,
/// so every third sees it at its worst alignment.
pub(crate) const OBJECTS: u64 = 110;
/// Those that change each time. With their long names, they fill the cache's budget in bytes.
const CHANGED: u64 = 10;

pub(crate) struct GitOpsJob {
    /// The versions of the file, which take turns.
    files: [String; 2],
    runs: usize,
}

impl GitOpsJob {
    pub(crate) fn new() -> Self {
        Self {
            files: ["earth/east", "earth/west"].map(file),
            runs: 0,
        }
    }

    /// Applies the file some times. They are sequential, so that each has its own log entry.
    pub(crate) async fn run(&mut self, admin: &mut Client, times: u64) -> anyhow::Result<()> {
        for _ in 0..times {
            self.runs += 1;
            apply(admin, &self.files[self.runs % self.files.len()]).await?;
        }
        Ok(())
    }
}

/// Applies objects as a new client, which retries during an election.
pub(crate) async fn apply(admin: &mut Client, yaml: &str) -> anyhow::Result<()> {
    let writer = new_writer_id();
    wait::until("an apply succeeds", TIMEOUT, async || {
        let result = apply_as(admin, (&writer, 1), yaml).await;
        result.map_err(|error| error.root_cause().to_string())
    })
    .await?;
    Ok(())
}

fn file(locality: &str) -> String {
    let mut documents = Vec::new();
    for number in 0..OBJECTS {
        let mut workload = json!({
            "apiVersion": "maille.dev/v1alpha1",
            "kind": "Workload",
            "metadata": {"namespace": "hosts", "name": format!("host-{number}")},
            "spec": {},
        });
        if number < CHANGED {
            workload["metadata"]["name"] = json!(format!("host-{number:050}"));
            workload["spec"]["locality"] = json!(locality);
        }
        documents.push(workload.to_string());
    }
    documents.join("\n---\n")
}
