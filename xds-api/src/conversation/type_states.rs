//! All types of one stream.

use super::subscription::Interest;
use crate::type_url::TypeUrl;

/// How far a client is with what there is for it of one type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It has answered all of it.
    Settled,
    /// All of it was sent, and the last response is unanswered.
    Sent,
    /// Something is still to be sent.
    Due,
}

/// What is asked of every type at each step. It stands beside that of the others: of ten thousand streams the whole of each is in no cache, and of most
/// types this is all that a change needs to know.
#[derive(Debug, Clone, Copy)]
pub(super) struct Summary {
    /// The client has sent a request of this type.
    pub(super) opened: bool,
    pub(super) progress: Progress,
    /// A response may go out.
    pub(super) may_speak: bool,
    /// The client refuses something that it holds.
    pub(super) refuses: bool,
    /// How many resources it holds.
    pub(super) held: usize,
}

impl Summary {
    fn of(interest: &Interest) -> Self {
        let progress = match interest.in_flight {
            _ if interest.is_idle() => Progress::Settled,
            Some(_) if interest.is_drained() => Progress::Sent,
            _ => Progress::Due,
        };
        Self {
            opened: interest.opened,
            progress,
            may_speak: interest.may_speak(),
            refuses: !interest.refused.is_empty(),
            held: interest.held.len(),
        }
    }
}

/// One state a type.
#[derive(Debug, Clone)]
pub(super) struct Types {
    interests: [Interest; TypeUrl::ALL.len()],
    summaries: [Summary; TypeUrl::ALL.len()],
}

impl Default for Types {
    fn default() -> Self {
        let interests: [Interest; TypeUrl::ALL.len()] = Default::default();
        Self {
            summaries: interests.each_ref().map(Summary::of),
            interests,
        }
    }
}

impl Types {
    pub(super) fn get(&self, kind: TypeUrl) -> &Interest {
        &self.interests[kind.index()]
    }

    pub(super) fn summary(&self, kind: TypeUrl) -> &Summary {
        &self.summaries[kind.index()]
    }

    /// In the order of [`TypeUrl::ALL`].
    pub(super) fn summaries(&self) -> &[Summary] {
        &self.summaries
    }

    /// The only way to change a type: its summary changes with it.
    pub(super) fn change<T>(&mut self, kind: TypeUrl, act: impl FnOnce(&mut Interest) -> T) -> T {
        let interest = &mut self.interests[kind.index()];
        let outcome = act(interest);
        self.summaries[kind.index()] = Summary::of(interest);
        outcome
    }
}
