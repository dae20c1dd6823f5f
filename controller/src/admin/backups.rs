//! The time of the last backup. The client reports it, because only the client knows that the
//! snapshot has reached its disk.

use tonic::Status;

use super::Principal;
use controller_core::consensus::{Consensus, accepted};
use controller_model::Command;

/// Records the current time as that of the last backup, whose last log entry is `log_index`.
pub(super) async fn record(
    consensus: &dyn Consensus,
    author: &Principal,
    log_index: u64,
) -> Result<(), Status> {
    let state = consensus.read().await?;
    // Raft would refuse the command as unavailable, which the client retries until its timeout.
    let served = state.check_served();
    served.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let rotations = state.rotations();
    if (1..rotations.secrets.max(rotations.root)).contains(&log_index) {
        return Err(Status::failed_precondition(
            "the secrets or the root were rotated while it was saved; save another one",
        ));
    }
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
    use controller_model::Root;
    use controller_model::command::SetTrust;

    #[tokio::test]
    async fn only_a_served_mesh_records_a_backup() {
        let author = Principal::named("spiffe://mesh.local/admin/ann");
        let served = FakeConsensus::new();
        record(&*served, &author, 0).await.unwrap();
        assert!(served.current().last_backup() > 0);

        let unserved = FakeConsensus::at_level(OLDEST_SERVED_LEVEL - 1);
        let status = record(&*unserved, &author, 0).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
    }

    #[tokio::test]
    async fn a_snapshot_from_before_a_rotation_does_not_count() {
        let author = Principal::named("spiffe://mesh.local/admin/ann");
        let mesh = FakeConsensus::new();
        for certificate in ["old", "new"] {
            mesh.write(Command::SetTrust(SetTrust {
                expected_revision: mesh.current().trust_revision(),
                roots: vec![Root {
                    certificate: certificate.into(),
                    ..Root::default()
                }],
                sealed: Vec::new(),
            }));
        }
        let rotated_at = mesh.current().log_index();
        let status = record(&*mesh, &author, rotated_at - 1).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        record(&*mesh, &author, rotated_at).await.unwrap();
        assert_eq!(mesh.current().rotations().root, 0);
    }
}
