//! Where each resource stands at the client: what it was sent, and what it said to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::server::Server;
use super::subscription::{Due, Interest};
use crate::resource::Version;
use crate::type_url::TypeUrl;

/// A client's words to a refusal are kept to this many bytes: they stand beside every resource that was refused with it.
const WORDS: usize = 4096;
/// Where it refuses many resources, each with words of its own, they are kept to fewer, but not to less than this.
const FEW_WORDS: usize = 256;
/// What the words to so many refusals take together, as long as they are not cut to the least.
const ALL_WORDS: usize = 64 * WORDS;

/// How many parts of refused responses are sent again to a client that takes none of them: it means all. Whoever takes some gets every resource that it
/// does not mean, however many it refuses: they may be one person's, and the others everybody else's.
const TRIES: u8 = 64;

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
        let kind = TypeUrl::ALL.into_iter().find(|kind| self.refuses(*kind))?;
        let (name, words) = self.interest(kind).refused.first_key_value()?;
        Some((kind, &**name, &**words))
    }

    /// Where everything stands that the client holds or has asked for by name, in the order of types and names.
    pub fn stands(&self) -> Vec<Stand> {
        let mut stands = Vec::new();
        for kind in TypeUrl::ALL {
            let interest = self.interest(kind);
            let before = stands.len();
            held(kind, interest, &mut stands);
            lacking(kind, interest, &mut stands);
            stands[before..].sort_by(|one, other| one.name.cmp(&other.name));
        }
        stands
    }
}

fn held(kind: TypeUrl, interest: &Interest, stands: &mut Vec<Stand>) {
    let sent: BTreeSet<&str> = interest
        .in_flight
        .iter()
        .flat_map(|one| one.names.iter().map(|name| &**name))
        .collect();
    for (name, version) in &interest.held {
        let standing = match interest.refused.get(name) {
            _ if sent.contains(&**name) => Standing::Sent,
            Some(words) => Standing::Refused(words.clone()),
            None => Standing::Accepted,
        };
        stands.push(Stand {
            kind,
            name: name.clone(),
            version: *version,
            standing,
        });
    }
}

fn lacking(kind: TypeUrl, interest: &Interest, stands: &mut Vec<Stand>) {
    let named = interest.named.iter();
    for name in named.filter(|name| !interest.held.contains_key(*name)) {
        let standing = match interest.due.contains_key(name) {
            true => Standing::Requested,
            false => Standing::Absent,
        };
        stands.push(Stand {
            kind,
            name: name.clone(),
            version: None,
            standing,
        });
    }
}

impl Interest {
    /// Notes what the client said to the resources of a response; `None`: it accepted them. `whole`: they can only be sent together.
    pub(super) fn judged(&mut self, names: Vec<Arc<str>>, refusal: Option<&str>, whole: bool) {
        let room = (ALL_WORDS / (self.refused.len() + 1)).clamp(FEW_WORDS, WORDS);
        let words: Option<Arc<str>> = refusal.map(|text| cut(text, room).into());
        for name in &names {
            match &words {
                // It may have been left meanwhile.
                Some(words) if self.held.contains_key(name) => {
                    self.refused.insert(name.clone(), words.clone());
                }
                _ => {
                    self.refused.remove(name);
                }
            }
        }
        if words.is_none() {
            self.takes_some |= self.tried > 0;
        } else if self.tried >= TRIES && !self.takes_some {
            self.suspects.clear();
        } else if names.len() > 1 && !whole {
            let (one, other) = names.split_at(names.len() / 2);
            let part = |names: &[Arc<str>]| (names.len(), names.to_vec());
            self.suspects.extend([part(one), part(other)]);
        }
    }

    /// Has the next suspects sent again; not while anything else is due. Whether there are any.
    pub(super) fn try_again(&mut self) -> bool {
        if !self.due.is_empty() || self.due_wildcard.is_some() {
            return false;
        }
        while let Some(mut names) = self.next_suspects() {
            // Of some the client has been told something newer since, and has taken it.
            names.retain(|name| self.refused.contains_key(name));
            if !names.is_empty() {
                self.tried = self.tried.saturating_add(1);
                names
                    .into_iter()
                    .for_each(|name| self.mark(name, Due::Send));
                return true;
            }
        }
        self.tried = 0;
        self.takes_some = false;
        false
    }

    /// The smallest part and the largest by turns: of one of them the client takes some soon, whether those that it refuses stand apart or together.
    fn next_suspects(&mut self) -> Option<Vec<Arc<str>>> {
        let next = match self.tried % 2 {
            0 => self.suspects.pop_first(),
            _ => self.suspects.pop_last(),
        };
        next.map(|(_, names)| names)
    }
}

/// The beginning of a text.
fn cut(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}
