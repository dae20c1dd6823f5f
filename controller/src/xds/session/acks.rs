//! How far a client has answered what it was sent, as mesh indexes.

use xds_api::conversation::Progress;
use xds_api::delta::{Response, Server, Verdict};
use xds_api::type_url::TypeUrl;

/// By type, for each is answered for itself: a client that is told of changes without a pause still answers them, one after the other.
#[derive(Debug, Clone, Default)]
pub(crate) struct AckProgress {
    /// The index of the last response; 0 where it told nothing new.
    sent: [u64; TypeUrl::ALL.len()],
    /// The index up to which a response that is unanswered settles everything.
    settling: [Option<u64>; TypeUrl::ALL.len()],
    settled: [u64; TypeUrl::ALL.len()],
    acked_through: u64,
    nacked_through: u64,
}

impl AckProgress {
    /// Up to where everything that concerns the client is answered, be it with a refusal.
    pub(crate) fn answered_through(&self) -> u64 {
        self.settled.iter().min().copied().unwrap_or_default()
    }

    /// Up to where it is acknowledged.
    pub(crate) fn acked_through(&self) -> u64 {
        self.acked_through
    }

    /// What is refused was sent at this index or before; 0: nothing is.
    pub(crate) fn nacked_through(&self) -> u64 {
        self.nacked_through
    }

    /// Notes a response that goes out, made from the mesh at `index`.
    pub(super) fn record_sent(&mut self, response: &Response, server: &Server, index: u64) {
        let kind = response.kind;
        // What is only repeated was refused at an index that is noted already: a change that was taken since is not to blame.
        self.sent[kind.index()] = if response.again { 0 } else { index };
        let is_complete = server.progress(kind) == Progress::Sent;
        self.settling[kind.index()] = is_complete.then_some(index);
    }

    /// Notes what the client says to the response that is unanswered.
    pub(super) fn record_verdict(&mut self, kind: TypeUrl, verdict: &Verdict) {
        let settles = self.settling[kind.index()].take();
        match verdict {
            Verdict::Accepted => {
                let settled = &mut self.settled[kind.index()];
                *settled = settles.unwrap_or_default().max(*settled);
            }
            // Which of its resources are meant may still have to be found out.
            Verdict::Rejected(_) => {
                self.nacked_through = self.sent[kind.index()].max(self.nacked_through);
            }
        }
    }

    /// Notes that nothing may go out now, with the mesh at `index`.
    pub(super) fn record_idle(&mut self, server: &Server, index: u64) {
        for kind in TypeUrl::ALL {
            if server.progress(kind) == Progress::Settled {
                self.settled[kind.index()] = index;
            }
        }
        if server.refusal().is_none() {
            self.nacked_through = 0;
            self.acked_through = self.answered_through();
        }
    }
}
