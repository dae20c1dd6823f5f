//! `maille ca log` and `maille ca verify`. The issuance log can have millions of records, so both
//! handle one at a time, and `--timeout` bounds only each pause.

use cli_core::cluster::Cluster;
use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::{
    ListPrinter, Printer, Rows, format_time, is_output_closed, or_dash, pluralize,
};
use cli_core::util::stream::next_message;
use serde::Serialize;
use tonic::Streaming;
use xds_api::generated::maille::v1 as api;
use xds_api::issuance::{Chain, ChainError};
use xds_api::node::LEVEL;

use super::authority;
use crate::commands::operate::status;

const READ_CONTEXT: &str = "cannot read the issuance log";
/// The streams in a row that may fail without a record. A rolling restart can break several.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct IssuanceView {
    number: u64,
    spiffe_id: String,
    serial: String,
    not_before: String,
    not_after: String,
    leaf_sha256: String,
    key_sha256: String,
    root_sha256: String,
    controller: String,
    reason: String,
    workload: String,
    hash: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct VerifyOutput {
    verified: bool,
    records: u64,
    first: u64,
    head: String,
    /// The last record from before the latest restore or recovery, or 0.
    restored_after: u64,
}

/// A reader that resumes after the last record when its stream breaks.
struct LogReader<'a> {
    cluster: &'a Cluster,
    /// The request for the records that remain.
    request: api::IssuanceLogRequest,
    stream: Streaming<api::IssuanceRecord>,
}

impl<'a> LogReader<'a> {
    async fn open(cluster: &'a Cluster, request: api::IssuanceLogRequest) -> Outcome<Self> {
        let stream = cluster.request(READ_CONTEXT, async |mut client| {
            client.issuance_log(request.clone()).await
        });
        let stream = stream.await?;
        Ok(Self {
            cluster,
            request,
            stream,
        })
    }

    async fn next(&mut self) -> Outcome<Option<api::IssuanceRecord>> {
        for _ in 1..MAX_ATTEMPTS {
            if let Ok(record) = self.receive().await {
                return Ok(record);
            }
            *self = Self::open(self.cluster, self.request.clone()).await?;
        }
        self.receive().await
    }

    async fn receive(&mut self) -> Outcome<Option<api::IssuanceRecord>> {
        let record = next_message(&mut self.stream, self.cluster.timeout()).await;
        let record = record.rpc_context(READ_CONTEXT)?;
        if let Some(record) = &record {
            self.request.from = record.number + 1;
        }
        Ok(record)
    }
}

pub(super) async fn print(
    request: api::IssuanceLogRequest,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let mut reader = LogReader::open(cluster, request).await?;
    let mut list = ListPrinter::new(printer, rows);
    while !is_output_closed()
        && let Some(entry) = reader.next().await?
    {
        list.push(record(entry))?;
    }
    list.finish()
}

fn rows(records: &[IssuanceView]) -> Rows {
    let mut rows = Rows::new([
        "number",
        "identity",
        "workload",
        "valid from",
        "expires",
        "reason",
    ])
    .wide(["serial", "controller", "leaf sha-256", "hash"]);
    for record in records {
        rows.push([
            &record.number.to_string(),
            &record.spiffe_id,
            &record.workload,
            &record.not_before,
            &record.not_after,
            &record.reason,
            &record.serial,
            &record.controller,
            &record.leaf_sha256,
            &record.hash,
        ]);
    }
    rows
}

fn record(record: api::IssuanceRecord) -> IssuanceView {
    IssuanceView {
        number: record.number,
        spiffe_id: record.spiffe_id,
        serial: record.serial,
        not_before: format_time(record.not_before),
        not_after: format_time(record.not_after),
        leaf_sha256: hex::encode(record.leaf_sha256),
        key_sha256: hex::encode(record.key_sha256),
        root_sha256: hex::encode(record.root_sha256),
        controller: record.controller,
        reason: record.reason,
        workload: record.workload,
        hash: hex::encode(record.hash),
    }
}

