//! Reports the checks of `auth-url` that the gateway routes itself, and that cannot succeed.

use super::{Location, Merger};

impl Merger<'_> {
    /// Reports each `auth-url` on `$host` whose path the host does not serve as the request
    /// arrives.
    pub(super) fn report_missing_authorizers(&mut self) {
        for (name, host) in &self.hosts.0 {
            for location in &host.locations {
                let policies = &self.members[location.owner].settings.policies;
                let local = policies
                    .iter()
                    .filter(|it| it.spec["http"]["host"].is_null());
                let mut paths = local.filter_map(|it| it.spec["http"]["checkPath"].as_str());
                let is_served = |path: &&str| {
                    let mut starts = host.locations.iter().map(|it| it.pattern.literal_start());
                    starts.any(|start| start.len() > 1 && path.starts_with(start))
                };
                let redirects = |it: &Location| {
                    let redirects = &self.members[it.owner].settings.redirects;
                    redirects.requires_https(host.tls.is_some())
                };
                let is_redirected = |path: &&str| {
                    let servers = host
                        .locations
                        .iter()
                        .filter(|it| it.pattern.may_match(path));
                    servers
                        .max_by(|one, other| one.pattern.rank().cmp(&other.pattern.rank()))
                        .is_some_and(redirects)
                };
                if !redirects(location)
                    && let Some(path) = paths.clone().find(is_redirected)
                {
                    let message = format!(
                        "requests over HTTP are redirected to `{name}{path}`; turn `ssl-redirect` off for that path too"
                    );
                    self.findings[location.owner].differ("auth-url", message);
                }
                if let Some(path) = paths.find(|path| !is_served(path)) {
                    let message =
                        format!("every request gets 503 until a route serves `{name}{path}`");
                    self.findings[location.owner].differ("auth-url", message);
                }
            }
        }
    }
}
