//! Decides what an ambiguous name stands for, by asking the controllers what exists. For example,
//! `shop/api` may be a Service or a workload, and `db-0.db` a pod or a host outside the mesh.

use cli_core::args::filter::PeerArgs;
use cli_core::args::resource::{Resource, ResourceKind};
use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::traffic;
use xds_api::maille::v1::WorkloadsResponse;

use crate::args::Command;
use crate::args::traffic::{AuthzAction, Tap};

const KINDS_HINT: &str = "use a kind such as svc, deploy, pod or ns, optionally followed by /NAME";

/// What a name without a kind stands for if there are both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preference {
    Workload,
    Service,
}

/// One way to read a name.
struct Reading {
    resource: Resource,
    /// The Service that must select the workload.
    member_of: Option<String>,
}

/// The controllers, and the namespace of the names that have none. It is empty for all namespaces.
pub(crate) struct NameResolver<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) namespace: &'a str,
}

/// Returns whether [`resolve_arguments`] applies to a command.
pub(crate) const fn shows_traffic(command: &Command) -> bool {
    matches!(
        command,
        Command::Stat(_)
            | Command::Edges(_)
            | Command::Authz(_)
            | Command::Routes(_)
            | Command::Tap(_)
            | Command::Top(_)
    )
}

/// Replaces each name in the arguments of a traffic command by the resource that it stands for.
pub(crate) async fn resolve_arguments(command: &mut Command, cluster: &Cluster) -> Outcome {
    let resolver = |scope| NameResolver {
        cluster,
        namespace: traffic::scope_namespace(scope),
    };
    match command {
        Command::Stat(args) => {
            let resolver = resolver(&args.scope);
            resolver
                .target(Some(&mut args.what), Preference::Service)
                .await?;
            resolver.peers(&mut args.peers).await;
            if args.what.kind.is_none() && args.what.namespace.is_none() {
                resolver.require_workload(&args.what).await?;
            }
        }
        Command::Edges(args) => {
            let resolver = resolver(&args.scope);
            resolver
                .target(args.target.as_mut(), Preference::Workload)
                .await?;
            resolver.peers(&mut args.peers).await;
        }
        Command::Tap(Tap {
            selection: args, ..
        })
        | Command::Top(args) => {
            let resolver = resolver(&args.scope);
            resolver
                .target(args.target.as_mut(), Preference::Workload)
                .await?;
            resolver.peers(&mut args.peers).await;
        }
        Command::Authz(args) => {
            let (scope, target) = match &mut args.action {
                Some(AuthzAction::Suggest(suggest)) => (&suggest.scope, &mut suggest.target),
                None => (&args.scope, &mut args.target),
            };
            let resolver = resolver(scope);
            resolver
                .target(target.as_mut(), Preference::Workload)
                .await?;
            if let Some(from) = &mut args.from {
                *from = resolver.resolve(from, Preference::Workload).await;
            }
        }
        Command::Routes(args) => {
            if let Some(service) = &mut args.service {
                *service = resolver(&args.scope).service(service).await;
            }
        }
        _ => {}
    }
    Ok(())
}

