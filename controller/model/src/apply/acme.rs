//! Records the progress of the leader's ACME orders.

use crate::{ApplyResult, State, security::acme::UpdateAcme};

impl State {
    /// Applies an update. Accounts are no configuration, so they do not advance the mesh index.
    pub(super) fn update_acme(&mut self, update: &UpdateAcme) -> ApplyResult {
        for account in &update.accounts {
            self.put_acme_account(account.clone());
        }
        for gateway in &update.removed_accounts {
            self.acme_accounts.remove(gateway);
        }
        for record in &update.records {
            self.mesh.put_acme_record(record.clone());
        }
        for name in &update.removed_records {
            self.mesh.acme_records.remove(name);
        }
        if !update.records.is_empty() || !update.removed_records.is_empty() {
            self.touch_mesh();
        }
        ApplyResult::default()
    }
}
