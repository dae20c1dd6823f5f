//! The meaning of one Ingress's annotations.

mod access;
mod canary;
mod client_certificates;
mod cors;
mod external_auth;
mod proxying;
mod redirects;
mod snippets;

pub(super) use access::AccessPolicy;
pub(super) use canary::Canary;
pub(super) use client_certificates::ClientCertificates;
pub(super) use external_auth::{Authorizer, bind_authorizer, shared_authorizers};
pub(super) use proxying::Proxying;
pub(super) use redirects::Redirects;
pub(super) use snippets::{SERVER_SNIPPET, SnippetMatch, Snippets};

use serde_json::Value;

use super::annotations::Annotations;
use super::context::Context;
use super::findings::{Findings, PROTECTION_GAP};
use super::response::FixedResponse;
use super::source::Source;
use super::syntax::{Url, is_host_pattern};

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) use_regex: bool,
    pub(super) rewrite_target: Option<String>,
    /// Further hosts with the paths of the first one.
    pub(super) aliases: Vec<String>,
    pub(super) is_passthrough: bool,
    pub(super) canary: Option<Canary>,
    pub(super) redirects: Redirects,
    pub(super) proxying: Proxying,
    /// The `cors` of an `HTTPPolicy`.
    pub(super) cors: Option<Value>,
    pub(super) snippets: Snippets,
    pub(super) policies: Vec<AccessPolicy>,
    pub(super) client_certificates: Option<ClientCertificates>,
    /// The Service in another namespace that one of the policies calls.
    pub(super) foreign_authorizer: Option<Authorizer>,
    /// The `auth-url`, if its server depends on the paths of all Ingresses.
    pub(super) routed_auth_url: Option<Url>,
}

impl Settings {
    pub(super) fn read(source: &Source, context: &Context<'_>, findings: &mut Findings) -> Self {
        for (field, message) in &source.errors {
            findings.refuse(field, message);
        }
        let mut annotations = Annotations::new(source, findings);
        let reader = &mut annotations;
        let mut policies = access::read(reader, &source.namespace, context);
        let has_allow_list = policies.iter().any(|it| it.spec["action"] == "Allow");
        let external = external_auth::read(reader, source, context).unwrap_or_default();
        policies.extend(external.policy);
        let snippets = Snippets::read(reader, has_allow_list, context);
        policies.extend(snippets.denies_all.then(AccessPolicy::deny_all));
        access::check_satisfy(reader, &policies);
        let written = ["rewrite-target", "server-alias"].map(|name| reader.peek(name));
        let mut settings = Self {
            use_regex: reader.flag("use-regex").unwrap_or(false),
            rewrite_target: reader.strict("rewrite-target", rewrite_target),
            aliases: reader.strict("server-alias", aliases).unwrap_or_default(),
            is_passthrough: reader.flag("ssl-passthrough").unwrap_or(false),
            canary: Canary::read(reader),
            redirects: Redirects::read(reader),
            proxying: Proxying::read(reader, &source.namespace, context),
            cors: cors::read(reader),
            snippets,
            policies,
            client_certificates: ClientCertificates::read(reader, &source.namespace, context),
            foreign_authorizer: external.foreign_authorizer,
            routed_auth_url: external.routed_url,
        };
        settings.keep_refused_values(written, reader.findings);
        if settings.is_passthrough && settings.restricts() {
            let message = "bypasses authentication and allow-lists; remove them, or use a TLSRoute \
                           with an AuthorizationPolicy";
            reader.findings.refuse("ssl-passthrough", message);
        }
        settings.report_differences(source, reader.findings);
        annotations.finish();
        settings
    }

