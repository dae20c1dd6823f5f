//! One Ingress with its settings, and whether it is served.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::context::Context;
use super::findings::{Findings, PROTECTION_GAP};
use super::manifest::{hashed_name, object};
use super::response::FixedResponse;
use super::settings::{SERVER_SNIPPET, Settings};
use super::source::{Backend, Source};

const CLIENT_CA: &str = "auth-tls-secret";
/// The annotation of a class that allows backends outside the cluster. The owner of a name can
/// point it at another namespace's server, which would avoid its grants and its Ingress's login.
const EXTERNAL_NAMES: &str = "maille.dev/allow-external-names";

/// The treatment of the requests for one path.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Forward to this `backendRef`. Without one, requests get 500.
    Forward(Option<Value>),
    /// Respond without a backend.
    Respond(FixedResponse),
    /// Respond with 500, because the Ingress is refused.
    Block,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberStatus {
    Served,
    /// Refused. Its paths are blocked.
    Blocked,
    /// Refused, and its paths make no valid route. Their literal starts are blocked.
    BlockedByPrefix,
    /// Refused, and its paths are too many or too long. Its whole hosts are blocked.
    BlockedByHost,
    /// Refused, and no object can be generated for it.
    Absent,
}

#[derive(Debug)]
pub(super) struct Member<'a> {
    pub(super) source: &'a Source,
    pub(super) settings: Settings,
    /// The findings that do not depend on other Ingresses' paths.
    pub(super) findings: Findings,
    pub(super) status: MemberStatus,
    /// Whether it may add listeners to the Gateway.
    pub(super) has_listeners: bool,
}

