//! The authorizer of an external check, and the users of a `BasicAuthPolicy`.

use crate::kinds::route::http::external_auth::AuthProtocol;
use crate::kinds::route::{BackendRef, BackendRejection};
use crate::kinds::{BasicAuthPolicySpec, ExternalAuthPolicySpec, route::ServiceKind};
use crate::{AnyObject, Kind, Mesh, Name, ObjectKey};

impl Mesh {
    /// Returns the field path and an error if a user writes an HTTP `ExternalAuthPolicy` that does
    /// not say where its checks go.
    ///
    /// This is no rule of the manifest, because a stored policy without a path must stay in
    /// effect: Kubernetes' objects are parsed again at each sync. Its other fields stay editable.
    pub fn missing_check_path(&self, object: &AnyObject) -> Option<(&'static str, &'static str)> {
        let AnyObject::ExternalAuthPolicy(policy) = object else {
            return None;
        };
        let stored = self.external_auth_policies().get(&object.key().name);
        let is_missing = lacks_check_path(&policy.spec)
            && stored.is_none_or(|entry| !lacks_check_path(&entry.object.spec));
        let message = "set `checkPath` to the path at which the authorizer decides, or `path` to a \
            prefix other than `/`; use `path: \"\"` only if it decides on every path, because its \
            own pages, such as `/metrics`, would admit requests";
        is_missing.then_some(("spec.http", message))
    }

    /// Returns why a policy or a route may not send checks to `backend`, if it may not.
    pub fn authorizer_problem(&self, owner: &ObjectKey, backend: &BackendRef) -> Option<String> {
        let service = backend.service(&owner.name);
        match self.gateway_backend_refusal(owner, backend) {
            Some(BackendRejection::InvalidKind) => {
                Some("the authorizer must be a Service or an ExternalService".to_owned())
            }
            Some(BackendRejection::RefNotPermitted) => Some(format!(
                "no ReferenceGrant in the namespace `{}` allows {owner} to refer to Service {service}; create one there",
                service.namespace
            )),
            // With only wildcards, the client's `Host` would select the authorizer.
            None => (backend.kind == ServiceKind::ExternalService
                && self.external_authority(&service, backend.port).is_none())
            .then(|| {
                format!(
                    "the ExternalService `{}` needs port {} and a host without a wildcard",
                    backend.name, backend.port
                )
            }),
        }
    }

    /// Returns the first exact host of an external service, with its port unless that is a
    /// scheme's default.
    pub fn external_authority(&self, service: &Name, port: u16) -> Option<String> {
        let target = self.external_target(service, port)?;
        let host = target.spec.exact_hosts().next()?;
        Some(match target.port.target() {
            80 | 443 => host.to_owned(),
            port => format!("{host}:{port}"),
        })
    }

    /// Returns the name of a policy's Secret, or why it may not use that.
    pub fn users_secret(&self, policy: &Name, spec: &BasicAuthPolicySpec) -> Result<Name, String> {
        let policy = ObjectKey::new(Kind::BasicAuthPolicy, policy.clone());
        let secret = ObjectKey::new(Kind::Secret, spec.secret(&policy.name));
        if self.may_refer(&policy, &secret) {
            return Ok(secret.name);
        }
        Err(format!(
            "no ReferenceGrant in the namespace `{}` allows {policy} to use {secret}; create one there",
            secret.name.namespace
        ))
    }

    /// Returns the ID of a policy's htpasswd file, or why it has none.
    pub fn users_id(&self, policy: &Name, spec: &BasicAuthPolicySpec) -> Result<String, String> {
        let name = self.users_secret(policy, spec)?;
        let secret = self.secrets().get(&name).map(|entry| &entry.object.spec);
        if let Some(problem) = secret.and_then(|it| it.problem.as_ref()) {
            return Err(format!("Secret {name} cannot be used: {problem}"));
        }
        secret.and_then(|it| it.users_id()).ok_or_else(|| {
            format!(
                "Secret {name} does not exist, or its key `auth` has no bcrypt, apr1 or SHA hash; create it from the output of `htpasswd -B`"
            )
        })
    }
}

/// Returns whether checks go to the request's own path, although the policy does not ask for that
/// with `path: ""`. The prefix `/` adds nothing, but reads like the path of every check.
fn lacks_check_path(spec: &ExternalAuthPolicySpec) -> bool {
    let is_root = |path: &str| !path.is_empty() && path.trim_end_matches('/').is_empty();
    spec.protocol == AuthProtocol::Http
        && spec.http.check_path.is_none()
        && spec.http.path.as_deref().is_none_or(is_root)
}

#[cfg(test)]
mod tests {
    use crate::testing::TestLog;
    use crate::{AnyObject, manifest};

    fn policy(fields: &str) -> AnyObject {
        let yaml = format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: ExternalAuthPolicy, \
             metadata: {{name: p, namespace: shop}}, \
             spec: {{targetRef: {{name: web}}, backendRef: {{name: login, port: 80}}, {fields}}}}}"
        );
        let mut read = manifest::read([("policy.yaml", yaml.as_str())]);
        read.objects.remove(0).object
    }

    #[test]
    fn only_a_policy_that_is_stored_without_a_path_may_lack_one() {
        const CHECK_PATH: &str = "http: {checkPath: /auth}";
        for (stored, written, is_rejected) in [
            (None, "http: {}", true),
            (None, "http: {path: /}", true),
            (None, "http: {path: ''}", false),
            (None, "http: {path: /auth/}", false),
            (None, CHECK_PATH, false),
            (Some(CHECK_PATH), "http: {}", true),
            (Some("http: {}"), "routedBackends: Exempt", false),
        ] {
            let mut mesh = TestLog::founded().state.mesh().clone();
            if let Some(fields) = stored {
                mesh = mesh.with_object(policy(fields));
            }
            let error = mesh.missing_check_path(&policy(written));
            assert_eq!(error.is_some(), is_rejected, "{stored:?}: {written}");
        }
    }
}
