//! What each kind of client keeps of what is written: one table. Translators ask it what they leave out and what they refuse, and a test translates an
//! example of each row for every kind of client (`xds/translate/tests/promises`). Warnings, conditions and `docs/reference/client-support.md` are made from it.
//!
//! A restriction that a client cannot keep is refused there, and not passed over. The rest is *tuning*: kept as far as the client can, and said where it
//! was written. One restriction is left out all the same: gRPC programs go on to take a revoked certificate. To refuse everybody of its identity would stop
//! more than whoever revoked it has meant; so that is told, and left to them.

mod dialect;
mod re2_limits;
mod feature;
mod detect;
mod foreign_identities;
mod table;
mod untargeted;

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt;

pub(crate) use dialect::Dialect;
pub(crate) use feature::Feature;
pub(crate) use table::TABLE;

use crate::model::references::conditions::RouteCondition;
use crate::model::{AnyObject, Kind, Mesh, MeshMode, Name};

/// A way in which a kind of client keeps something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SupportLevel {
    /// As written.
    Full,
    /// In another way, which is this.
    Partial(&'static str),
    /// Not at all: it is told nothing of it. What is there instead.
    Ignored(&'static str),
    /// Not at all, and to pass it over would do what nobody has written: so what it is about is refused.
    Rejected(&'static str),
}

impl SupportLevel {
    /// Whether a client is told of it.
    pub(crate) const fn is_sent(self) -> bool {
        matches!(self, Self::Full | Self::Partial(_))
    }
}

impl fmt::Display for SupportLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("supported"),
            Self::Partial(how) => f.write_str(how),
            Self::Ignored(instead) => write!(f, "ignored: {instead}"),
            Self::Rejected(how) => write!(f, "rejected: {how}"),
        }
    }
}

/// Whom a mesh tells what is written.
#[derive(Debug)]
pub(crate) struct Audience<'a> {
    mesh: &'a Mesh,
    /// As what they are registered. They may be many, and few objects say anything that not all of them keep: only for those they are looked at, and once.
    modes: OnceCell<BTreeSet<MeshMode>>,
}

impl<'a> Audience<'a> {
    pub(crate) const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            modes: OnceCell::new(),
        }
    }

    /// Whether an object concerns anybody who speaks a dialect.
    fn affects(&self, dialect: Dialect, object: &AnyObject) -> bool {
        let instances = self.mesh.instances();
        if object.kind() == Kind::Workload {
            let metadata = object.metadata();
            let instance = instances.get(&Name::new(&*metadata.namespace, &*metadata.name));
            return instance.is_some_and(|entry| entry.instance.mesh() == dialect.mode());
        }
        let registered = || {
            let entries = instances.values();
            entries.map(|entry| entry.instance.mesh()).collect()
        };
        self.modes.get_or_init(registered).contains(&dialect.mode())
    }

    /// What some of them do otherwise than an object says: path and text.
    fn differences(&self, object: &AnyObject) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for row in &TABLE {
            let Some(path) = (row.detect)(object) else {
                continue;
            };
            for dialect in Dialect::ALL {
                let support = row.support(dialect);
                if support != SupportLevel::Full && self.affects(dialect, object) {
                    let clients = dialect.clients();
                    let text = format!("{}: {support} (this mesh has {clients})", row.label);
                    found.push((path.clone(), text));
                }
            }
        }
        found
    }

    /// What is worth saying of an object that is written: path and text.
    pub(crate) fn warnings(&self, object: &AnyObject) -> Vec<(String, String)> {
        let mut found = foreign_identities::find(self.mesh, object);
        found.extend(untargeted::empty_target(self.mesh, object));
        found.extend(self.differences(object));
        found
    }

    /// The object's condition where some of them do otherwise than it says.
    pub(crate) fn condition(&self, object: &AnyObject) -> Option<RouteCondition> {
        let differences = self.differences(object).into_iter();
        let texts = differences.map(|(path, text)| format!("{path}: {text}"));
        let message = texts.collect::<Vec<_>>().join("; ");
        (!message.is_empty()).then_some(RouteCondition {
            kind: "PartiallyKept",
            is_true: true,
            reason: "ClientsDiffer",
            message,
        })
    }
}

/// `Audience::warnings` of one object.
pub(crate) fn warnings(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    Audience::new(mesh).warnings(object)
}

#[cfg(test)]
mod tests;
