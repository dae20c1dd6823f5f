//! The issuance log behind what the state keeps. Every record stands in a table of each controller's, too, and stays there long after its certificate
//! has ended, as far as the disk has room. What a controller has missed, since it came late or took a snapshot in, it gets from the others.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tonic::Status;
use xds_api::maille::v1 as proto;

use super::Raft;
use super::core::Core;
use super::network::in_time;
use super::state_machine::{blocking, issuance_row};
use super::types::NodeId;
use crate::model::IssuanceRecord;
use crate::store::table::{Row, Table};

/// Records may take this part of the disk. In a mesh where tens of thousands of pods start a day those of three months would fill it, and then nothing could
/// be written any more, and no certificate be issued.
const DISK_PART: u64 = 4;
/// What a record takes there. sled may take twice that until it has tidied up.
pub(super) const RECORD_BYTES: u64 = 500;
/// Records that are read, fetched or forgotten at once.
const STEP: usize = 1024;
/// Between two steps, while there is something to do.
const ROUND: Duration = Duration::from_millis(500);
/// How often the oldest records are looked at where nothing is issued: they are kept for months.
const IDLE: Duration = Duration::from_secs(60 * 60);
/// After a step that failed, or one for which somebody must be asked who does not answer.
const PAUSE: Duration = Duration::from_secs(5);
/// How long another controller may take to read so many records.
const CALL_LIMIT: Duration = Duration::from_secs(2);

/// Looks after this controller's records until the stage stops.
pub(super) async fn run(raft: Raft, core: Arc<Core>) {
    let stopping = raft.0.stage.stopping();
    let mut state = raft.state();
    let (mut next, mut issued) = (1, 0);
    let mut is_told = false;
    loop {
        let step = async {
            let first = raft.first_with_room(issued);
            let forgot = raft.forget_records(&core, first, &mut is_told).await?;
            let left = first.max(next)..issued + 1;
            let reached = raft.complete_records(&core, left).await?;
            Ok::<_, std::io::Error>((reached, forgot))
        };
        let (pause, is_idle) = match step.await {
            Ok((reached, forgot)) => {
                let has_moved = std::mem::replace(&mut next, reached) != reached;
                (ROUND, !has_moved && !forgot)
            }
            Err(error) => {
                tracing::debug!(%error, next, "issuance log maintenance failed; retrying later");
                (PAUSE, false)
            }
        };
        let rest = async {
            if is_idle {
                let more = state.wait_for(|state| state.issuance().count() >= next);
                drop(tokio::time::timeout(IDLE, more).await);
            }
            // What is new reaches the table a little later than the state.
            let issued = state.borrow().issuance().count();
            tokio::time::sleep(pause).await;
            issued
        };
        tokio::select! {
            () = stopping.cancelled() => return,
            now = rest => issued = now,
        }
    }
}

impl Raft {
    /// The first record that there is room for, where so many were issued.
    fn first_with_room(&self, issued: u64) -> u64 {
        let part = || Some(self.space().room().ok()?.total / DISK_PART);
        let room = self.0.settings.issuance_room.or_else(part);
        let most = room.map_or(u64::MAX, |room| room / RECORD_BYTES);
        issued.saturating_sub(most) + 1
    }

    /// Forgets the oldest records: those whose certificates ended long enough ago, and before `first` all that have ended. Answers whether there were any.
    /// `is_told`: the log says that some go before their time.
    async fn forget_records(
        &self,
        core: &Core,
        first: u64,
        is_told: &mut bool,
    ) -> std::io::Result<bool> {
        let now = self.0.state.borrow().time_seconds();
        let until = now.saturating_sub_unsigned(self.0.settings.keep_issuance.as_secs());
        let is_late = |record: &IssuanceRecord| record.not_after < until;
        let is_old = |record: &&IssuanceRecord| {
            is_late(record) || (record.number < first && record.not_after < now)
        };
        let front = records(core, 0, 1).await?;
        let Some(next) = front.iter().find(is_old) else {
            return Ok(false);
        };
        if !is_late(next) && !std::mem::replace(is_told, true) {
            tracing::warn!(
                "not enough disk space to retain certificate records for `keepIssuance`; the \
                 oldest records are removed from the issuance log early. Use a larger disk to \
                 retain more"
            );
        }
        let oldest = records(core, 0, STEP).await?;
        let gone = oldest.iter().take_while(is_old).map(|record| Row {
            value: None,
            ..issuance_row(record)
        });
        core.stores.tables.note(gone.collect());
        Ok(true)
    }

