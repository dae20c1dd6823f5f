//! The records of hosts: a join creates one, a registration obeys it, and the leader ends it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::replay::OldRule;
use crate::command::{ForgetHosts, InstanceRemoval, RemoveInstances};
use crate::security::host_record::GrantedLabels;
use crate::{
    ApplyResult, HostKey, HostRecord, Instance, IssuanceRecord, Rejection, RejectionCode, State,
    TokenRecord,
};

/// The longest `leafLifetime`, for a host whose certificate is not on record.
const MAX_LEAF_SECONDS: i64 = 48 * 3600;

impl State {
    /// Returns the host that a certificate is for.
    fn host_key(&self, certificate: &IssuanceRecord) -> Option<HostKey> {
        if self.mesh.follows(OldRule::HostsAreNotRecorded) || certificate.is_for_application() {
            return None;
        }
        let identity = self.mesh.stored_identity(&certificate.spiffe_id);
        HostKey::parse(&certificate.workload, &identity)
    }

    /// Returns whether the certificate's key has already joined with this token.
    pub(super) fn is_repeated_join(&self, token: &str, certificate: &IssuanceRecord) -> bool {
        let known = self.host_key(certificate);
        let known = known.and_then(|key| self.hosts.get(&key));
        known.is_some_and(|it| it.token == token && it.join_key_sha256 == certificate.key_sha256)
    }

    /// Records a host's first certificate. This replaces what an earlier token has granted.
    pub(super) fn record_join(&mut self, token: &TokenRecord, certificate: &IssuanceRecord) {
        let Some(key) = self.host_key(certificate) else {
            return;
        };
        let previous = self.hosts.get(&key).cloned();

        let is_successor = previous.as_ref().is_some_and(|previous| {
            previous.token == token.id && previous.join_key_sha256 != certificate.key_sha256
        });
        if is_successor {
            self.end_predecessors_maintenance(&key);
        }

        let labels = token.fixed_labels().cloned();
        let certified_until = previous.map_or(0, |previous| previous.certified_until);
        self.put_host(HostRecord {
            key,
            granted: labels.map(|labels| GrantedLabels { labels }),
            token: token.id.clone(),
            join_key_sha256: certificate.key_sha256.to_vec().into(),
            certified_until: certified_until.max(certificate.not_after),
            is_renamed: false,
        });
    }

    /// An autoscaling group reuses names, and a new machine is not in its predecessor's
    /// maintenance. That one's registration ends too, or it would return to its Services.
    fn end_predecessors_maintenance(&mut self, host: &HostKey) {
        let registered = self.mesh.instance(&host.name);
        if registered.is_some_and(|instance| instance.identity != host.identity) {
            return;
        }
        let removal = registered.map(|instance| InstanceRemoval {
            name: host.name.clone(),
            generation: instance.generation,
        });
        if self.mesh.maintenance.remove(&host.name).is_some() {
            let removals = Vec::from_iter(removal);
            self.remove_instances(&RemoveInstances { removals });
            self.touch_mesh();
        }
    }

    /// Records a later certificate of a host.
    pub(super) fn record_renewal(&mut self, certificate: &IssuanceRecord) {
        let key = self.host_key(certificate);
        if let Some(host) = key.and_then(|key| self.hosts.get_mut(&key)) {
            let host = Arc::make_mut(host);
            host.certified_until = host.certified_until.max(certificate.not_after);
            host.is_renamed = false;
        }
    }

    /// Gives a registering host the labels that it was granted. If it has none yet, they are those
    /// that it presents. This must be the last step that can reject a registration.
    pub(super) fn grant_labels(&mut self, instance: &mut Instance) -> Result<(), Rejection> {
        let key = HostKey::new(&instance.name, &instance.identity);
        let known = self.hosts.get(&key).cloned();
        let Some(granted) = known.as_ref().and_then(|host| host.granted.as_ref()) else {
            let host = known.map_or_else(|| self.unrecorded_host(key), Arc::unwrap_or_clone);
            self.put_host(host.with_labels_of(instance));
            return Ok(());
        };
        if *instance.labels == granted.labels {
            return Ok(());
        }

        let workload = self.mesh.workloads().get(&instance.name);
        let is_overridden =
            |name: &str| workload.is_some_and(|it| it.object.metadata.labels.contains_key(name));
        for (name, value) in &*instance.labels {
            if granted.labels.get(name) != Some(value) && !is_overridden(name) {
                let message = format!(
                    "the certificate of {} grants {}, and not {name}={value}; remove that from `workload.labels`, set it in a Workload of this name, or restart the sidecar with a new join token",
                    instance.name,
                    describe_labels(&granted.labels)
                );
                return Err(Rejection::new(RejectionCode::Conflict, message));
            }
        }
        instance.reported_digest = instance.digest().as_bytes().to_vec();
        instance.labels = granted.labels.clone().into();
        Ok(())
    }

    /// Binds the registered hosts to the names and labels that they have, at finalization.
    pub(super) fn record_registered_hosts(&mut self) {
        let certificates = self.issuance.records_from(0);
        let certified: HashSet<HostKey> = certificates.filter_map(|it| self.host_key(it)).collect();
        for entry in self.mesh.instances.clone().values() {
            let instance = &entry.instance;
            if instance.source.is_none() {
                let key = HostKey::new(&instance.name, &instance.identity);
                let host = HostRecord {
                    is_renamed: !certified.contains(&key),
                    ..self.unrecorded_host(key)
                };
                self.put_host(host.with_labels_of(instance));
            }
        }
    }

    pub(super) fn forget_hosts(&mut self, command: &ForgetHosts) -> ApplyResult {
        for key in &command.hosts {
            // The host may have renewed its certificate since the leader looked.
            let known = self.hosts.get(key);
            if known.is_none_or(|host| host.certified_until >= command.certified_before) {
                continue;
            }
            self.hosts.remove(key);
            let is_gone = !self.has_host(&key.name) && self.mesh.workload(&key.name).is_none();
            if is_gone && self.mesh.maintenance.remove(&key.name).is_some() {
                self.touch_mesh();
            }
        }
        ApplyResult::default()
    }

    /// Returns the record of a host that joined before feature level 6, or after a restored backup.
    fn unrecorded_host(&self, key: HostKey) -> HostRecord {
        HostRecord {
            key,
            certified_until: self.time_seconds() + MAX_LEAF_SECONDS,
            ..HostRecord::default()
        }
    }

    pub(crate) fn put_host(&mut self, host: HostRecord) {
        self.hosts.insert(host.key.clone(), Arc::new(host));
    }
}

impl HostRecord {
    fn with_labels_of(self, instance: &Instance) -> Self {
        let labels = BTreeMap::clone(&instance.labels);
        Self {
            granted: Some(GrantedLabels { labels }),
            ..self
        }
    }
}

fn describe_labels(labels: &BTreeMap<String, String>) -> String {
    if labels.is_empty() {
        return "no labels".to_owned();
    }
    let pairs = labels.iter().map(|(name, value)| format!("{name}={value}"));
    format!("the labels {}", Vec::from_iter(pairs).join(","))
}
