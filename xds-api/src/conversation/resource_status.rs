//! Where each resource stands at the client: what it was sent, and what it said to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::server::Server;
use super::subscription::{DirtyReason, Subscription};
use crate::resource::Version;
use crate::type_url::TypeUrl;

/// A client's words to a refusal are kept to this many bytes: they stand beside every resource that was refused with it.
const MAX_NACK_BYTES: usize = 4096;
/// Where it refuses many resources, each with words of its own, they are kept to fewer, but not to less than this.
const MIN_NACK_BYTES: usize = 256;
/// What the words to so many refusals take together, as long as they are not cut to the least.
const NACK_BUDGET_BYTES: usize = 64 * MAX_NACK_BYTES;

/// How many parts of refused responses are sent again to a client that takes none of them: it means all. Whoever takes some gets every resource that it
/// does not mean, however many it refuses: they may be one person's, and the others everybody else's.
const MAX_BISECT_ATTEMPTS: u8 = 64;

/// What became of a resource at the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It was asked for, and the answer is still to come.
    Requested,
    /// It was asked for, and is not there.
    Absent,
    /// It was sent, and the client has not answered yet.
    Sent,
    /// The client has it: it accepted the last response that this stood in, or brought it along.
    Accepted,
    /// The client refused the last response that this stood in, in these words.
    Refused(Arc<str>),
}

/// One resource of one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stand {
    /// Its type.
    pub kind: TypeUrl,
    /// Its name.
    pub name: Arc<str>,
    /// The version that was sent last; `None` where nothing was, or where the client came with a version that is not ours.
    pub version: Option<Version>,
    /// What became of it.
    pub standing: Standing,
}

impl Server {
    /// A refusal that stands: of which type, what, and the client's words.
    pub fn refusal(&self) -> Option<(TypeUrl, &str, &str)> {
        let kind = TypeUrl::ALL
            .into_iter()
            .find(|kind| self.has_rejected(*kind))?;
        let (name, message) = self.subscription(kind).rejected.first_key_value()?;
        Some((kind, &**name, &**message))
    }

    /// Where everything stands that the client holds or has asked for by name, in the order of types and names.
    pub fn stands(&self) -> Vec<Stand> {
        let mut states = Vec::new();
        for kind in TypeUrl::ALL {
            let subscription = self.subscription(kind);
            let start = states.len();
            push_held(kind, subscription, &mut states);
            push_missing(kind, subscription, &mut states);
            states[start..].sort_by(|a, b| a.name.cmp(&b.name));
        }
        states
    }
}

fn push_held(kind: TypeUrl, subscription: &Subscription, states: &mut Vec<Stand>) {
    let sent: BTreeSet<&str> = subscription
        .in_flight
        .iter()
        .flat_map(|response| response.names.iter().map(|name| &**name))
        .collect();
    for (name, version) in &subscription.held {
        let status = match subscription.rejected.get(name) {
            _ if sent.contains(&**name) => Standing::Sent,
            Some(message) => Standing::Refused(message.clone()),
            None => Standing::Accepted,
        };
        states.push(Stand {
            kind,
            name: name.clone(),
            version: *version,
            standing: status,
        });
    }
}

fn push_missing(kind: TypeUrl, subscription: &Subscription, states: &mut Vec<Stand>) {
    let named = subscription.named.iter();
    for name in named.filter(|name| !subscription.held.contains_key(*name)) {
        let status = match subscription.dirty.contains_key(name) {
            true => Standing::Requested,
            false => Standing::Absent,
        };
        states.push(Stand {
            kind,
            name: name.clone(),
            version: None,
            standing: status,
        });
    }
}

impl Subscription {
    /// Notes what the client said to the resources of a response; `None`: it accepted them. `whole`: they can only be sent together.
    pub(super) fn record_ack(
        &mut self,
        names: Vec<Arc<str>>,
        nack: Option<&str>,
        full_state: bool,
    ) {
        let limit =
            (NACK_BUDGET_BYTES / (self.rejected.len() + 1)).clamp(MIN_NACK_BYTES, MAX_NACK_BYTES);
        let message: Option<Arc<str>> = nack.map(|text| truncate(text, limit).into());
        for name in &names {
            match &message {
                // It may have been left meanwhile.
                Some(message) if self.held.contains_key(name) => {
                    self.rejected.insert(name.clone(), message.clone());
                }
                _ => {
                    self.rejected.remove(name);
                }
            }
        }
        if message.is_none() {
            self.bisect_progress |= self.bisect_attempts > 0;
        } else if self.bisect_attempts >= MAX_BISECT_ATTEMPTS && !self.bisect_progress {
            self.bisect_queue.clear();
        } else if names.len() > 1 && !full_state {
            let (left, right) = names.split_at(names.len() / 2);
            let part = |names: &[Arc<str>]| (names.len(), names.to_vec());
            self.bisect_queue.extend([part(left), part(right)]);
        }
    }

    /// Has the next suspects sent again; not while anything else is due. Whether there are any.
    pub(super) fn bisect(&mut self) -> bool {
        if !self.dirty.is_empty() || self.dirty_wildcard.is_some() {
            return false;
        }
        while let Some(mut names) = self.pop_bisect_part() {
            // Of some the client has been told something newer since, and has taken it.
            names.retain(|name| self.rejected.contains_key(name));
            if !names.is_empty() {
                self.bisect_attempts = self.bisect_attempts.saturating_add(1);
                names
                    .into_iter()
                    .for_each(|name| self.mark_dirty(name, DirtyReason::Forced));
                return true;
            }
        }
        self.bisect_attempts = 0;
        self.bisect_progress = false;
        false
    }

    /// The smallest part and the largest by turns: of one of them the client takes some soon, whether those that it refuses stand apart or together.
    fn pop_bisect_part(&mut self) -> Option<Vec<Arc<str>>> {
        let next = match self.bisect_attempts % 2 {
            0 => self.bisect_queue.pop_first(),
            _ => self.bisect_queue.pop_last(),
        };
        next.map(|(_, names)| names)
    }
}

/// The beginning of a text.
fn truncate(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}