impl NameResolver<'_> {
    /// Returns the first reading of a name that exists, or else the likeliest. Statistics outlast
    /// their workloads, and a user may be allowed to read them without listing those.
    pub(crate) async fn resolve(&self, typed: &Resource, preference: Preference) -> Resource {
        let name = typed.name.as_deref().unwrap_or_default();
        // `jobs/worker` is a name in the namespace `jobs`, unless only the Job exists.
        if let Some(word) = &typed.kind_word {
            if !self.has_namespace(word).await {
                return typed.clone();
            }
            let qualified = Resource::new(Some(word), None, name);
            return match self.find(&qualified, preference).await {
                Some(found) => found,
                None => self.find(typed, preference).await.unwrap_or(qualified),
            };
        }
        if typed.kind.is_some() {
            return typed.clone();
        }
        if let Some(found) = self.find(typed, preference).await {
            return found;
        }
        if preference == Preference::Service && typed.namespace.is_none() && name.contains('.') {
            return Resource::new(None, Some(ResourceKind::Host), name.trim_end_matches('.'));
        }
        typed.clone()
    }

    /// Returns the first reading of a name that exists.
    pub(crate) async fn find(&self, typed: &Resource, preference: Preference) -> Option<Resource> {
        for Reading {
            resource,
            member_of,
        } in readings(typed)
        {
            let listed = self.list(&resource).await.unwrap_or_default();
            let has_workload = listed.workloads.iter().any(|workload| {
                member_of
                    .iter()
                    .all(|service| workload.services.contains(service))
            });
            let has_service = !listed.services.is_empty();
            let kind = match resource.kind {
                Some(ResourceKind::Service) if has_service => ResourceKind::Service,
                Some(ResourceKind::Service) => continue,
                Some(kind) if has_workload => kind,
                None if has_service && (preference == Preference::Service || !has_workload) => {
                    ResourceKind::Service
                }
                None if has_workload => return Some(resource),
                _ => continue,
            };
            return Some(Resource {
                kind: Some(kind),
                ..resource
            });
        }
        None
    }

    async fn peers(&self, peers: &mut PeerArgs) {
        if let Some(from) = &mut peers.from {
            *from = self.resolve(from, Preference::Workload).await;
        }
        if let Some(to) = &mut peers.to {
            *to = self.resolve(to, Preference::Service).await;
            if to.kind.is_none() && !self.has_workload(to).await {
                to.kind = Some(ResourceKind::Service);
            }
        }
    }

    /// Resolves a positional argument, in which the word before a slash may be a misspelled kind.
    async fn target(&self, target: Option<&mut Resource>, preference: Preference) -> Outcome {
        let Some(target) = target else {
            return Ok(());
        };
        *target = self.resolve(target, preference).await;
        if let (Some(word), None) = (&target.namespace, target.kind)
            && self
                .list(&namespace(word))
                .await
                .is_ok_and(|it| is_empty(&it))
        {
            let message = format!("`{word}` is neither a kind nor a namespace with workloads");
            return Err(Failure::new(Exit::Usage, message).hint(KINDS_HINT));
        }
        Ok(())
    }

    /// Fails for a word that names no workload, because it may be a misspelled kind.
    async fn require_workload(&self, resource: &Resource) -> Outcome {
        if self.has_workload(resource).await {
            return Ok(());
        }
        let word = resource.name.as_deref().unwrap_or_default();
        let message = format!("`{word}` is neither a kind, a Service nor a workload");
        Err(Failure::new(Exit::Usage, message).hint(KINDS_HINT))
    }

    /// Returns a Service as `svc/[NAMESPACE/]NAME`. A workload stands for its first Service.
    async fn service(&self, text: &str) -> String {
        let Ok(typed) = Resource::parse_named(text) else {
            return text.to_owned();
        };
        let mut resource = self.resolve(&typed, Preference::Service).await;
        if resource.kind != Some(ResourceKind::Service) {
            let workloads = self.list(&resource).await.unwrap_or_default().workloads;
            let first = workloads.iter().find_map(|workload| {
                Some((
                    &workload.party.as_ref()?.namespace,
                    workload.services.first()?,
                ))
            });
            if let Some((namespace, name)) = first {
                resource = Resource::new(Some(namespace), None, name);
            }
        }
        let name = resource.name.unwrap_or_default();
        match resource.namespace {
            Some(namespace) => format!("svc/{namespace}/{name}"),
            None => format!("svc/{name}"),
        }
    }

    async fn has_workload(&self, resource: &Resource) -> bool {
        self.list(resource)
            .await
            .is_ok_and(|it| !it.workloads.is_empty())
    }

    async fn has_namespace(&self, name: &str) -> bool {
        self.list(&namespace(name))
            .await
            .is_ok_and(|it| !is_empty(&it))
    }

    async fn list(&self, resource: &Resource) -> Outcome<WorkloadsResponse> {
        traffic::workloads(self.cluster, &resource.selector(self.namespace)).await
    }
}

fn namespace(name: &str) -> Resource {
    Resource::new(None, Some(ResourceKind::Namespace), name)
}

fn is_empty(listed: &WorkloadsResponse) -> bool {
    listed.workloads.is_empty() && listed.services.is_empty()
}

/// Returns the ways to read a name, the likeliest first.
fn readings(typed: &Resource) -> Vec<Reading> {
    let reading = |resource| Reading {
        resource,
        member_of: None,
    };
    let mut readings = vec![reading(typed.clone())];
    let (Some(name), None) = (&typed.name, typed.kind) else {
        return readings;
    };
    let pod = |namespace, name, service: &str| Reading {
        resource: Resource::new(namespace, Some(ResourceKind::Pod), name),
        member_of: Some(service.to_owned()),
    };
    let own = typed.namespace.as_deref();
    match Vec::from_iter(name.split('.'))[..] {
        [first, second] if own.is_none() => {
            let service = Resource::new(Some(second), Some(ResourceKind::Service), first);
            readings.extend([pod(None, first, second), reading(service)]);
        }
        [name, service, namespace] if own.is_none() => {
            readings.push(pod(Some(namespace), name, service));
        }
        _ => {
            for kind in [ResourceKind::ServiceAccount, ResourceKind::Gateway] {
                readings.push(reading(Resource::new(own, Some(kind), name)));
            }
            readings.extend(own.is_none().then(|| reading(namespace(name))));
        }
    }
    readings
}
