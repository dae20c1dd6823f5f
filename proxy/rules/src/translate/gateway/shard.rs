//! Translates one shard of a Gateway's HTTP routes. A Gateway may have thousands of routes, so they
//! share their names and policies, and have no spare capacity.

use super::http_policy::HttpPolicyTranslator;
use super::policy::PolicyTranslator;
use super::{check_hostname, each};
use crate::snapshot::{
    GatewayPolicy, HttpPolicy, Route, RouteAction, Routes, RuleScope, Shard, VirtualHost,
};
use crate::translate::route::route;
use crate::translate::strict::{
    FieldContext, ValidationError, check_name, decode, invalid, unpack,
};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use xds_api::envoy::config::route::v3 as envoy;
use xds_api::gateway::{ANY_HOST, HTTP_POLICY_KEY, POLICY_KEY, SCOPE_KEY, shard_of};
use xds_api::maille::v1;

pub(super) fn translate(name: &Arc<str>, body: Bytes) -> Result<Shard, ValidationError> {
    let configuration: envoy::RouteConfiguration = decode(body)?;
    check_name("name", &configuration.name, name)?;
    let mut translator = ShardTranslator {
        number: name.rsplit('/').next().and_then(|it| it.parse().ok()),
        shard: Shard::default(),
        policies: PolicyTranslator::default(),
        http_policies: HttpPolicyTranslator::default(),
        clusters: BTreeSet::new(),
        listeners: BTreeSet::new(),
    };
    for (index, host) in configuration.virtual_hosts.into_iter().enumerate() {
        let added = translator.add_virtual_host(host);
        added.within_item("virtual_hosts", index)?;
    }
    let mut shard = translator.shard;
    shard.clusters = translator.clusters.into_iter().collect();
    shard.listeners = translator.listeners.into_iter().collect();
    shard.rate_limits = translator.policies.rate_limits();
    shard.auth_checks = translator.policies.auth_checks();
    Ok(shard)
}

struct ShardTranslator {
    /// The number at the end of the name.
    number: Option<u8>,
    shard: Shard,
    policies: PolicyTranslator,
    http_policies: HttpPolicyTranslator,
    clusters: BTreeSet<Arc<str>>,
    listeners: BTreeSet<Arc<str>>,
}

impl ShardTranslator {
    fn add_virtual_host(&mut self, proto: envoy::VirtualHost) -> Result<(), ValidationError> {
        let (mut policies, mut scopes, mut http_policies) = (Vec::new(), Vec::new(), Vec::new());
        let mut routes = Vec::with_capacity(proto.routes.len());
        each("routes", proto.routes, |mut rule: envoy::Route| {
            policies.push(self.take_policy(&mut rule)?);
            http_policies.push(self.take_http_policy(&mut rule)?);
            let scope = take_scope(&mut rule)?;
            let translated = route(rule)?;
            let mut detached = None;
            if scope.as_ref().is_some_and(|it| it.is_detached) {
                detached = Some(translated.matches);
            } else if routes.len() == scopes.len() {
                routes.push(self.compact(translated));
            } else {
                return Err(ValidationError::new("must not follow a detached rule"));
            }
            scopes.push(scope.map(|it| {
                Arc::new(RuleScope {
                    clusters: it.clusters,
                    covers_overlaps: it.covers_overlaps,
                    is_grpc: it.is_grpc,
                    detached,
                    hostname: it.hostname,
                })
            }));
            Ok(())
        })?;
        let host = Arc::new(VirtualHost {
            hostname: proto.name.as_str().into(),
            routes: Arc::new(Routes { routes }),
            policies: empty_unless_used(policies),
            scopes: empty_unless_used(scopes),
            http_policies: empty_unless_used(http_policies),
        });
        if proto.domains.is_empty() {
            return invalid("domains", "is empty");
        }
        each("domains", &proto.domains, |it| self.attach(it, &host)).map(drop)
    }

    /// Adds a virtual host under `<listener>/<hostname>`.
    fn attach(&mut self, domain: &str, host: &Arc<VirtualHost>) -> Result<(), ValidationError> {
        let error = |problem: &str| Err(ValidationError::new(format!("{domain:?} {problem}")));
        let Some((listener, hostname)) = domain.split_once('/') else {
            return error("is not `<listener>/<hostname>`");
        };
        if hostname != ANY_HOST {
            check_hostname(hostname)?;
        }
        if self.number != Some(shard_of(hostname)) {
            return error("belongs to another shard");
        }
        let listener = intern(&mut self.listeners, listener);
        if !self.shard.insert(listener, hostname, Arc::clone(host)) {
            return error("is listed twice");
        }
        Ok(())
    }

    fn take_policy(
        &mut self,
        rule: &mut envoy::Route,
    ) -> Result<Option<Arc<GatewayPolicy>>, ValidationError> {
        let any = rule.typed_per_filter_config.remove(POLICY_KEY);
        let proto = any.map(unpack::<v1::GatewayPolicy>).transpose();
        let policy = proto.and_then(|proto| self.policies.policy(proto.as_ref()));
        policy.within(POLICY_KEY).within("typed_per_filter_config")
    }

    fn take_http_policy(
        &mut self,
        rule: &mut envoy::Route,
    ) -> Result<Option<Arc<HttpPolicy>>, ValidationError> {
        let any = rule.typed_per_filter_config.remove(HTTP_POLICY_KEY);
        let proto = any.map(unpack::<v1::HttpPolicy>).transpose();
        let policy = proto.and_then(|proto| self.http_policies.policy(proto.as_ref()));
        policy
            .within(HTTP_POLICY_KEY)
            .within("typed_per_filter_config")
    }

    /// Records a route's clusters, and frees what its translation has left over.
    fn compact(&mut self, mut translated: Route) -> Route {
        translated.matches.headers.shrink_to_fit();
        translated.matches.query.shrink_to_fit();
        if let RouteAction::Forward(forward) = &mut translated.action {
            let backends = &mut Arc::make_mut(&mut forward.backends).backends;
            backends.shrink_to_fit();
            for backend in backends {
                backend.cluster = intern(&mut self.clusters, &backend.cluster);
            }
            let mirrors = forward.filters.mirrors();
            let mirrors = mirrors.map(|mirror| Arc::clone(&mirror.cluster));
            self.clusters.extend(mirrors);
        }
        translated
    }
}

fn take_scope(rule: &mut envoy::Route) -> Result<Option<v1::RuleScope>, ValidationError> {
    let any = rule.typed_per_filter_config.remove(SCOPE_KEY);
    let scope = any.map(unpack::<v1::RuleScope>).transpose();
    scope.within(SCOPE_KEY).within("typed_per_filter_config")
}

fn empty_unless_used<T>(mut policies: Vec<Option<T>>) -> Vec<Option<T>> {
    if policies.iter().all(Option::is_none) {
        policies.clear();
    }
    policies.shrink_to_fit();
    policies
}

fn intern(names: &mut BTreeSet<Arc<str>>, name: &str) -> Arc<str> {
    if let Some(known) = names.get(name) {
        return Arc::clone(known);
    }
    let name: Arc<str> = name.into();
    names.insert(Arc::clone(&name));
    name
}
