//! The steps that name the fields behind a denial or a failure, each with both values.

use proxy_rules::jwt::{TokenError, UnverifiedToken};
use proxy_rules::policy::Denial;
use proxy_rules::snapshot::InboundPort;

use super::access::Site;
use super::trace::Branch;
use super::{Sender, Walk};
use crate::cause::{Cause, parse_name};
use crate::nearest::policy::{self, Traffic};
use crate::nearest::{Comparison, service, token};
use crate::unknowns::ASSUMED_TOKEN;
use controller_model::{Kind, Mesh};

/// The topic of a field that keeps the traffic from its destination, because it does not match.
const DIFFERS: &str = "differs";
/// The topic of a field by which a `Deny` rule matches.
const MATCHES: &str = "matches";

impl Walk<'_, '_> {
    /// Adds a step for each difference. The replay of a flow shows no steps, and skips the search.
    pub(super) fn list_differences(
        &mut self,
        branch: &Branch,
        find: impl FnOnce(&Self) -> Vec<Comparison>,
    ) {
        self.list_comparisons(branch, DIFFERS, find);
    }

    fn list_comparisons(
        &mut self,
        branch: &Branch,
        topic: &str,
        find: impl FnOnce(&Self) -> Vec<Comparison>,
    ) {
        if !self.lists_differences {
            return;
        }
        for Comparison { cause, text, .. } in find(self) {
            let key = cause.object.as_ref();
            let is_hidden = key.is_some_and(|it| {
                it.kind() != Kind::MeshSettings && self.is_hidden(&it.name.namespace)
            });
            let object = cause.object_text();
            let mut steps = self.trace.steps.iter();
            let is_listed =
                steps.any(|it| it.object == object && it.rule == cause.rule && it.text == text);
            if !is_hidden && !is_listed {
                self.trace.step(branch, topic, &cause, text);
            }
        }
    }

    /// Lists the backends of a route's rule that cannot be used.
    pub(super) fn list_unusable_backends(
        &mut self,
        branch: &Branch,
        sender: &Sender,
        rule: &Cause,
    ) {
        self.list_differences(branch, |walk| {
            service::unusable_backends(
                &sender.mesh,
                rule,
                sender.is_gateway,
                walk.context.is_visible,
            )
        });
    }

    /// Lists the fields behind a certain denial.
    pub(super) fn list_denial(
        &mut self,
        branch: &Branch,
        (denial, cause): (Denial<'_>, &Cause),
        port: &InboundPort,
        site: &Site<'_>,
    ) {
        let peer = site.client.peer;
        let traffic = Traffic {
            mesh: site.enforcer.mesh,
            client: site.client,
            is_client_hidden: peer
                .is_some_and(|it| !it.is_foreign && self.is_hidden(&it.namespace)),
            port: site.port,
            head: branch.request(),
            opaque_host: site.opaque_host,
            unknowns: &branch.unknowns,
        };
        match denial {
            Denial::NotAllowed => self.list_differences(branch, |_| {
                match (&(site.allow_policies)()[..], site.enforcer.workload) {
                    ([], Some(workload)) => policy::unselecting_policy(&traffic, workload),
                    (policies, _) => policy::nearest_allow_rule(&traffic, policies),
                }
            }),
            Denial::Denied(_) => self.list_comparisons(branch, MATCHES, |_| {
                policy::matching_deny_fields(&traffic, cause)
            }),
            Denial::Unauthenticated(policy) => self.list_differences(branch, |walk| {
                let found = walk.compare_token(branch, traffic.mesh, policy, port);
                found.unwrap_or_default()
            }),
            // Their results already name the field and the reason.
            Denial::Plaintext | Denial::NotExported => {}
        }
    }

    fn compare_token(
        &self,
        branch: &Branch,
        mesh: &Mesh,
        policy: &str,
        port: &InboundPort,
    ) -> Option<Vec<Comparison>> {
        let (name, head) = (parse_name(policy), branch.request()?);
        let spec = &mesh.jwt_policies().get(&name)?.object.spec;
        let (cause, verifier) = (Cause::new(Kind::JwtPolicy, &name), port.jwt.as_ref()?);
        let error = *head.extensions.get::<TokenError>()?;
        if error == TokenError::Missing {
            return Some(token::missing_token(&cause, spec, head));
        }
        let token = if head.headers.get(http::header::AUTHORIZATION) == Some(&ASSUMED_TOKEN) {
            UnverifiedToken {
                key_id: None,
                token_type: None,
                payload: self.claims.clone()?,
            }
        } else {
            verifier.decode_unverified(&head.headers)?
        };
        Some(token::rejected_token(&cause, spec, verifier, &token, error))
    }
}
