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

use crate::model::references::conditions::Condition;
use crate::model::{AnyObject, Kind, Mesh, MeshMode, Name};

/// A way in which a kind of client keeps something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kept {
    /// As written.
    Wholly,
    /// In another way, which is this.
    Otherwise(&'static str),
    /// Not at all: it is told nothing of it. What is there instead.
    LeftOut(&'static str),
    /// Not at all, and to pass it over would do what nobody has written: so what it is about is refused.
    Refused(&'static str),
}

impl Kept {
    /// Whether a client is told of it.
    pub(crate) const fn is_told(self) -> bool {
        matches!(self, Self::Wholly | Self::Otherwise(_))
    }
}

impl fmt::Display for Kept {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wholly => to.write_str("supported"),
            Self::Otherwise(how) => to.write_str(how),
            Self::LeftOut(instead) => write!(to, "ignored: {instead}"),
            Self::Refused(how) => write!(to, "rejected: {how}"),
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
    pub(crate) const fn of(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            modes: OnceCell::new(),
        }
    }

    /// Whether an object concerns anybody who speaks a dialect.
    fn has(&self, dialect: Dialect, object: &AnyObject) -> bool {
        let instances = self.mesh.instances();
        if object.kind() == Kind::Workload {
            let written = object.metadata();
            let own = instances.get(&Name::new(&*written.namespace, &*written.name));
            return own.is_some_and(|entry| entry.instance.mesh() == dialect.mode());
        }
        let registered = || {
            let all = instances.values();
            all.map(|entry| entry.instance.mesh()).collect()
        };
        self.modes.get_or_init(registered).contains(&dialect.mode())
    }

    /// What some of them do otherwise than an object says: path and text.
    fn differences(&self, object: &AnyObject) -> Vec<(String, String)> {
        let mut all = Vec::new();
        for row in &TABLE {
            let Some(path) = (row.said)(object) else {
                continue;
            };
            for dialect in Dialect::ALL {
                let kept = row.kept_by(dialect);
                if kept != Kept::Wholly && self.has(dialect, object) {
                    let clients = dialect.clients();
                    let text = format!("{}: {kept} (this mesh has {clients})", row.what);
                    all.push((path.clone(), text));
                }
            }
        }
        all
    }

    /// What is worth saying of an object that is written: path and text.
    pub(crate) fn warnings(&self, object: &AnyObject) -> Vec<(String, String)> {
        let mut all = foreign_identities::named(self.mesh, object);
        all.extend(untargeted::target(self.mesh, object));
        all.extend(self.differences(object));
        all
    }

    /// The object's condition where some of them do otherwise than it says.
    pub(crate) fn condition(&self, object: &AnyObject) -> Option<Condition> {
        let differences = self.differences(object).into_iter();
        let told = differences.map(|(path, text)| format!("{path}: {text}"));
        let message = told.collect::<Vec<_>>().join("; ");
        (!message.is_empty()).then_some(Condition {
            kind: "PartiallyKept",
            holds: true,
            reason: "ClientsDiffer",
            message,
        })
    }
}

/// `Audience::warnings` of one object.
pub(crate) fn warnings(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    Audience::of(mesh).warnings(object)
}

#[cfg(test)]
mod tests;