    /// Looks at the next records, before which nothing is missing that anybody has. Answers how far it came.
    async fn complete_records(&self, core: &Core, next: Range<u64>) -> std::io::Result<u64> {
        if next.is_empty() {
            return Ok(next.start);
        }
        let here = records(core, next.start, STEP).await?;
        let missing = next.start..here.first().map_or(next.end, |record| record.number);
        if missing.is_empty() {
            return Ok(next.start + unbroken(&here) as u64);
        }
        let fetched = self.fetch_records(core, &missing).await;
        let fetched = fetched.map_err(std::io::Error::other)?;
        let reached = fetched.last().map_or(missing.end, |last| last.number + 1);
        if !fetched.is_empty() {
            tracing::info!(
                ?missing,
                reached,
                "fetched issuance log records from another controller"
            );
        }
        core.stores
            .tables
            .note(fetched.iter().map(issuance_row).collect());
        Ok(reached)
    }

    /// The first of these records that any other member has, and those that follow it there. Where an earlier one may be with somebody who does not
    /// answer, it fails.
    async fn fetch_records(
        &self,
        core: &Core,
        missing: &Range<u64>,
    ) -> Result<Vec<IssuanceRecord>, Status> {
        let others = core.peers().into_keys().filter(|id| *id != core.node);
        let asked = others.map(|id| self.records_of(core, id, missing.start));
        let begin = |one: &[IssuanceRecord]| one.first().map_or(u64::MAX, |first| first.number);
        let (mut records, mut silent) = (Vec::new(), None);
        for answer in join_all(asked).await {
            match answer {
                Ok(others) if begin(&others) < begin(&records) => records = others,
                Ok(_) => {}
                Err(status) => silent = Some(status),
            }
        }
        if let Some(status) = silent
            && begin(&records) > missing.start
        {
            return Err(status);
        }
        records.truncate(unbroken(&records));
        records.retain(|record| missing.contains(&record.number));
        Ok(records)
    }

    async fn records_of(
        &self,
        core: &Core,
        node: NodeId,
        from: u64,
    ) -> Result<Vec<IssuanceRecord>, Status> {
        let called = self.within(|| core.call(node));
        let (mut client, envelope) =
            called.ok_or_else(|| Status::not_found("the controller is no longer a member"))?;
        let request = proto::IssuedHereRequest {
            envelope: Some(envelope),
            from,
        };
        let answer = in_time(CALL_LIMIT, client.issued_here(request)).await?;
        let records = answer.records.into_iter().map(IssuanceRecord::decode);
        records
            .collect::<Result<_, _>>()
            .map_err(|error| Status::internal(error.to_string()))
    }
}

/// Records from this number on, as far as they are kept here.
async fn records(core: &Core, from: u64, limit: usize) -> std::io::Result<Vec<IssuanceRecord>> {
    let tables = core.stores.tables.clone();
    blocking(move || {
        let rows = tables.scan(Table::Issuance, &from.to_be_bytes(), limit)?;
        let records = rows.into_iter().map(|(_, row)| IssuanceRecord::decode(row));
        Ok(records.collect::<Result<Vec<_>, _>>()?)
    })
    .await
}

/// As many as go at once.
pub(super) async fn some(core: &Core, from: u64) -> std::io::Result<Vec<IssuanceRecord>> {
    records(core, from, STEP).await
}

/// Records as they go between controllers.
pub(super) fn encoded(records: &[IssuanceRecord]) -> Vec<Bytes> {
    let all = records.iter().map(|record| record.encode_to_vec().into());
    all.collect()
}

/// How many records follow one another from the first on.
fn unbroken(records: &[IssuanceRecord]) -> usize {
    let Some(first) = records.first() else {
        return 0;
    };
    let numbered = records.iter().zip(first.number..);
    numbered
        .take_while(|(record, number)| record.number == *number)
        .count()
}
