//! The record of a prediction, and the state of one of its branches.

use std::collections::BTreeSet;

use controller_model::Kind;
use controller_model::Name;
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use http::StatusCode;
use http::request::Parts;
use proxy_rules::failure::Failure;
use serde::Serialize;
use xds_api::maille::v1::{Outcome, WhyHeader, WhyResult, WhyStep};

use crate::cause::Cause;
use crate::outage::FirstProxy;
use crate::recent::Call;
use crate::tokens::{RequiredTokens, Verifications};
use crate::unknowns::Unknowns;

/// The limit on the results of one prediction. Rules, backends and replicas multiply.
const MAX_RESULTS: usize = 256;

/// One way that the traffic takes, as far as it has been followed.
#[derive(Clone, Debug)]
pub(super) struct Branch {
    depth: u32,
    share: f64,
    conditions: Vec<String>,
    /// The request as the last proxy has left it. `None` for an opaque connection.
    pub(super) head: Option<Parts>,
    pub(super) unknowns: Unknowns,
    /// Whether the proxy that handles the request sees only a connection.
    pub(super) is_opaque: bool,
    /// Whether a gateway has encrypted the request for the application.
    pub(super) is_encrypted: bool,
    /// Why a proxy may reject the traffic although its policies allow it.
    pub(super) limitation: Option<(Cause, String)>,
    pub(super) backend: String,
    pub(super) servers: Vec<String>,
    /// The verifications that have required an unknown token so far.
    pub(super) verifications: Verifications,
    /// The request headers that filters have set or removed so far.
    pub(super) changed_headers: Vec<http::HeaderName>,
}

impl Branch {
    pub(super) fn new(head: Option<Parts>, unknowns: Unknowns) -> Self {
        Self {
            depth: 0,
            share: 1.0,
            conditions: Vec::new(),
            is_opaque: head.is_none(),
            head,
            unknowns,
            is_encrypted: false,
            limitation: None,
            backend: String::new(),
            servers: Vec::new(),
            verifications: Verifications::default(),
            changed_headers: Vec::new(),
        }
    }

    /// Returns the request, if the proxy sees it.
    pub(super) fn request(&self) -> Option<&Parts> {
        self.head.as_ref().filter(|_| !self.is_opaque)
    }

    /// Returns a fraction of this branch, whose steps belong to the last one.
    pub(super) fn nested(&self, fraction: f64) -> Self {
        Self {
            depth: self.depth + 1,
            ..self.part(fraction)
        }
    }

    pub(super) fn part(&self, fraction: f64) -> Self {
        Self {
            share: self.share * fraction,
            ..self.clone()
        }
    }

    pub(super) fn assume(&mut self, condition: String) {
        self.conditions.push(condition);
    }

    /// Returns a nested branch that exists only under a condition.
    pub(super) fn provided(&self, condition: String) -> Self {
        let mut branch = self.nested(1.0);
        branch.assume(condition);
        branch
    }
}

/// The steps and the results of a prediction.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    pub(crate) steps: Vec<WhyStep>,
    pub(crate) results: Vec<WhyResult>,
    pub(crate) warnings: Vec<String>,
    /// The configuration that could not be evaluated, to tell whether a change affects it.
    pub(crate) undecided: Vec<String>,
    pub(crate) required_tokens: RequiredTokens,
    pub(crate) call: Option<Call>,
    pub(crate) first_proxy: Option<FirstProxy>,
    /// The workloads whose proxies handle the traffic.
    pub(crate) workloads: BTreeSet<Name>,
}

impl Trace {
    pub(crate) fn outcome(&self) -> Outcome {
        let mut outcomes = self.results.iter().map(WhyResult::outcome);
        let first = outcomes.next().unwrap_or_default();
        let is_open =
            |it: &WhyResult| it.outcome() == Outcome::Unknown || !it.conditions.is_empty();
        if outcomes.all(|it| it == first) {
            first
        } else if self.results.iter().any(is_open) {
            Outcome::Unknown
        } else {
            Outcome::Mixed
        }
    }

    /// Returns whether there is space for another branch. If not, records that the rest is unknown.
    pub(super) fn has_space(&mut self, branch: &Branch) -> bool {
        if self.results.len() == MAX_RESULTS {
            let text = format!("the traffic takes more than {MAX_RESULTS} ways");
            self.end(branch, Outcome::Unknown, &Cause::default(), text);
        }
        self.results.len() < MAX_RESULTS
    }

    pub(super) fn step(
        &mut self,
        branch: &Branch,
        topic: &str,
        cause: &Cause,
        text: impl Into<String>,
    ) {
        self.steps.push(WhyStep {
            depth: branch.depth,
            topic: topic.to_owned(),
            object: cause.object_text(),
            rule: cause.rule.clone(),
            text: text.into(),
        });
    }