impl<'a> Member<'a> {
    pub(super) fn read(source: &'a Source, context: &Context<'_>) -> Self {
        let mut findings = Findings::default();
        let settings = Settings::read(source, context, &mut findings);
        let paths = source.rules.values().flatten();
        let backends = paths.filter_map(|path| path.backend.as_ref());
        for backend in backends.chain(&source.default_backend) {
            let resolved = context.resolve_path(&source.namespace, backend, &mut findings);
            if resolved
                .as_ref()
                .is_some_and(|it| it["kind"] == "ExternalService")
            {
                check_external_names(source, &backend.service, &mut findings);
            }
            if settings.is_passthrough && resolved.is_some_and(|it| !is_local_service(&it)) {
                findings.refuse(
                    "ssl-passthrough",
                    "needs a Service with endpoints of its own",
                );
            }
        }
        // A canary's matches become part of another Ingress's route, which they must not break.
        for (header, _) in settings.canary.iter().flat_map(|it| &it.selectors) {
            let rules = [json!({"matches": [{"headers": [header]}]})];
            let spec = json!({"parentRefs": [{"name": "any"}], "rules": rules});
            let route = object(
                source,
                "HTTPRoute",
                &hashed_name(&source.name, header),
                spec,
            );
            if let Err(error) = context.environment.validate(&route) {
                findings.refuse("canary", error);
            }
        }
        let status = if source.is_truncated {
            MemberStatus::BlockedByHost
        } else if findings.is_refused() {
            MemberStatus::Blocked
        } else {
            MemberStatus::Served
        };
        Self {
            source,
            settings,
            findings,
            status,
            has_listeners: true,
        }
    }

    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.source.namespace, self.source.name)
    }

    /// Makes the status that of a refused Ingress, unless it already is.
    pub(super) fn block(&mut self) {
        if self.status == MemberStatus::Served {
            self.status = MemberStatus::Blocked;
        }
    }

    /// Lowers the status, because a generated object of this kind is invalid.
    pub(super) fn demote(&mut self, kind: &str, error: String) {
        self.findings.refuse("translation", error);
        if kind == "ListenerSet" && self.has_listeners {
            self.has_listeners = false;
            return self.block();
        }
        self.has_listeners &= self.status == MemberStatus::Served;
        self.status = match self.status {
            MemberStatus::Served => MemberStatus::Blocked,
            MemberStatus::Blocked => MemberStatus::BlockedByPrefix,
            MemberStatus::BlockedByPrefix => MemberStatus::BlockedByHost,
            MemberStatus::BlockedByHost | MemberStatus::Absent => MemberStatus::Absent,
        };
        if self.status == MemberStatus::Absent {
            let message = "it can have no routes, so other routes may serve its paths";
            self.findings.differ(PROTECTION_GAP, message);
        }
    }

    /// Returns whether it would get the requests for its hosts that match no path.
    pub(super) fn takes_unmatched_requests(&self) -> bool {
        self.source.has_default_backend
            || self.settings.is_passthrough
            || self.settings.client_certificates.is_some()
            || self.refused_host_restriction().is_some()
    }

    /// Returns an annotation that restricts whole hosts in ingress-nginx, and that is refused.
    fn refused_host_restriction(&self) -> Option<&'static str> {
        if self.findings.refuses(SERVER_SNIPPET) {
            Some(SERVER_SNIPPET)
        } else {
            self.findings.refuses("auth-tls-").then_some(CLIENT_CA)
        }
    }

    /// Returns whether it has settings that apply to the other Ingresses of its hosts too.
    fn affects_whole_hosts(&self) -> bool {
        !self.settings.snippets.locations.is_empty()
            || self.settings.client_certificates.is_some()
            || self.refused_host_restriction().is_some()
    }

    /// Returns why an older Ingress of the same host keeps this one from validating its clients.
    fn conflict_with_older(&self, older: &Member<'_>) -> Option<&'static str> {
        let own = self.settings.client_certificates.as_ref()?;
        let theirs = older.settings.client_certificates.as_ref();
        if older.source.namespace != self.source.namespace {
            Some("is in another namespace")
        } else {
            theirs
                .filter(|it| it.options != own.options)
                .map(|_| "has other `auth-tls-*` annotations")
        }
    }

    /// Returns whether an older Ingress of another namespace keeps the locations of its
    /// `server-snippet` from a host. They could otherwise take any request of that Ingress.
    fn intrudes_on(&self, older: &Member<'_>) -> bool {
        !self.settings.snippets.locations.is_empty()
            && older.source.namespace != self.source.namespace
    }

    /// Returns the hosts on which one of its paths is a regular expression.
    pub(super) fn regex_hosts(&self) -> impl Iterator<Item = &str> {
        let settings = &self.settings;
        let rules = self.source.rules.iter().filter(|(_, paths)| {
            settings.use_regex
                || paths
                    .iter()
                    .any(|it| settings.rewrite_of(&it.text).is_some())
        });
        rules.map(|(host, _)| host.as_str())
    }

    pub(super) fn action(
        &self,
        path: &str,
        backend: Option<&Backend>,
        context: &Context<'_>,
    ) -> Action {
        if self.status != MemberStatus::Served {
            return Action::Block;
        }
        if let Some(response) = self.settings.response_for(path) {
            return Action::Respond(response);
        }
        // `read` has recorded the findings.
        let resolve =
            |it| context.resolve_path(&self.source.namespace, it, &mut Findings::default());
        Action::Forward(backend.and_then(resolve))
    }

    /// Returns why this canary must not get requests of another Ingress, whose policies apply.
    pub(super) fn conflict_with_primary(&self, primary: &Member<'_>) -> Option<&'static str> {
        let mut own = self.settings.policies.iter().filter(|it| it.restricts());
        if primary.source.namespace != self.source.namespace {
            Some("the main Ingress is in another namespace")
        } else if !own.all(|policy| primary.settings.policies.contains(policy))
            || self.settings.client_certificates.is_some()
                && primary.settings.client_certificates.is_none()
        {
            Some("the main Ingress lacks the canary's authentication or allow-list")
        } else {
            None
        }
    }
}

/// Refuses the Ingresses that rely on another's restriction of their host. A newer Ingress in
/// another namespace has no such effect, so that it cannot disable a site.
pub(super) fn spread_refusals(members: &mut [Member<'_>], context: &Context<'_>) {
    for index in 0..members.len() {
        if !members[index].affects_whole_hosts() {
            continue;
        }
        let hosts = members[index].source.rules.keys();
        let neighbours =
            BTreeSet::from_iter(hosts.flat_map(|it| context.ingresses_of(it)).copied());
        let (before, rest) = members.split_at_mut(index);
        let member = &mut rest[0];
        let older = || neighbours.range(..index).map(|other| &before[*other]);
        if let Some(other) = older().find(|it| member.intrudes_on(it)) {
            let message = format!(
                "the older Ingress {} for the same host is in another namespace",
                other.name()
            );
            member.findings.refuse(SERVER_SNIPPET, message);
            member.settings.snippets.locations.clear();
            member.block();
        }
        let conflict = older().find_map(|it| Some((it, member.conflict_with_older(it)?)));
        if let Some((other, conflict)) = conflict {
            let name = other.name();
            let message = format!("the older Ingress {name} for the same host {conflict}");
            member.findings.refuse(CLIENT_CA, message);
            member.settings.client_certificates = None;
            member.block();
            continue;
        }
        let (name, Some(annotation)) = (member.name(), member.refused_host_restriction()) else {
            continue;
        };
        let namespace = &member.source.namespace;
        for position in neighbours.into_iter().filter(|other| *other != index) {
            let other = &mut members[position];
            let is_exposed = position > index || other.source.namespace == *namespace;
            if is_exposed && !other.source.has_only_challenges() {
                let message =
                    format!("Ingress {name} has `{annotation}` for the same host, and is refused");
                other.findings.refuse("spec.rules", message);
                other.block();
            }
        }
    }
}

fn check_external_names(source: &Source, service: &str, findings: &mut Findings) {
    let subject = format!("Service {}/{service}", source.namespace);
    let advice =
        format!("leads outside the cluster; set `{EXTERNAL_NAMES}: \"true\"` on the IngressClass");
    match &source.class_annotations {
        None => findings.note(&subject, advice),
        Some(class) if class.get(EXTERNAL_NAMES).is_some_and(|it| it == "true") => {}
        Some(_) => findings.refuse(&subject, advice),
    }
}

/// Returns whether a `backendRef` names a Service of its route's namespace.
pub(super) fn is_local_service(backend: &Value) -> bool {
    backend["kind"].is_null() && backend["namespace"].is_null()
}
