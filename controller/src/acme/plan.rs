//! Derives from the state which certificates the mesh needs, and which data it can remove. No IO.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use controller_model::codec::sha256;
use controller_model::gateway::resolve;
use controller_model::kinds::gateway::acme::AcmeIssuer;
use controller_model::security::acme::{AcmeRecord, UpdateAcme, record_name};
use controller_model::{Mesh, Name, State};

/// The limit on valid certificates without a listener. They are retained so that deleting and
/// applying a Gateway costs no orders, which servers limit.
const MAX_UNUSED_CERTIFICATES: usize = 1_000;

/// A certificate that a Gateway needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CertificatePlan {
    pub gateway: Name,
    pub hostname: String,
    pub issuer: AcmeIssuer,
    pub allowed_networks: Vec<String>,
    /// A digest of the settings above, and of the Gateway's last change.
    pub revision: String,
}

impl CertificatePlan {
    /// Returns the name of the record.
    pub(super) fn name(&self) -> Name {
        record_name(&self.gateway, &self.hostname)
    }

    /// Returns the stored record, or an empty one.
    pub(super) fn record(&self, state: &State) -> AcmeRecord {
        match state.mesh().acme_records().get(&self.name()) {
            Some(entry) => entry.record.clone(),
            None => AcmeRecord {
                gateway: self.gateway.clone(),
                hostname: self.hostname.clone(),
                ..AcmeRecord::default()
            },
        }
    }
}

/// Returns the needed certificates, by the name of their record.
pub(super) fn plans(mesh: &Mesh) -> BTreeMap<Name, CertificatePlan> {
    let mut plans = BTreeMap::new();
    let mut parameters = mesh.gateway_parameters().values();
    if !parameters.any(|entry| entry.object.spec.acme.is_some()) {
        return plans;
    }
    let settings = mesh.settings().map(|entry| &entry.object.spec.acme);
    let networks = settings.map_or(&[][..], |it| &it.allowed_networks);
    for (name, entry) in mesh.gateways() {
        let Some(gateway) = resolve(mesh, name) else {
            continue;
        };
        let Some(issuer) = &gateway.parameters.acme else {
            continue;
        };
        // A corrected key ends the backoff too.
        let secret = issuer
            .external_account
            .as_ref()
            .and_then(|it| mesh.secrets().get(&it.secret(name)));
        let changed_at = entry.changed_at.max(secret.map_or(0, |it| it.changed_at));
        let inputs = serde_json::json!([issuer, networks, changed_at]);
        let revision = hex::encode(sha256(inputs.to_string().as_bytes()));
        for hostname in gateway.acme_hostnames() {
            let plan = CertificatePlan {
                gateway: name.clone(),
                hostname: hostname.to_owned(),
                issuer: issuer.clone(),
                allowed_networks: networks.to_vec(),
                revision: revision.clone(),
            };
            plans.insert(plan.name(), plan);
        }
    }
    plans
}

/// Returns the removal of the unneeded records that have no valid certificate at `now`, and of the
/// accounts that no plan or record needs.
pub(super) fn cleanup(
    state: &State,
    plans: &BTreeMap<Name, CertificatePlan>,
    now: i64,
) -> UpdateAcme {
    let records = state.mesh().acme_records().iter();
    let unused = records.filter(|(name, _)| !plans.contains_key(*name));
    let mut unused: Vec<&AcmeRecord> = unused.map(|(_, entry)| &entry.record).collect();
    let expiry = |record: &AcmeRecord| record.certificate.as_ref().map_or(0, |it| it.not_after);
    unused.sort_by_key(|record| Reverse(expiry(record)));
    let valid = unused.partition_point(|record| expiry(record) > now);
    let (retained, removed) = unused.split_at(valid.min(MAX_UNUSED_CERTIFICATES));
    let mut gateways: BTreeSet<&Name> = plans.values().map(|plan| &plan.gateway).collect();
    gateways.extend(retained.iter().map(|record| &record.gateway));
    let accounts = state.acme_accounts().keys();
    let accounts = accounts.filter(|gateway| !gateways.contains(gateway));
    UpdateAcme {
        removed_records: removed.iter().map(|record| record.name()).collect(),
        removed_accounts: accounts.cloned().collect(),
        ..UpdateAcme::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::testing::TestLog;
    use controller_model::testing::acme::{LISTENERS, gateway, update};
    use controller_model::{Command, Kind};

    #[test]
    fn a_certificate_without_a_listener_stays_until_it_expires() {
        let mut log = TestLog::new();
        log.put(&gateway(LISTENERS)).into_result().unwrap();
        log.run(Command::UpdateAcme(update("")));
        let check = |log: &mut TestLog, now: i64, expected: [usize; 3]| {
            let plans = plans(log.state.mesh());
            log.run(Command::UpdateAcme(cleanup(&log.state, &plans, now)));
            let records = log.state.mesh().acme_records().len();
            let found = [plans.len(), records, log.state.acme_accounts().len()];
            assert_eq!(found, expected, "at {now}");
        };
        check(&mut log, 90, [1, 1, 1]);
        log.delete(Kind::Gateway, "default", "edge")
            .into_result()
            .unwrap();
        check(&mut log, 89, [0, 1, 1]);
        check(&mut log, 90, [0, 0, 0]);
    }
}
