//! The `BackendTLSPolicy` that applies to a port, and the certificates that it trusts.

use rustls_pki_types::CertificateDer;

use crate::{
    Mesh, MeshMode, Name,
    gateway::Certificate,
    in_namespace,
    kinds::{
        BackendTlsPolicy,
        backend_tls_policy::{
            BackendTlsTarget, CA_OPTION, CLIENT_CERTIFICATE_OPTION, TlsPolicyError, TrustedRoots,
        },
        secret::parse_roots,
    },
    upgrade::TRAFFIC_DEFAULTS_LEVEL,
};

impl Mesh {
    /// Returns a policy's client certificate, or the reason why the one that it names is unusable.
    pub fn client_certificate(
        &self,
        policy: &BackendTlsPolicy,
    ) -> Result<Option<Certificate>, TlsPolicyError> {
        let Some(name) = policy.client_secret() else {
            return Ok(None);
        };
        let error = |problem: String| TlsPolicyError {
            reason: "InvalidClientCertificateRef",
            path: "spec.options".to_owned(),
            message: format!("Secret {name} {problem}"),
        };
        let missing = || error("does not exist; create it with `tls.crt` and `tls.key`".to_owned());
        let secret = self.secrets().get(&name).ok_or_else(missing)?.clone();
        let label = secret.object.metadata.labels.get(CLIENT_CERTIFICATE_OPTION);
        if label.is_none_or(|value| value != "true") {
            return Err(error(format!(
                "lacks the label `{CLIENT_CERTIFICATE_OPTION}: \"true\"`; add it if the workloads may have this key"
            )));
        }
        if let Some(problem) = secret.object.spec.key_problem() {
            return Err(error(format!("cannot be used: {problem}")));
        }
        Ok(Some(Certificate { name, secret }))
    }

    /// Returns the TLS policy with which gateways connect to a Service port.
    pub fn service_tls_policy(&self, service: &Name, port: u16) -> Option<&BackendTlsPolicy> {
        let port = self.services().get(service)?.object.spec.port(port)?;
        self.effective_tls_policy(service, &port.name, BackendTlsTarget::is_service)
    }

    /// Returns the TLS policy with which sidecars send requests to the unmeshed endpoints of a
    /// Service port. Meshed endpoints get mTLS instead.
    pub fn sidecar_tls_policy(&self, service: &Name, port: u16) -> Option<&BackendTlsPolicy> {
        if self.level() < TRAFFIC_DEFAULTS_LEVEL {
            return None;
        }
        self.service_tls_policy(service, port)
    }

    /// Returns whether a Service port has an endpoint without a sidecar.
    pub fn has_unmeshed_endpoint(&self, service: &Name, port: u16) -> bool {
        let endpoints = self.endpoints(service, port);
        endpoints.iter().any(|it| it.mesh == MeshMode::None)
    }

    /// Returns the Service ports under a policy that may carry HTTP to an unmeshed endpoint.
    pub fn unmeshed_tls_ports(&self, policy: &BackendTlsPolicy) -> Vec<(Name, u16)> {
        let mut found = Vec::new();
        for target in policy.spec.target_refs.iter().filter(|it| it.is_service()) {
            let service = Name::new(&*policy.metadata.namespace, &*target.name);
            for port in self.service(&service).into_iter().flat_map(|it| &it.ports) {
                let effective = self.service_tls_policy(&service, port.port);
                if effective.is_some_and(|it| it.metadata.name == policy.metadata.name)
                    && port.app_protocol.is_none_or(|it| it.is_http())
                    && self.has_unmeshed_endpoint(&service, port.port)
                {
                    found.push((service.clone(), port.port));
                }
            }
        }
        found
    }

