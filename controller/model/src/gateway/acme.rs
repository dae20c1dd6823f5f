//! Decides which listeners get their certificates by ACME, and describes the state of those.

use std::sync::Arc;

use super::{Failure, ResolvedGateway, ResolvedListener, class};
use crate::{
    Mesh, Name,
    kinds::gateway::listener::Listener,
    references::conditions::Condition,
    security::acme::{AcmeChallenge, AcmeEntry, record_name},
};

/// The type of the condition that only these listeners have.
const CONDITION: &str = "CertificateReady";

/// A Gateway whose parameters name an ACME server.
pub(super) struct AcmeGateway<'a> {
    mesh: &'a Mesh,
    name: &'a Name,
    has_http_listener: bool,
}

/// The ACME state of a listener.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AcmeListener {
    /// `None` until the leader has started an order.
    pub(super) entry: Option<Arc<AcmeEntry>>,
}

impl<'a> AcmeGateway<'a> {
    /// Returns `None` unless the Gateway's parameters have `acme`.
    pub(super) fn new(mesh: &'a Mesh, name: &'a Name) -> Option<Self> {
        let spec = &mesh.gateways().get(name)?.object.spec;
        class::parameters(mesh, name, spec).ok()?.acme?;
        Some(Self {
            mesh,
            name,
            has_http_listener: spec.listeners.iter().any(|it| it.protocol == "HTTP"),
        })
    }

    /// Resolves a listener that terminates TLS. Returns `None` if it names Secrets.
    pub(super) fn listener(&self, spec: &Listener) -> Option<Result<AcmeListener, Failure>> {
        if spec.tls.iter().any(|tls| !tls.certificate_refs.is_empty()) {
            return None;
        }
        let problem = if self.mesh.is_k8s_namespace(&self.name.namespace) {
            "`acme` applies only on hosts; let cert-manager create a Secret, and name it in `tls.certificateRefs`"
        } else if spec.hostname.is_empty() {
            "ACME needs the listener's `hostname`; set it, or name a Secret in `tls.certificateRefs`"
        } else if spec.hostname.starts_with('*') {
            "ACME's HTTP-01 challenge cannot validate a wildcard; add a listener for each host, or name a Secret in `tls.certificateRefs`"
        } else if !self.has_http_listener {
            "ACME's HTTP-01 challenge arrives on port 80; add an `HTTP` listener to the Gateway"
        } else {
            let name = record_name(self.name, &spec.hostname);
            let entry = self.mesh.acme_records().get(&name).cloned();
            return Some(Ok(AcmeListener { entry }));
        };
        Some(Err(Failure::new("InvalidCertificateRef", problem)))
    }
}

impl AcmeListener {
    /// Returns the condition `CertificateReady`.
    fn condition(&self, hostname: &str) -> Condition {
        let record = self.entry.as_ref().map(|entry| &entry.record);
        let certificate = record.and_then(|it| it.certificate.as_ref());
        let failure = record.and_then(|it| it.failure.as_ref());
        let cause = failure.map(|failure| match failure.retry_at {
            0 => failure.message.clone(),
            at => format!("{}; the next attempt is at {}", failure.message, time(at)),
        });
        let (reason, message) = match (certificate, cause) {
            (Some(issued), None) => {
                let (expiry, renewal) = (time(issued.not_after), time(issued.renew_at));
                return Condition {
                    message: format!("valid until {expiry}; the renewal starts at {renewal}"),
                    ..Condition::ok(CONDITION)
                };
            }
            (Some(issued), Some(cause)) => {
                let expiry = time(issued.not_after);
                let message = format!(
                    "cannot renew the certificate for {hostname}, which is valid until {expiry}: {cause}"
                );
                ("RenewalFailed", message)
            }
            (None, Some(cause)) => {
                let is_waiting = failure.is_some_and(|it| it.retry_at == 0);
                let reason = if is_waiting { "Pending" } else { "OrderFailed" };
                let message = format!("cannot get a certificate for {hostname}: {cause}");
                (reason, message)
            }
            (None, None) => {
                let message = format!("the leader is ordering a certificate for {hostname}");
                ("Pending", message)
            }
        };
        Condition::failed(CONDITION, reason, message)
    }
}

impl ResolvedListener {
    /// Adds `CertificateReady` to a valid listener, and withholds it until it has a certificate.
    pub(super) fn apply_acme_state(&mut self) {
        self.acme = self.acme.take().filter(|_| self.is_served);
        let Some(acme) = &self.acme else { return };
        let ready = acme.condition(&self.hostname);
        if self.certificates.is_empty() {
            self.is_served = false;
            self.conditions.retain(|it| it.kind != "Programmed");
            let pending = Condition::failed("Programmed", "Pending", ready.message.clone());
            self.conditions.push(pending);
        }
        self.conditions.push(ready);
    }
}

impl ResolvedGateway {
    /// Returns the hostnames that need a certificate from the ACME server. One may be repeated.
    pub fn acme_hostnames(&self) -> impl Iterator<Item = &str> {
        let listeners = self.listeners.iter().filter(|it| it.acme.is_some());
        listeners.map(|listener| listener.hostname.as_str())
    }

    /// Returns the open challenges with their hostnames. One may be repeated.
    pub fn acme_challenges(&self) -> impl Iterator<Item = (&str, &AcmeChallenge)> {
        self.listeners.iter().filter_map(|listener| {
            let record = &listener.acme.as_ref()?.entry.as_ref()?.record;
            let challenge = record.order.as_ref()?.challenge.as_ref()?;
            Some((record.hostname.as_str(), challenge))
        })
    }
}

fn time(seconds: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX)
}