    /// Reports the combinations of annotations that ingress-nginx treats differently.
    fn report_differences(&self, source: &Source, findings: &mut Findings) {
        let target = self.rewrite_target.as_deref();
        let mut paths = source.rules.values().flatten();
        if self.proxying.forwarded_prefix.is_some()
            && paths.any(|it| self.rewrite_of(&it.text).is_none())
        {
            let message = "is sent for all paths, and not only for those that are rewritten";
            findings.differ("x-forwarded-prefix", message);
        }
        if target.is_some_and(|it| is_url(it) && it.contains('?') && !it.ends_with('?')) {
            findings.differ("rewrite-target", "the redirect drops the request's query");
        }
        let has_password = self.policies.iter().any(|it| it.kind == "BasicAuthPolicy");
        if has_password
            && self
                .policies
                .iter()
                .any(|it| it.spec["http"]["signInUrl"].is_string())
        {
            findings.differ(
                "auth-signin",
                "a request without the password gets 401 instead of the redirect",
            );
        }
        if target.is_some() && source.has_default_backend && !source.is_catch_all {
            findings.differ("spec.defaultBackend", "its requests are not rewritten");
        }
    }

    /// Returns the response that replaces the backend of a path.
    pub(super) fn response_for(&self, path: &str) -> Option<FixedResponse> {
        let redirect = || {
            let url = self.rewrite_of(path).filter(|it| is_url(it))?;
            // As in nginx, a final `?` drops the query.
            let url = match url.strip_suffix('?') {
                Some(url) => url.to_owned(),
                None if url.contains('?') => url.to_owned(),
                None => format!("{url}$is_args$args"),
            };
            Some(FixedResponse::to_url(302, &url))
        };
        let written = self.snippets.response.as_ref();
        written
            .or(self.redirects.all.as_ref())
            .cloned()
            .or_else(redirect)
    }

    /// Keeps a refused `rewrite-target` and the valid names of a refused `server-alias`. Both still
    /// decide which requests the Ingress matches, and so which ones it must block.
    fn keep_refused_values(&mut self, [target, list]: [Option<&str>; 2], findings: &mut Findings) {
        self.rewrite_target = target.map(str::to_owned);
        let names = alias_names(list.unwrap_or_default());
        let invalid: Vec<String>;
        (self.aliases, invalid) = names.partition(|name| is_host_pattern(name));
        for name in invalid {
            let message = format!("other routes may serve the requests for the alias `{name}`");
            findings.differ(PROTECTION_GAP, message);
        }
    }

    /// Returns whether the Ingress has authentication or an allow-list.
    pub(super) fn restricts(&self) -> bool {
        self.client_certificates.is_some() || self.policies.iter().any(AccessPolicy::restricts)
    }

    /// Returns the `rewrite-target` of a path, unless that is the path itself.
    pub(super) fn rewrite_of(&self, path: &str) -> Option<&str> {
        self.rewrite_target.as_deref().filter(|it| *it != path)
    }
}

/// Returns whether nginx redirects to a `rewrite-target`.
fn is_url(target: &str) -> bool {
    ["http://", "https://", "$scheme"]
        .iter()
        .any(|it| target.starts_with(it))
}

fn rewrite_target(text: &str) -> Result<String, String> {
    if is_url(text) {
        return Ok(text.to_owned());
    }
    let mut variables = text.split('$').skip(1);
    if !variables.all(|rest| rest.starts_with(|next| matches!(next, '1'..='9'))) {
        return Err("the only supported variables are `$1` to `$9`".to_owned());
    }
    if text.starts_with(['/', '$']) {
        Ok(text.to_owned())
    } else {
        Err("must be a URL, or start with `/`".to_owned())
    }
}

fn alias_names(text: &str) -> impl Iterator<Item = String> {
    let names = text.split([',', ' ']).filter(|name| !name.is_empty());
    names.map(str::to_ascii_lowercase)
}

fn aliases(text: &str) -> Result<Vec<String>, String> {
    let checked = alias_names(text).map(|name| {
        if is_host_pattern(&name) {
            Ok(name)
        } else {
            Err(format!("`{name}` is not a host name; list the hosts"))
        }
    });
    checked.collect()
}
