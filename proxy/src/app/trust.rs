//! Keeps a workload's TLS context current with its certificate, the revocations and the peerings.

use std::sync::Arc;

use tokio::sync::watch;
use tracing::{info, warn};

use proxy_control::identity::{Credentials, Identity};
use proxy_core::util::supervise::Tasks;
use proxy_rules::snapshot::{DestinationResolver, Roots, Snapshot};
use proxy_wire::tls::{DenyList, TlsContext, TlsError};

/// Returns a watch of the TLS context for the current certificate.
pub(super) fn watch_tls_context(
    identity: &Identity,
    resolver: &impl DestinationResolver,
    tasks: &Tasks,
) -> watch::Receiver<Option<Arc<TlsContext>>> {
    let (mut credentials, mut snapshots) = (identity.credentials(), resolver.snapshots().clone());
    let (publish, receiver) = watch::channel(None);
    tasks.spawn_vital_until_stopped("mesh tls", async move {
        let deny = Arc::new(DenyList::default());
        let (mut roots, mut is_outdated) = (None, true);
        loop {
            let latest = own_roots(&snapshots.borrow_and_update());
            if latest.as_ref().map(Arc::as_ptr) != roots.as_ref().map(Arc::as_ptr) {
                // A new context replaces all connections, which a revocation does not need.
                let (new, old) = (latest.as_deref(), roots.as_deref());
                is_outdated |=
                    peered_roots(new) != peered_roots(old) || added_names(new) != added_names(old);
                roots = latest;
                roots
                    .iter()
                    .for_each(|roots| update_deny_list(&deny, roots));
            }
            if std::mem::take(&mut is_outdated) {
                let current = credentials.borrow_and_update().clone();
                let context = current.map(|it| tls_context(&it, roots.as_deref(), &deny));
                match context.transpose() {
                    Ok(context) => drop(publish.send_replace(context.map(Arc::new))),
                    Err(error) => {
                        let error = &error as &dyn std::error::Error;
                        warn!(
                            error,
                            "cannot use the new certificate for mTLS; keeping the previous one"
                        );
                    }
                }
            }
            let changed = tokio::select! {
                changed = credentials.changed() => changed.map(|()| is_outdated = true),
                changed = snapshots.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    });
    receiver
}

/// A proxy subscribes only to the roots of its own trust domain.
fn own_roots(snapshot: &Snapshot) -> Option<Arc<Roots>> {
    snapshot.roots.values().next().cloned()
}

fn peered_roots(roots: Option<&Roots>) -> Vec<(&str, &[Vec<u8>])> {
    let domains = roots.into_iter().flat_map(|roots| &roots.peered);
    let certificates = domains.map(|(name, domain)| (&**name, &domain.certificates[..]));
    certificates.collect()
}

fn added_names(roots: Option<&Roots>) -> &[Arc<str>] {
    roots.map_or(&[], |roots| &roots.names.added)
}

fn update_deny_list(deny: &DenyList, roots: &Arc<Roots>) {
    let connections = deny.replace(roots.clone());
    if connections > 0 {
        info!(
            connections,
            "closed connections that use revoked certificates, or those of a removed peering"
        );
    }
}

fn tls_context(
    credentials: &Credentials,
    roots: Option<&Roots>,
    deny: &Arc<DenyList>,
) -> Result<TlsContext, TlsError> {
    let (chain, key) = (credentials.chain.clone(), credentials.key());
    let local = (**credentials.root_store()).clone();
    let peered = roots.map(|it| it.peered.clone()).unwrap_or_default();
    let names = added_names(roots).iter().chain([&credentials.trust_domain]);
    TlsContext::new(
        chain,
        &key,
        (local, names.cloned().collect()),
        &peered,
        deny.clone(),
    )
}