pub(super) async fn verify(cluster: &Cluster, printer: Printer) -> Outcome {
    // Read the head first. If the log grows meanwhile, the head is still one of its records.
    let committed = authority(cluster).await?;
    let head = hex::decode(&committed.chain_head).unwrap_or_default();
    let mut reader = LogReader::open(cluster, api::IssuanceLogRequest::default()).await?;
    let mut chain = Chain::new();
    let mut checked = Ok(());
    while checked.is_ok()
        && let Some(record) = reader.next().await?
        && record.number <= committed.issued
    {
        skip_restored_gap(&mut chain, record.number, committed.restored_after);
        checked = chain.check(&record);
    }
    skip_restored_gap(&mut chain, committed.issued + 1, committed.restored_after);
    if let Err(error) = checked.and_then(|()| chain.finish(committed.issued, &head)) {
        return Err(verification_error(&error, feature_level(cluster).await));
    }
    let range = chain.range();
    let verified = VerifyOutput {
        verified: true,
        records: range.map_or(0, |(first, last)| last + 1 - first),
        first: range.map_or(0, |(first, _)| first),
        head: committed.chain_head,
        restored_after: committed.restored_after,
    };
    printer.text(&verified, || describe_verification(&verified))
}

/// Starts the chain again if the records before `next` were missing from a restored backup. An
/// older backup of a directory has only the records that the later ones lack.
fn skip_restored_gap(chain: &mut Chain, next: u64, restored_after: u64) {
    let follows_gap = chain.range().is_some_and(|(_, last)| last + 1 < next);
    if follows_gap && next <= restored_after + 1 {
        *chain = Chain::new();
    }
}

fn describe_verification(verified: &VerifyOutput) -> String {
    let subject = if verified.restored_after == 0 {
        "the issuance log"
    } else {
        "the restored issuance log's chain"
    };
    let mut text = format!(
        "{subject} is intact: {}, head {}\n",
        pluralize(verified.records, "record", "records"),
        or_dash(&verified.head)
    );
    if verified.first > 1 {
        text += &format!(
            "it starts at record {}: earlier ones were pruned, were missing from a restored backup, or are lost if `maille check` says so\n",
            verified.first
        );
    }
    if verified.restored_after > 0 {
        text += &format!(
            "the mesh was restored or recovered after record {}: any certificate that the lost controllers issued later has no record\n",
            verified.restored_after
        );
    }
    text
}

/// Returns the controllers' feature level, or 0 if it is unavailable.
async fn feature_level(cluster: &Cluster) -> u32 {
    let status = cluster.call(status::fetch_brief).await;
    status.map_or(0, |status| status.feature_level)
}

/// Converts a hash chain error, given the controllers' feature level.
fn verification_error(error: &ChainError, level: u32) -> Failure {
    // A hash covers all fields of a record, including those that only later versions know.
    if matches!(error, ChainError::Changed { .. }) && level > LEVEL {
        return Failure::failed("this version of maille cannot verify the issuance log: the controllers are newer, and their records may contain fields that it cannot read")
            .hint("use the `maille` version that matches the controllers; `maille version` shows it");
    }
    Failure::failed(format!("the issuance log is broken: {error}"))
        .hint("compare it with another controller's log (--endpoint, which takes a pod name on Kubernetes) and with a saved snapshot; treat certificates issued after that record as suspect")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_from_newer_controllers_is_not_reported_as_broken() {
        let changed = ChainError::Changed {
            number: 3,
            spiffe_id: "spiffe://mesh.local/ns/shop/sa/web".to_owned(),
        };
        let gap = ChainError::Gap {
            before: 2,
            found: 4,
        };
        let is_broken = |error, level| {
            verification_error(error, level)
                .to_string()
                .contains("is broken")
        };
        assert!(is_broken(&changed, LEVEL));
        assert!(!is_broken(&changed, LEVEL + 1));
        assert!(is_broken(&gap, LEVEL + 1));
    }

    #[test]
    fn only_a_gap_from_before_a_restore_is_skipped() {
        let mut first = api::IssuanceRecord {
            number: 1,
            ..Default::default()
        };
        first.hash = xds_api::issuance::expected_hash(&first).to_vec().into();
        let is_skipped = |next, restored_after| {
            let mut chain = Chain::new();
            chain.check(&first).expect("the record is valid");
            skip_restored_gap(&mut chain, next, restored_after);
            chain.range().is_none()
        };
        assert!(is_skipped(6, 5));
        assert!(!is_skipped(7, 5));
        assert!(!is_skipped(2, 5));
        assert!(!is_skipped(3, 0));
    }
}
