//! The time of the last backup. The client reports it, because only the client knows that the
//! snapshot has reached its disk.

use tonic::Status;

use super::Principal;
use controller_core::consensus::{Consensus, accepted};
use controller_model::Command;

/// Records the current time as that of the last backup.
pub(super) async fn record(consensus: &dyn Consensus, author: &Principal) -> Result<(), Status> {
    // Raft would refuse the command as unavailable, which the client retries until its timeout.
    let served = consensus.read().await?.check_served();
    served.map_err(|error| Status::failed_precondition(error.to_string()))?;
    // Repeating the command is harmless, so it needs no idempotency key.
    let proposal = author.proposal((String::new(), 0), Command::RecordBackup);
    accepted(consensus.propose(proposal).await?).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tonic::Code;
    use xds_api::node::OLDEST_SERVED_LEVEL;

    use super::*;
    use controller_core::consensus::testing::FakeConsensus;

    #[tokio::test]
    async fn only_a_served_mesh_records_a_backup() {
        let author = Principal::named("spiffe://mesh.local/admin/ann");
        let served = FakeConsensus::new();
        record(&*served, &author).await.unwrap();
        assert!(served.current().last_backup() > 0);

        let unserved = FakeConsensus::at_level(OLDEST_SERVED_LEVEL - 1);
        let status = record(&*unserved, &author).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
    }
}
