//! The sealed values inside Secrets and ACME records, and their replacement under a new data key.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::acme::{AcmeAccount, AcmeRecord, SealedKey, account_name};
use crate::{AnyObject, Name, State};

/// Replaces ciphertexts wherever they are stored. A value that has changed meanwhile is skipped.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Reseal {
    /// The new ciphertexts, by the old ones.
    #[prost(btree_map = "string, string", tag = "1")]
    pub replacements: BTreeMap<String, String>,
}

impl Reseal {
    /// Returns whether any of the ciphertexts was replaced.
    fn replace<'a>(&self, ciphertexts: impl IntoIterator<Item = &'a mut String>) -> bool {
        let mut is_changed = false;
        for ciphertext in ciphertexts {
            if let Some(replacement) = self.replacements.get(ciphertext) {
                ciphertext.clone_from(replacement);
                is_changed = true;
            }
        }
        is_changed
    }
}

fn record_keys(record: &mut AcmeRecord) -> impl Iterator<Item = &mut SealedKey> {
    let issued = record.certificate.iter_mut().map(|it| &mut it.key);
    issued.chain(record.order.iter_mut().map(|it| &mut it.key))
}

impl State {
    /// Returns every sealed value of a Secret or of ACME, with the name of its owner.
    pub fn sealed_values(&self) -> Vec<(Name, SealedKey)> {
        let mut values = Vec::new();
        for (name, secret) in self.mesh.secrets() {
            let spec = &secret.object.spec;
            let (id, ciphertext) = (spec.key_id.clone(), spec.sealed().to_owned());
            if !ciphertext.is_empty() {
                values.push((name.clone(), SealedKey { id, ciphertext }));
            }
        }
        for (name, entry) in self.mesh.acme_records() {
            let mut record = entry.record.clone();
            values.extend(record_keys(&mut record).map(|key| (name.clone(), key.clone())));
        }
        let accounts = self.acme_accounts.values();
        values.extend(accounts.map(|it| (account_name(&it.gateway), it.key.clone())));
        values
    }

    /// Applies the replacements. Returns whether the mesh has changed.
    pub(crate) fn reseal(&mut self, command: &Reseal) -> bool {
        let before = self.clone();
        let mut is_changed = false;
        for entry in before.mesh.secrets().values() {
            let mut secret = entry.object.clone();
            if command.replace(secret.spec.sealed_fields()) {
                let object = AnyObject::Secret(Arc::new(secret));
                let json = object.to_json();
                self.mesh.put(object, &json, self.log_index, &entry.author);
                is_changed = true;
            }
        }
        for entry in before.mesh.acme_records().values() {
            let mut record = entry.record.clone();
            if command.replace(record_keys(&mut record).map(|key| &mut key.ciphertext)) {
                self.mesh.put_acme_record(record);
                is_changed = true;
            }
        }
        for account in before.acme_accounts.values() {
            let mut account = AcmeAccount::clone(account);
            if command.replace([&mut account.key.ciphertext]) {
                self.put_acme_account(account);
            }
        }
        is_changed
    }
}
