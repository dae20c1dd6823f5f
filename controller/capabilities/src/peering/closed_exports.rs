//! Detection of exports whose authorization policies admit no caller of any peered mesh.
//!
//! A rule that may admit some request counts as admitting, so a warning is never a guess.

use controller_model::kinds::authorization_policy::{AuthorizationRule, Operation, Source};
use controller_model::kinds::mesh_settings::DefaultAuthorization;
use controller_model::kinds::{Action, AuthorizationPolicySpec, ServiceSpec};
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{AnyObject, Kind, Mesh, MeshMode, Name};

/// Returns the field path and a warning if an object is a ServiceExport that admits no one.
pub(crate) fn closed_export(
    mesh: &Mesh,
    object: &AnyObject,
    knows_workloads: bool,
) -> Option<(String, String)> {
    (object.kind() == Kind::ServiceExport).then_some(())?;
    let text = problem(mesh, &crate::gateways::name_of(object), knows_workloads)?;
    Some(("metadata.name".to_owned(), text))
}

/// Returns the field path and a warning for each existing export that a written object closes.
pub fn newly_closed_exports(
    [before, after]: [&Mesh; 2],
    object: &AnyObject,
) -> Vec<(String, String)> {
    let namespace = match object.kind() {
        Kind::AuthorizationPolicy => Some(&object.metadata().namespace),
        Kind::Peering | Kind::MeshSettings => None,
        _ => return Vec::new(),
    };
    let exports = before.service_exports().keys();
    let affected = exports.filter(|name| {
        namespace.is_none_or(|it| *it == name.namespace) && after.exported_spec(name).is_some()
    });
    let texts = affected.filter_map(|name| {
        problem(after, name, true).filter(|_| problem(before, name, true).is_none())
    });
    texts.map(|text| ("spec".to_owned(), text)).collect()
}

fn problem(mesh: &Mesh, service: &Name, knows_workloads: bool) -> Option<String> {
    let export = Export {
        mesh,
        service,
        spec: mesh.service(service)?,
        domains: Some(mesh.export_domains(&service.namespace)).filter(|it| !it.is_empty())?,
        policies: mesh.server_policies(&service.namespace),
    };
    let mut ports = export.spec.ports.iter();
    (!ports.any(|port| export.is_open(port.port, knows_workloads))).then(|| {
format!(
            "the export of Service {service} admits no caller from a peered mesh, so their calls and failovers are denied; add a source with `trustDomains: [{}]` to an Allow AuthorizationPolicy, and check that no Deny policy covers it",
            export.domains.join(", ")
)
})
}

/// An exported Service, with the trust domains that import it and its namespace's policies.
struct Export<'a> {
    mesh: &'a Mesh,
    service: &'a Name,
    spec: &'a ServiceSpec,
    domains: Vec<String>,
    policies: Vec<ServerPolicy<'a>>,
}