    /// Removes the objects of hidden namespaces, with what is said about them. The outcomes stay,
    /// because a client can see those for itself.
    pub(super) fn redact(&mut self, is_visible: &dyn Fn(&str) -> bool) {
        let steps = self
            .steps
            .iter_mut()
            .map(|it| [&mut it.object, &mut it.rule, &mut it.text]);
        let results = self
            .results
            .iter_mut()
            .map(|it| [&mut it.object, &mut it.rule, &mut it.text]);
        for [object, rule, text] in steps.chain(results) {
            let parts = object
                .split_once(' ')
                .filter(|(kind, _)| *kind != "MeshSettings");
            let namespace = parts.and_then(|(_, name)| Some(name.split_once('/')?.0));
            // Users must see which mesh-wide policy denies them.
            let is_mesh_wide = parts
                .is_some_and(|(kind, _)| kind == Kind::AuthorizationPolicy.name())
                && namespace == Some(SETTINGS_NAMESPACE);
            if !is_mesh_wide && namespace.is_some_and(|it| !is_visible(it)) {
                (*object, *rule) = Default::default();
                "it depends on an object that you may not view".clone_into(text);
            }
        }
    }

    pub(super) fn warn(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    pub(super) fn leave_undecided(&mut self, config: &impl Serialize) {
        self.undecided
            .push(serde_json::to_string(config).unwrap_or_default());
    }

    /// Ends a branch.
    pub(super) fn end(
        &mut self,
        branch: &Branch,
        outcome: Outcome,
        cause: &Cause,
        text: impl Into<String>,
    ) -> &mut WhyResult {
        let (outcome, cause, text) = match &branch.limitation {
            Some((cause, text)) if outcome == Outcome::Allow => {
                (Outcome::Unknown, cause, text.clone())
            }
            _ => (outcome, cause, text.into()),
        };
        let mut result = WhyResult {
            outcome: outcome.into(),
            share: branch.share,
            conditions: branch.conditions.clone(),
            object: cause.object_text(),
            rule: cause.rule.clone(),
            text,
            backend: branch.backend.clone(),
            servers: branch.servers.clone(),
            ..WhyResult::default()
        };
        let is_sent = matches!(outcome, Outcome::Allow | Outcome::Unknown);
        if is_sent {
            let verifications = branch.verifications.clone();
            self.required_tokens.by_way.push(verifications);
        }
        if let Some(head) = branch
            .head
            .as_ref()
            .filter(|_| is_sent && !branch.backend.is_empty())
        {
            result.path = head.uri.to_string();
            let headers = head.headers.iter().map(|(name, value)| WhyHeader {
                name: name.to_string(),
                // A filter may add a backend's credentials, and the output may end up in a log.
                value: (name != http::header::AUTHORIZATION)
                    .then(|| String::from_utf8_lossy(value.as_bytes()).into_owned()),
            });
            result.headers = headers.collect();
        }
        self.results.push(result);
        self.results.last_mut().expect("a result was just added")
    }

    /// Ends a branch with a proxy's error.
    pub(super) fn fail(
        &mut self,
        branch: &Branch,
        failure: Failure,
        cause: &Cause,
        text: impl Into<String>,
    ) {
        let is_denial = matches!(
            failure,
            Failure::Denied
                | Failure::Unauthenticated(_)
                | Failure::EgressDenied
                | Failure::BodyTooLarge
        );
        let outcome = if is_denial {
            Outcome::Deny
        } else {
            Outcome::Fail
        };
        let result = self.end(branch, outcome, cause, text);
        failure.name().clone_into(&mut result.error);
        if !branch.is_opaque {
            result.status = failure.status().as_u16().into();
        }
    }

    /// Ends a branch with a proxy's own response.
    pub(super) fn respond(
        &mut self,
        branch: &Branch,
        status: StatusCode,
        cause: &Cause,
        text: &str,
    ) -> &mut WhyResult {
        let result = self.end(branch, Outcome::Respond, cause, text);
        result.status = status.as_u16().into();
        result
    }

    /// Ends a branch where it enters a namespace that the caller may not view.
    pub(super) fn hide(&mut self, branch: &Branch) {
        let text = "the traffic depends on a namespace that you may not view";
        self.end(branch, Outcome::Unknown, &Cause::default(), text);
    }
}

/// Formats a fraction as a percentage.
pub(super) fn percent(fraction: f64) -> String {
    format!("{} %", (fraction * 1000.0).round() / 10.0)
}
