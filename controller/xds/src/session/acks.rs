//! A client's ACK/NACK progress, as mesh indexes.

use xds_api::delta::{AckResult, Response, Server};
use xds_api::server::Progress;
use xds_api::type_url::TypeUrl;

/// Progress is tracked per type, because each is acknowledged separately. A client that receives
/// continuous updates thus still advances.
#[derive(Debug, Clone, Default)]
pub(crate) struct AckProgress {
    /// The index of the last response, or 0 if it was only a resend.
    sent: [u64; TypeUrl::ALL.len()],
    /// The index that the in-flight response settles once it is acknowledged.
    settling: [Option<u64>; TypeUrl::ALL.len()],
    settled: [u64; TypeUrl::ALL.len()],
    acked_through: u64,
    nacked_through: u64,
}

impl AckProgress {
    /// Returns the index up to which the client has ACKed or NACKed all its updates.
    pub(crate) fn answered_through(&self) -> u64 {
        self.settled.iter().min().copied().unwrap_or_default()
    }

    /// Returns the index up to which the client has ACKed all its updates.
    pub(crate) fn acked_through(&self) -> u64 {
        self.acked_through
    }

    /// Returns an upper bound on the index of the rejected updates, or 0 if there are none.
    pub(crate) fn nacked_through(&self) -> u64 {
        self.nacked_through
    }

    /// Records a response built from the mesh at `index`.
    pub(super) fn record_sent(&mut self, response: &Response, server: &Server, index: u64) {
        let kind = response.kind;
        // A resend was rejected at an index that is already recorded. Do not blame later changes.
        self.sent[kind.index()] = if response.again { 0 } else { index };
        let is_complete = server.progress(kind) == Progress::Sent;
        self.settling[kind.index()] = is_complete.then_some(index);
    }

    /// Records the client's ACK or NACK of the in-flight response.
    pub(super) fn record_verdict(&mut self, kind: TypeUrl, verdict: &AckResult) {
        let settles = self.settling[kind.index()].take();
        match verdict {
            AckResult::Accepted => {
                let settled = &mut self.settled[kind.index()];
                *settled = settles.unwrap_or_default().max(*settled);
            }
            // It may not be known yet which of the response's resources were rejected.
            AckResult::Rejected(_) => {
                self.nacked_through = self.sent[kind.index()].max(self.nacked_through);
            }
        }
    }

    /// Records that there is nothing to send, with the mesh at `index`.
    pub(super) fn record_idle(&mut self, server: &Server, index: u64) {
        for kind in TypeUrl::ALL {
            if server.progress(kind) == Progress::Settled {
                self.settled[kind.index()] = index;
            }
        }
        if server.first_nack().is_none() {
            self.nacked_through = 0;
            self.acked_through = self.answered_through();
        }
    }
}