    /// Returns the TLS policy of a port. One that names the port beats one that does not. Then the
    /// oldest wins, and then the first by name.
    pub(crate) fn effective_tls_policy(
        &self,
        target: &Name,
        port_name: &str,
        has_kind: fn(&BackendTlsTarget) -> bool,
    ) -> Option<&BackendTlsPolicy> {
        let mut candidates = Vec::new();
        for (name, entry) in in_namespace(self.backend_tls_policies(), &target.namespace) {
            let policy = &entry.object;
            for reference in &policy.spec.target_refs {
                let section = reference.section_name.as_deref();
                if has_kind(reference)
                    && reference.name == target.name
                    && section.is_none_or(|section| section == port_name)
                {
                    let created = policy.metadata.creation_timestamp.as_deref();
                    let age = self.policy_age(crate::Kind::BackendTlsPolicy, name);
                    candidates.push(((section.is_none(), age, created), policy));
                }
            }
        }
        let best = candidates.into_iter().min_by_key(|(rank, _)| *rank);
        best.map(|(_, policy)| policy)
    }

    /// Returns the certificates that a policy trusts, or the reason why no server can be verified.
    pub fn trusted_roots(&self, policy: &BackendTlsPolicy) -> Result<TrustedRoots, TlsPolicyError> {
        let error = |reason: &'static str, field: &str, message: &str| TlsPolicyError {
            reason,
            path: format!("spec.{field}"),
            message: message.to_owned(),
        };
        let (validation, no_roots) = (&policy.spec.validation, "NoValidCACertificate");
        let usable_names = validation.dns_names().len() + validation.uris().len();
        if usable_names < validation.subject_alt_names.len() {
            let message = "each needs `type: Hostname` and `hostname`, or `type: URI` and `uri`";
            return Err(error("Invalid", "validation.subjectAltNames", message));
        }
        let (roots, invalid) = self.referenced_roots(policy);
        if !roots.is_empty() {
            return Ok(TrustedRoots::Pinned(roots));
        }
        if let Some(invalid) = invalid {
            return Err(TlsPolicyError {
                reason: no_roots,
                ..invalid
            });
        }
        if let Some(pem) = policy.spec.options.get(CA_OPTION) {
            let message = format!("`{CA_OPTION}` must hold one or more valid PEM certificates");
            let pinned = parse_roots(pem.as_bytes()).map(TrustedRoots::Pinned);
            return pinned.ok_or_else(|| error(no_roots, "options", &message));
        }
        if validation.well_known_ca_certificates == "System" {
            return Ok(TrustedRoots::System);
        }
        let message =
            format!("set it to `System`, or set `caCertificateRefs` or the option `{CA_OPTION}`");
        let field = "validation.wellKnownCACertificates";
        Err(error("Invalid", field, &message))
    }

    /// Returns the certificates of a policy's valid `caCertificateRefs`, and the first invalid one.
    pub(crate) fn referenced_roots(
        &self,
        policy: &BackendTlsPolicy,
    ) -> (Vec<CertificateDer<'static>>, Option<TlsPolicyError>) {
        let (mut roots, mut invalid) = (Vec::new(), None);
        let references = policy.spec.validation.ca_certificate_refs.iter();
        for (index, reference) in references.enumerate() {
            let name = Name::new(policy.metadata.namespace.as_str(), reference.name.as_str());
            let entry = self.config_maps().get(&name);
            let pem = entry.map(|entry| entry.object.spec.ca_certificate.as_bytes());
            let (reason, message) = if !reference.is_config_map() {
                let message = "CA certificates must be in a ConfigMap of the core group";
                ("InvalidKind", message.to_owned())
            } else if let Some(found) = pem.and_then(parse_roots) {
                roots.extend(found);
                continue;
            } else {
                let message = format!(
                    "ConfigMap {name} does not exist, or has no valid PEM certificates in `ca.crt`"
                );
                ("InvalidCACertificateRef", message)
            };
            invalid.get_or_insert_with(|| TlsPolicyError {
                reason,
                path: format!("spec.validation.caCertificateRefs[{index}]"),
                message,
            });
        }
        (roots, invalid)
    }
}
