//! Applies log entries without starving Raft, whose heartbeats and RPCs share the same thread.

use std::io;
use std::time::{Duration, Instant};

use super::payload;
use super::state_machine::run_blocking;
use crate::types::{Entry, Payload};
use controller_model::{ApplyResult, Command, Kind, State};

/// How long proposals are applied before other tasks get a turn. Far below the heartbeat interval.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// The most objects in a write that is applied on Raft's thread. Checking one may scan the mesh.
const MAX_INLINE_OBJECTS: usize = 4;

/// One uninterrupted run of applying entries.
#[derive(Debug)]
pub(super) struct TimeSlice {
    started: Instant,
}

impl TimeSlice {
    pub(super) fn start() -> Self {
        Self {
            started: Instant::now(),
        }
    }

    /// Applies an entry to the state and returns one result per proposal.
    pub(super) async fn apply(
        &mut self,
        state: &mut State,
        entry: &Entry,
    ) -> io::Result<Vec<ApplyResult>> {
        let index = entry.log_id.index;
        let Payload::Normal(batch) = &entry.payload else {
            state.skip(index);
            return Ok(Vec::new());
        };
        let mut results = Vec::new();
        for proposal in payload::decode_batch(batch)? {
            if self.started.elapsed() >= TIME_SLICE {
                tokio::task::yield_now().await;
                *self = Self::start();
            }
            if is_quick(&proposal.command) {
                results.push(state.apply(index, &proposal));
            } else {
                let mut next = state.clone();
                let applying = run_blocking(move || Ok((next.apply(index, &proposal), next)));
                let (result, next) = applying.await?;
                results.push(result);
                *state = next;
            }
        }
        Ok(results)
    }
}

/// Returns whether a command is one of the frequent ones that change little of the mesh.
fn is_quick(command: &Command) -> bool {
    match command {
        Command::WriteObjects(write) => {
            // The settings and a Peering can reassign every virtual IP.
            let mut kinds = write.puts.iter().map(|put| put.key.kind());
            write.puts.len() <= MAX_INLINE_OBJECTS
                && write.deletes.is_empty()
                && kinds.all(|kind| !matches!(kind, Kind::MeshSettings | Kind::Peering))
        }
        Command::Register(_) | Command::Issue(_) | Command::Tick => true,
        _ => false,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::storage::state_machine::apply_offline;
    use crate::types::log_id;
    use controller_model::Proposal;
    use controller_model::command::Initialize;
    use controller_store::log::Position;

    fn entry(commands: Vec<Command>) -> Entry {
        let encode = |(command, time_millis)| {
            let proposal = Proposal {
                author: "test".to_owned(),
                client: String::new(),
                sequence: 0,
                time_millis,
                command,
            };
            proposal.encode()
        };
        let proposals: Vec<_> = commands.into_iter().zip(1..).map(encode).collect();
        Entry {
            log_id: log_id(Position {
                term: 1,
                leader: 1,
                index: 1,
            }),
            payload: Payload::Normal(payload::encode_batch(&proposals)),
        }
    }

    #[tokio::test]
    async fn quick_and_slow_commands_yield_the_same_state_as_a_replay() {
        let initialize = Command::Initialize(Initialize {
            cluster_id: "0c6a3a3e-6b0c-4b8f-9a54-000000000001".to_owned(),
            trust_domain: "mesh.local".to_owned(),
            incarnation: 1,
            founding_id: String::new(),
            defaults_to_application_ports: false,
        });
        assert!(!is_quick(&initialize));
        let entry = entry(vec![Command::Tick, initialize, Command::Tick]);
        let (mut state, mut expected) = (State::default(), State::default());
        let results = TimeSlice::start().apply(&mut state, &entry).await.unwrap();
        assert_eq!(results, apply_offline(&mut expected, &entry).unwrap());
        assert_eq!(state, expected);
        assert_eq!(state.mesh().trust_domain(), "mesh.local");
    }

    #[tokio::test]
    async fn expired_slice_yields_to_other_tasks() {
        let (mut state, entry) = (State::default(), entry(vec![Command::Tick]));
        let started = Instant::now().checked_sub(TIME_SLICE).unwrap();
        let mut slice = TimeSlice { started };
        assert!(slice.apply(&mut state, &entry).now_or_never().is_none());
    }
}
