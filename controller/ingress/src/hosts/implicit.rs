//! The responses that nginx gives to the requests that no path of an Ingress lists.

use serde_json::json;

use super::{Location, Merger};
use crate::member::Action;
use crate::paths::Pattern;
use crate::response::FixedResponse;
use crate::source::PathType;
use crate::syntax::{covers, is_standard_path};

impl Merger<'_> {
    /// Redirects `/a` to the path `/a/`, unless `/a` is a path too.
    pub(super) fn add_slash_redirects(&mut self) {
        for host in self.hosts.0.values_mut().filter(|it| !it.nginx.has_regex) {
            let mut added: Vec<Location> = Vec::new();
            for location in &host.locations {
                let bare = location.path.0.strip_suffix('/').unwrap_or_default();
                let mut all = host.locations.iter().chain(&added);
                if !bare.is_empty()
                    && matches!(location.pattern, Pattern::Exact(_) | Pattern::Segments(_))
                    && !matches!(location.action, Action::Block)
                    && is_standard_path(bare)
                    && all.all(|it| it.path.0 != bare)
                {
                    let redirect = FixedResponse::to_url(301, "$scheme://$host$uri/$is_args$args");
                    let action = Action::Respond(FixedResponse {
                        skips_cors: true,
                        ..redirect
                    });
                    added.push(Location::implicit(
                        location.owner,
                        Pattern::Exact(bare.to_owned()),
                        action,
                    ));
                }
            }
            host.locations.extend(added);
        }
    }

    /// Responds with 404 to the requests of a host that would otherwise go on to a wildcard or to
    /// the rules without a host. A host that HTTPRoutes share keeps Gateway API's behaviour.
    pub(super) fn end_unmatched_requests(&mut self) {
        let root = Pattern::new("/", PathType::Prefix, false);
        let shared = self.hosts.0.iter().filter(|(name, host)| {
            (name.is_empty() || name.starts_with('*')) && !host.locations.is_empty()
        });
        let shared: Vec<String> = shared.map(|(name, _)| name.clone()).collect();
        for (name, host) in &mut self.hosts.0 {
            let is_fallback = |it: &String| it != name && (it.is_empty() || covers(it, name));
            // A challenge must not take a site away from its wildcard.
            let site = host
                .locations
                .iter()
                .find(|it| !it.pattern.is_acme_challenge());
            if let Some(owner) = site.map(|it| it.owner)
                && shared.iter().any(is_fallback)
                && host.locations.iter().all(|it| it.pattern != root)
                && self
                    .context
                    .other_routes(name)
                    .iter()
                    .all(|it| it.is_ingress())
            {
                let response = FixedResponse::new(json!({"status": 404})).standalone();
                let action = Action::Respond(response);
                host.locations
                    .push(Location::implicit(owner, root.clone(), action));
            }
        }
    }
}
