//! Raft reads at a requested consistency level.

use futures_util::future::BoxFuture;
use xds_api::maille::v1 as api;

use crate::admin::{ReadView, StateReader};
use crate::consensus::ConsensusError;
use crate::raft::{Consistency, Raft};

#[derive(Debug)]
pub(super) struct RaftReader(pub(super) Raft);

impl StateReader for RaftReader {
    fn read(
        &self,
        consistency: api::Consistency,
    ) -> BoxFuture<'static, Result<ReadView, ConsensusError>> {
        let raft = self.0.clone();
        let consistency = match consistency {
            api::Consistency::Default => Consistency::Default,
            api::Consistency::Consistent => Consistency::Consistent,
            api::Consistency::Stale => Consistency::Stale,
        };
        Box::pin(async move {
            if consistency == Consistency::Stale {
                raft.require_data()?;
            }
            let read = raft.read(consistency).await?;
            Ok(ReadView {
                state: read.state,
                age: read.age,
            })
        })
    }
}
