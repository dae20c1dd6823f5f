//! What the policies of one place decide: the guides and references for authorization, JWTs and
//! external authentication, and the trust rules of `peering.md`.

use serde_json::Value;

use super::{Client, Credential, Ending, Model, Request, items, text};
use crate::generated::world::AUTHORIZER;

/// The policies that a proxy applies together.
#[derive(Default)]
pub(super) struct Step<'a> {
    pub(super) tokens: Vec<&'a Value>,
    pub(super) authorization: Vec<&'a Value>,
    pub(super) limits: Vec<&'a Value>,
    pub(super) authorizers: Vec<&'a Value>,
    pub(super) passwords: Vec<&'a Value>,
    pub(super) denies_by_default: bool,
}

/// The facts that a rule is matched against.
struct Subject<'a> {
    /// `None` at a gateway.
    client: Option<Client>,
    /// `None` for a connection.
    request: Option<&'a Request<'a>>,
    /// The claim of a verified token.
    role: Option<&'a str>,
}

impl<'a> Step<'a> {
    /// Collects the policies of a gateway's listener or rule, given the more specific first.
    pub(super) fn new(policies: impl Fn(&'a str) -> Vec<&'a Value>) -> Self {
        let first = |kind| policies(kind).into_iter().take(1).collect();
        Step {
            tokens: first("JWTPolicy"),
            authorization: policies("AuthorizationPolicy"),
            limits: policies("RateLimitPolicy"),
            authorizers: first("ExternalAuthPolicy"),
            passwords: first("BasicAuthPolicy"),
            denies_by_default: false,
        }
    }

    pub(super) fn admits_connection(&self, client: Option<Client>, _: &Request<'_>) -> bool {
        let subject = Subject {
            client,
            request: None,
            role: None,
        };
        let authentication = [&self.tokens, &self.authorizers, &self.passwords];
        authentication.iter().all(|it| it.is_empty()) && self.authorizes(&subject)
    }

    fn authorizes(&self, subject: &Subject<'_>) -> bool {
        let enforced = self.authorization.iter().filter(|it| it["audit"] != true);
        let (deny, mut allow): (Vec<&&Value>, Vec<_>) =
            enforced.partition(|it| it["action"] == "Deny");
        let tier = |it: &Value| (it["fallback"] == true).then(|| it["selector"].is_null());
        allow.retain(|it| it["action"] != "RequireMTLS");
        // A mesh-wide policy only adds access.
        let added = Vec::from_iter(allow.extract_if(.., |it| it["namespaceSelector"].is_object()));
        let first = allow.iter().map(|it| tier(it)).min();
        allow.retain(|it| Some(tier(it)) == first);
        let any_matches = |policies: &[&&Value], is_deny| {
            let mut rules = policies.iter().flat_map(|it| items(&it["rules"]));
            rules.any(|rule| subject.matches_rule(rule, is_deny))
        };
        !any_matches(&deny, true)
            && (any_matches(&allow, false)
                || any_matches(&added, false)
                || (allow.is_empty() && !self.denies_by_default))
    }

    /// Returns the status with which tokens or authorization policies deny a request.
    pub(super) fn denial(
        &self,
        client: Option<Client>,
        request: &Request<'_>,
        role: Option<&str>,
    ) -> Option<u16> {
        let subject = Subject {
            client,
            request: Some(request),
            role,
        };
        let has_token = matches!(request.credential, Credential::Token(_));
        let needs_none = |it: &&Value| {
            is_exempt(it, request)
                || (it["optional"] == true && request.credential == Credential::None)
        };
        if !has_token && !self.tokens.iter().all(needs_none) {
            return Some(401);
        }
        (!self.authorizes(&subject)).then_some(403)
    }

    /// Returns the statuses with which authorizers and passwords deny a request. A route of the
    /// authorizer leads to a server that allows everybody.
    fn login_denials(&self, request: &Request<'_>, is_rerouted: bool) -> Vec<u16> {
        let is_checked = !is_rerouted && !self.authorizers.iter().all(|it| is_exempt(it, request));
        let session = match request.call.session {
            "ann" => None,
            "bob" => Some(403),
            _ => Some(401),
        };
        let lacks_password =
            !self.passwords.is_empty() && request.credential != Credential::Password;
        let denials = [
            session.filter(|_| is_checked),
            lacks_password.then_some(401),
        ];
        denials.into_iter().flatten().collect()
    }
}

impl<'a> Model<'a> {
    /// Applies the listener's step, and then those of the rules, whose order is not specified.
    pub(super) fn pass_gateway(&mut self, steps: &[Step<'a>], request: &mut Request<'a>) -> bool {
        let (listener, rules) = steps.split_at(1);
        let mut is_verified = false;
        for steps in [listener, rules] {
            let denial = |step: &Step<'_>| {
                let is_verified = is_verified || !step.tokens.is_empty();
                step.denial(None, request, request.claim().filter(|_| is_verified))
            };
            if self.deny(steps.iter().filter_map(denial).collect()) {
                return false;
            }
            is_verified |= steps.iter().any(|it| !it.tokens.is_empty());
        }
        if is_verified {
            request.role = request.claim().unwrap_or_default();
        }
        true
    }