impl Export<'_> {
    /// Returns whether some foreign caller may reach a port of the Service.
    fn is_open(&self, port: u16, knows_workloads: bool) -> bool {
        let mut endpoints = self.mesh.endpoints(self.service, port);
        endpoints.retain(|endpoint| endpoint.mesh == MeshMode::Native);
        if endpoints.is_empty() || !knows_workloads {
            return self.admits(None, |policy| self.will_apply(policy, port));
        }
        endpoints.iter().any(|endpoint| {
            let (workload, port) = (&endpoint.name, endpoint.port);
            let served = self.mesh.served_policies(workload);
            self.admits(Some(port), |policy| {
                Some(
                    served.candidates.iter().any(|it| it.is(policy)) && served.covers(policy, port),
                )
            })
        })
    }

    /// Returns whether a policy will apply to future endpoints, or `None` if that depends on them.
    fn will_apply(&self, policy: &ServerPolicy<'_>, port: u16) -> Option<bool> {
        match (policy.target(), policy.selection().unwrap_or_default()) {
            (Some(target), _) if target.object_kind() != Kind::Service => Some(false),
            (Some(target), _) => {
                let has_port =
                    target.port.is_none_or(|it| it == port) && target.section_name.is_none();
                (target.name == self.service.name && has_port).then_some(true)
            }
            (None, selection) => {
                let selector = selection.selector;
                let has_labels = selector.is_none_or(|it| it.always_matches(&self.spec.selector));
                let has_port = selection.has_port(&self.spec.port(port)?.target())?;
                (has_labels || !has_port).then_some(has_port)
            }
        }
    }

    /// Evaluates the policies of a workload's port. `None` stands for unknown, in both arguments.
    fn admits(
        &self,
        port: Option<u16>,
        applies: impl Fn(&ServerPolicy<'_>) -> Option<bool>,
    ) -> bool {
        let settings = self.mesh.settings().map(|it| &it.object.spec);
        let mut needs_rule =
            settings.is_some_and(|it| it.default_authorization == Some(DefaultAuthorization::Deny));
        let (mut allowing, mut denying) = (Vec::new(), Vec::new());
        for policy in self.policies.iter().filter(|it| !it.is_audit()) {
            let ServerSpec::Authorization(AuthorizationPolicySpec { action, rules, .. }) =
                policy.spec
            else {
                continue;
            };
            let mut others = self.policies.iter();
            if others.any(|it| it.replaces(policy) && applies(it) == Some(true)) {
                continue;
            }
            match (action, applies(policy)) {
                (_, Some(false)) | (Action::Deny, None) | (Action::RequireMtls, _) => {}
                (Action::Deny, Some(true)) => denying.extend(rules),
                (Action::Allow, certainty) => {
                    needs_rule |= certainty.is_some();
                    allowing.extend(rules);
                }
            }
        }
        self.domains.iter().any(|domain| {
            !denying.iter().any(|rule| denies_all(rule, domain))
                && (!needs_rule || allowing.iter().any(|rule| may_allow(rule, domain, port)))
        })
    }
}

fn may_allow(rule: &AuthorizationRule, domain: &str, port: Option<u16>) -> bool {
    let has_port = |to: &Operation| {
        port.is_none_or(|port| {
            (to.ports.is_empty() || to.ports.contains(&port)) && !to.not_ports.contains(&port)
        })
    };
    let prefix = format!("spiffe://{domain}/");
    let has_caller = |from: &Source| {
        let for_everyone = Source {
            claims: from.claims.clone(),
            ..Source::default()
        };
        *from == for_everyone
            || from.trust_domains.iter().any(|it| it == domain)
            || from.identities.iter().any(|it| it.starts_with(&prefix))
    };
    matches_any(&rule.to, has_port) && matches_any(&rule.from, has_caller)
}

fn denies_all(rule: &AuthorizationRule, domain: &str) -> bool {
    let prefix = format!("spiffe://{domain}/");
    let covers = |pattern: &String| {
        pattern
            .strip_suffix('*')
            .is_some_and(|stem| prefix.starts_with(stem))
    };
    let has_all_callers = |from: &Source| {
        let mut rest = from.clone();
        let identities = std::mem::take(&mut rest.identities);
        let domains = std::mem::take(&mut rest.trust_domains);
        if domains.is_empty() {
            // These then except only namespaces of this mesh.
            rest.not_namespaces.clear();
        }
        rest.not_identities
            .retain(|it| covers(it) || it.starts_with(&prefix));
        rest == Source::default()
            && matches_any(&identities, covers)
            && matches_any(&domains, |it| it == domain)
    };
    matches_any(&rule.to, |to| *to == Operation::default())
        && matches_any(&rule.from, has_all_callers)
}

/// Evaluates a list of a rule. An empty one matches everything.
fn matches_any<T>(list: &[T], matches: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(matches)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use controller_model::testing::peering::{export, peered_log};
    use controller_model::testing::service;

    use super::*;

    #[test]
    fn an_export_without_endpoints_is_closed_only_by_policies_that_will_apply() {
        let check = |spec: &str, is_closed: bool| {
            let mut log = peered_log();
            log.put(&(service("web") + &export("default", "web")));
            let policy = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: p}}\nspec: {{{spec}}}\n"
            );
            log.put(&policy).into_result().unwrap();
            let found = problem(log.state.mesh(), &Name::new("default", "web"), true);
            assert_eq!(found.is_some(), is_closed, "{spec}");
        };
        check("rules: []", true);
        check("targetRef: {name: web}", true);
        check("audit: true", false);
        check("selector: {matchLabels: {track: canary}}", false);
        check("rules: [{to: [{methods: [GET]}]}]", false);
        check("rules: [{from: [{trustDomains: [north]}]}]", true);
        check("action: Deny, rules: [{to: [{methods: [GET]}]}]", false);
    }
}
