//! Cluster commands: initialization, trust roots, membership and feature level.

use std::sync::Arc;

use crate::apply::replay::OldRule;
use crate::{
    ApplyResult, Issuer, Member, Rejection, RejectionCode, Root, RootPhase, SealedSecret, State,
    command::{Initialize, RemoveMember, SetLevel, SetTrust},
    limits::{MAX_MEMBERS, MAX_ROOTS},
};

/// With the default settings, a rotation takes a day and the grace period three.
const MAX_RETIRED_ROOTS: usize = 4;

impl State {
    pub(super) fn initialize(&mut self, command: &Initialize) -> Result<ApplyResult, Rejection> {
        if !self.cluster_id.is_empty() {
            let message = format!("the cluster is already initialized as {}", self.cluster_id);
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        if command.cluster_id.is_empty() || command.trust_domain.is_empty() {
            return Err(Rejection::new(
                RejectionCode::Invalid,
                "a cluster needs an ID and a trust domain",
            ));
        }
        self.cluster_id = command.cluster_id.as_str().into();
        self.founding_id = command.founding_id.as_str().into();
        self.mesh.original_domain = command.trust_domain.as_str().into();
        self.mesh.incarnation = command.incarnation;
        self.mesh.defaults_to_application_ports = command.defaults_to_application_ports;
        self.touch_mesh();
        Ok(ApplyResult::default())
    }

    pub(super) fn set_trust(&mut self, command: &SetTrust) -> Result<ApplyResult, Rejection> {
        if command.expected_revision != self.trust_revision {
            let message = format!(
                "the trust bundle is at revision {}, not {}; read it again and retry",
                self.trust_revision, command.expected_revision
            );
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        self.check_roots(&command.roots)?;
        self.trust_revision += 1;
        self.record_rotations(command);
        // An external root results from the pending request, which must not yield another.
        let is_new = |root: &&Root| {
            let mut known = self.mesh.roots.iter();
            known.all(|known| known.certificate != root.certificate)
        };
        if command.roots.iter().filter(is_new).any(Root::is_external) {
            self.root_request = None;
        }
        let sealed = command
            .sealed
            .iter()
            .map(|secret| (secret.name.clone(), Arc::new(secret.clone())));
        self.sealed = sealed.collect();
        if *self.mesh.roots != command.roots {
            self.record_retired_root(&command.roots);
            self.mesh.roots = Arc::new(command.roots.clone());
            self.mesh.roots_changed_at = self.log_index;
            self.touch_mesh();
        }
        Ok(ApplyResult::default())
    }

    /// Records the rotations that outdate the last backup, before `next` takes effect.
    fn record_rotations(&mut self, next: &SetTrust) {
        if self.mesh.follows(OldRule::RotationsAreNotRecorded) {
            return;
        }
        let next_key = next
            .sealed
            .iter()
            .find(|it| it.name == SealedSecret::DATA_KEY);
        if let Some((current, next)) = self.sealed.get(SealedSecret::DATA_KEY).zip(next_key)
            && current.sealed_by != next.sealed_by
        {
            self.rotations.secrets = self.log_index;
        }
        let next_root = next.roots.iter().find(|it| it.phase() == RootPhase::Active);
        if let Some((current, next)) = self.mesh.active_root().zip(next_root)
            && current.certificate != next.certificate
        {
            self.rotations.root = self.log_index;
        }
    }

    /// Updates the retired roots before `next` replaces the current ones.
    fn record_retired_root(&mut self, next: &[Root]) {
        if next
            .iter()
            .chain(&*self.mesh.roots)
            .any(|root| root.is_compromised)
        {
            // Stolen secrets also open the earlier keys, in any older backup.
            self.retired_roots = Arc::default();
            return;
        }
        let is_retired = |old: &&Root| {
            old.phase() == RootPhase::Retiring
                && next.iter().all(|root| root.certificate != old.certificate)
        };
        if !self.mesh.follows(OldRule::RetiredRootsAreDiscarded)
            && let Some(old) = self.mesh.roots.iter().find(is_retired)
            && let Some(successor) = self.mesh.active_root()
        {
            let retired = Root {
                since: self.time_seconds(),
                cross_signed: successor.cross_signed.clone(),
                ..old.clone()
            };
            let all = [retired]
                .into_iter()
                .chain(self.retired_roots.iter().cloned());
            self.retired_roots = all.take(MAX_RETIRED_ROOTS).collect();
        }
    }

    /// Checks that exactly one root is active, and that no removed root has valid certificates.
    fn check_roots(&self, roots: &[Root]) -> Result<(), Rejection> {
        let is_active = |root: &&Root| root.phase() == RootPhase::Active;
        let active = roots.iter().filter(is_active).count();
        if roots.len() > MAX_ROOTS || active != 1 {
            let message = format!(
                "a mesh needs 1 to {MAX_ROOTS} root CAs, exactly one of them active; found {}, with {active} active",
                roots.len()
            );
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        let is_retained = |old: &Root| roots.iter().any(|root| root.certificate == old.certificate);
        // A prepared root has signed nothing.
        let has_signed = |root: &&Root| root.phase() != RootPhase::Prepared;
        let used = self.mesh.roots.iter().filter(has_signed);
        for root in used.filter(|root| !is_retained(root)) {
            let now = self.time_seconds();
            let valid = self.valid_certificates(now);
            let remaining = valid.filter(|record| record.chains_to(root)).count();
            if remaining > 0 {
                let message = format!(
                    "cannot remove a root CA until the certificates that chain to it have expired ({remaining} still valid)"
                );
                return Err(Rejection::new(RejectionCode::Conflict, message));
            }
        }
        Ok(())
    }

    pub(super) fn put_issuer(&mut self, issuer: &Issuer) -> Result<ApplyResult, Rejection> {
        if issuer.serial.is_empty() || issuer.certificate.is_empty() {
            return Err(Rejection::new(
                RejectionCode::Invalid,
                "an issuing certificate needs a serial number and its DER encoding",
            ));
        }
        self.issuers
            .insert(issuer.serial.clone(), Arc::new(issuer.clone()));
        Ok(ApplyResult::default())
    }

    /// Scans all issuers: there is only about one per member and day.
    pub(super) fn expire_issuers(&mut self, now: i64) {
        let expired = self
            .issuers
            .values()
            .filter(|issuer| issuer.not_after < now);
        let expired: Vec<String> = expired.map(|issuer| issuer.serial.clone()).collect();
        for serial in expired {
            self.issuers.remove(&serial);
        }
    }

    pub(super) fn put_member(&mut self, member: &Member) -> Result<ApplyResult, Rejection> {
        let same_name = self
            .members
            .values()
            .find(|other| other.name == member.name && other.id != member.id);
        if let Some(other) = same_name {
            let message = format!(
                "the name {} belongs to member {}; remove that one first, or give this controller another `name`",
                member.name, other.id
            );
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        let existing = self.members.get(&member.id);
        if existing.is_some_and(|existing| {
            !existing.directory.is_empty() && existing.directory != member.directory
        }) {
            let message = format!(
                "member {} has a different data directory; a new data directory must join under a new ID",
                member.id
            );
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        if existing.is_none() && self.members.len() >= MAX_MEMBERS {
            return Err(Rejection::new(
                RejectionCode::Exhausted,
                format!("a cluster can have at most {MAX_MEMBERS} members"),
            ));
        }
        self.members.insert(member.id, Arc::new(member.clone()));
        Ok(ApplyResult::default())
    }

    pub(super) fn remove_member(
        &mut self,
        command: &RemoveMember,
    ) -> Result<ApplyResult, Rejection> {
        match self.members.remove(&command.id) {
            Some(_) => Ok(ApplyResult::default()),
            None => Err(Rejection::new(
                RejectionCode::NotFound,
                format!("there is no member {}", command.id),
            )),
        }
    }

    pub(super) fn set_level(&mut self, command: &SetLevel) -> Result<ApplyResult, Rejection> {
        if command.level < self.mesh.level {
            let message = format!(
                "the feature level is {} and cannot be lowered",
                self.mesh.level
            );
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        if command.level != self.mesh.level {
            let had_no_records = self.mesh.follows(OldRule::HostsAreNotRecorded);
            self.mesh.level = command.level;
            if had_no_records && !self.mesh.follows(OldRule::HostsAreNotRecorded) {
                self.record_registered_hosts();
            }
            self.touch_mesh();
        }
        Ok(ApplyResult::default())
    }
}