    /// Applies what follows authorization, and returns whether the request passes.
    pub(super) fn count_and_log_in(
        &mut self,
        steps: &[Step<'a>],
        request: &mut Request<'a>,
    ) -> bool {
        for step in steps {
            self.expected.is_limited |= step.limits.iter().any(|it| it["audit"] != true);
            self.expected.is_unknowable |= step.authorizers.len() + step.passwords.len() > 0;
        }
        let is_rerouted = !self.routes("shop", AUTHORIZER).is_empty();
        let denials = steps
            .iter()
            .flat_map(|it| it.login_denials(request, is_rerouted));
        if self.deny(denials.collect()) {
            return false;
        }
        if steps.iter().any(|it| !it.passwords.is_empty()) {
            request.credential = Credential::None;
        }
        true
    }

    pub(super) fn deny(&mut self, statuses: Vec<u16>) -> bool {
        let is_denied = !statuses.is_empty();
        let endings = statuses.into_iter().map(Ending::Status);
        self.expected.endings.extend(endings);
        is_denied
    }
}

impl Request<'_> {
    pub(super) fn claim(&self) -> Option<&'static str> {
        match self.credential {
            Credential::Token(role) => Some(role),
            _ => None,
        }
    }
}

fn is_exempt(policy: &Value, request: &Request<'_>) -> bool {
    let subject = Subject {
        client: None,
        request: Some(request),
        role: None,
    };
    (items(&policy["exempt"]).iter()).any(|it| subject.matches_entry(it, false))
}

impl Subject<'_> {
    fn matches_rule(&self, rule: &Value, is_deny: bool) -> bool {
        ["from", "to"].iter().all(|side| {
            let entries = items(&rule[side]);
            entries.is_empty() || entries.iter().any(|it| self.matches_entry(it, is_deny))
        })
    }

    /// What is ambiguous matches a `Deny` rule, and no `Allow` rule.
    fn matches_entry(&self, entry: &Value, is_deny: bool) -> bool {
        let mut fields = entry.as_object().into_iter().flatten();
        fields.all(|(name, values)| self.matches(name, values, is_deny).unwrap_or(is_deny))
    }

    fn matches(&self, field: &str, values: &Value, is_deny: bool) -> Option<bool> {
        let has = |value: &str| items(values).iter().any(|it| it == value);
        let is_foreign = self.client == Some(Client::Peer);
        let identity = self.client.map(Client::identity);
        let namespace = self.client.map(|it| it.workload().0);
        Some(match field {
            "identities" => identity.is_some_and(|it| has(&it)),
            "trustDomains" => is_foreign,
            "notIdentities" | "namespaces" | "notNamespaces" | "networks"
                if is_foreign && !is_deny =>
            {
                false
            }
            "notIdentities" => !has(&identity?),
            "namespaces" => namespace.is_some_and(has),
            "notNamespaces" => is_foreign || !has(namespace?),
            "networks" => has("127.0.0.0/8"),
            "claims" => match (self.request.map(|_| self.role)?, &values[0]["values"][0]) {
                (role, Value::String(value)) => role == Some(value),
                (Some(role), _) => role != "admin",
                (None, _) => is_deny,
            },
            "methods" => has(self.request?.call.method),
            "hosts" => has(&self.request?.call.host),
            "headers" => self.request?.call.is_canary,
            "paths" => has_path(values, self.request?.path, is_deny),
            "notPaths" => !has_path(values, self.request?.path, !is_deny),
            _ => panic!("the model does not know `{field}`"),
        })
    }
}

fn has_path(patterns: &Value, path: &str, is_broad: bool) -> bool {
    let fits = |pattern: &str, path: &str| match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => path == pattern,
    };
    items(patterns).iter().map(text).any(|pattern| {
        let (folded, lower) = (pattern.to_lowercase(), path.to_lowercase());
        let spellings = [&*lower, lower.trim_end_matches('/')];
        fits(pattern, path) || (is_broad && spellings.iter().any(|it| fits(&folded, it)))
    })
}
