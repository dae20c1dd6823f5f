//! The review of a change: which requests become allowed, which become denied, and what cannot work
//! as written. Pure.
//!
//! [`review`] serves `apply`, `delete`, `diff`, the webhooks and events, which only filter its
//! findings and print them. It is silent about an edit's plain purpose, such as the end of a
//! deleted policy. [`standing`] gives `maille check` the findings that last.
//!
//! A review examines only the dependents of its change, so its cost does not grow with the mesh.

mod finding;
mod change;
mod opaque;
mod plaintext;
mod mesh_wide;
mod written;
mod diversions;
mod versions;
mod extensions;
mod target_port;
mod gateway_backends;
mod access;
mod detachment;
mod gaps;
mod standing;

use change::Change;
pub use controller_capabilities::OVERLOAD_WARNING;
use controller_model::{AnyObject, Mesh};
pub use extensions::{EXTENSION_CHANGE, extension_changes};
pub use finding::{Code, Finding, HIDDEN_POLICY_WARNING, Severity};
pub use gaps::GapReview;
pub use plaintext::{PLAINTEXT_CHANGE, plaintext_changes};
pub use standing::standing;
pub use target_port::{UndeclaredPort, undeclared_target_port};

/// The result of a [`review`].
#[derive(Debug, Default)]
pub struct Review {
    pub findings: Vec<Finding>,
    /// The rest of the review, if it depends on the connected proxies. Listing those queries every
    /// controller, so it is left to the caller.
    pub gaps: Option<Box<GapReview>>,
}

/// Compares a mesh before and after a change.
///
/// `written` are the objects that the user has submitted. Their faults are reported even if they
/// are unchanged. Other objects get a finding only if the change causes it.
pub fn review(before: &Mesh, after: &Mesh, written: &[AnyObject]) -> Review {
    Change::new(before, after, written).review()
}

impl Change<'_> {
    fn review(&self) -> Review {
        let mut findings = written::find(self);
        findings.extend(diversions::find(self));
        findings.extend(extensions::find(self));
        findings.extend(detachment::find(self));
        findings.extend(access::find(self));
        findings.extend(target_port::find(self));
        findings.extend(gateway_backends::find(self));
        findings.extend(mesh_wide::find(self));
        Review {
            findings,
            gaps: GapReview::new(self).map(Box::new),
        }
    }
}

#[cfg(test)]
mod tests;
