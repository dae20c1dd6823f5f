//! Adds the backends of canary Ingresses to the paths of the main ones.

use std::collections::BTreeMap;

use super::{Location, Merger};
use crate::member::{Action, MemberStatus};

impl Merger<'_> {
    pub(super) fn add_canary(&mut self, owner: usize) {
        let member = &self.members[owner];
        if member.status != MemberStatus::Served {
            return;
        }
        for (name, paths) in &member.source.rules {
            for path in paths {
                let findings = &mut self.findings[owner];
                let action = member.action(&path.text, path.backend.as_ref(), self.context);
                let host = self.hosts.0.get_mut(name).into_iter();
                let mut locations = host.flat_map(|host| &mut host.locations);
                let primary = locations.find(|it| it.path.0 == path.text && it.path.1 == path.kind);
                let problem = match (primary, action) {
                    (None, _) => "no other Ingress has this path with the same `pathType`",
                    (Some(primary), _) if primary.canary.is_some() => "it has an older canary",
                    (Some(primary), Action::Forward(Some(backend))) => {
                        match member.conflict_with_primary(&self.members[primary.owner]) {
                            Some(problem) => problem,
                            None => {
                                primary.canary = Some((owner, backend));
                                continue;
                            }
                        }
                    }
                    (_, Action::Respond(_)) => "the canary has a redirect or a fixed response",
                    _ => continue,
                };
                let message = format!("gets no requests for `{name}{}`: {problem}", path.text);
                findings.differ("canary", message);
            }
        }
    }

    /// Reports the canaries that ingress-nginx gives more requests, because it attaches a canary to
    /// the main Service instead of the path.
    pub(super) fn report_shared_services(&mut self) {
        let members = self.members;
        let service = |location: &Location| match &location.action {
            Action::Forward(Some(backend)) => Some((
                &members[location.owner].source.namespace,
                backend.to_string(),
            )),
            _ => None,
        };
        let hosts = self.hosts.0.iter();
        let locations =
            hosts.flat_map(|(name, host)| host.locations.iter().map(move |it| (name, it)));
        let mut canaries = BTreeMap::new();
        for (_, location) in locations.clone() {
            if let Some((service, canary)) = service(location).zip(location.canary.as_ref()) {
                canaries.entry(service).or_insert(canary);
            }
        }
        for (name, location) in locations {
            let canary = service(location).and_then(|it| canaries.get(&it).copied());
            if let Some((owner, _)) = canary.filter(|it| location.canary.as_ref() != Some(it)) {
                let message = format!(
                    "gets no requests for `{name}{}`, which has the same main Service; add that path to it",
                    location.path.0
                );
                self.findings[*owner].differ("canary", message);
            }
        }
    }
}
