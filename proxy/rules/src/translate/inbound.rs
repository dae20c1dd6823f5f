//! Translates the inbound listener `in/<namespace>/<workload>`: mTLS mode, authorization rules and
//! explicit upstreams.

use super::listener::{check_no_chains, protocol};
use super::strict::{
    FieldContext, ValidationError, check_name, decode, invalid, metadata, not_empty, port,
};
use super::{jwt, unsupported};
use crate::snapshot::MILLION;
use crate::snapshot::{
    AccessLogConfig, AccessLogFormat, CertificateRule, ExplicitListener, HeaderRule, InboundPort,
    InboundResource, LoggedHeader, MeshListening, MetricsConfig, MtlsMode, Pattern, Protocol, Rule,
    RuleAction, RuleConditions, TracingConfig,
};
use bytes::Bytes;
use ipnet::IpNet;
use std::collections::HashMap;
use std::sync::Arc;
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1;
use xds_api::port_set::PortSet;
use xds_api::traffic::MAX_HISTOGRAM_BUCKETS;

pub(super) fn translate(name: &Arc<str>, body: Bytes) -> Result<InboundResource, ValidationError> {
    let listener: Listener = decode(body)?;
    unsupported::check(&listener)?;
    check_name("name", &listener.name, name)?;
    check_no_chains(&listener)?;
    let inbound: v1::Inbound = metadata(listener.metadata)?;
    let (namespace, workload) = (&inbound.namespace, &inbound.workload);
    let claimed = format!("in/{namespace}/{workload}");
    check_name("namespace and workload", &claimed, name)?;
    not_empty("identity", &inbound.identity)?;
    let verifier = inbound.default_jwt.as_ref().map(jwt::verifier).transpose();
    let default = InboundPort {
        protocol: Protocol::Detect,
        mtls: mtls("default_mtls", inbound.default_mtls)?,
        rules: rules(&inbound.default_rules).within("default_rules")?,
        default_deny: inbound.default_deny,
        audited_by: audited_by(&inbound.default_audited_by),
        jwt: verifier.within("default_jwt")?,
        auth_checks: super::auth::checks(&inbound.default_auth_checks)?,
        exported_to: Vec::new(),
        draining_rules: Vec::new(),
    };
    let mut ports = HashMap::new();
    for (index, proto) in inbound.ports.iter().enumerate() {
        let (number, port) = inbound_port(proto).within_item("ports", index)?;
        if ports.insert(number, Arc::new(port)).is_some() {
            return invalid("ports", format!("{number} is listed twice"));
        }
    }
    let upstreams = inbound.upstreams.iter().enumerate();
    let upstreams = upstreams.map(|(index, proto)| upstream(proto).within_item("upstreams", index));
    let tracing = inbound.tracing.as_ref().map(tracing_config).transpose();
    let egress = inbound
        .egress
        .as_ref()
        .map(super::egress::policy)
        .transpose();
    let closed = inbound.closed_on_mesh_port.parse::<PortSet>();
    let closed = closed.map_err(|error| ValidationError::new(error.to_string()));
    let linkerd_domain = inbound.linkerd_identity_domain.as_str();
    Ok(InboundResource {
        namespace: namespace.as_str().into(),
        workload: workload.as_str().into(),
        identity: inbound.identity.as_str().into(),
        ports,
        default: Arc::new(default),
        upstreams: upstreams.collect::<Result<_, _>>()?,
        access_log: access_log(inbound.access_log)?.map(|format| {
            Arc::new(AccessLogConfig {
                format,
                logged_parameters: inbound
                    .hides_query_values
                    .then(|| inbound.logged_parameters.clone()),
                fields: inbound.logged_fields.clone(),
                headers: inbound.logged_headers.iter().map(logged_header).collect(),
                logs_outbound: inbound.logs_outbound,
            })
        }),
        tracing: tracing.within("tracing")?.map(Arc::new),
        rate_limits: super::rate_limit::policies(&inbound.rate_limits)?,
        egress: egress.within("egress")?,
        linkerd_identity_domain: (!linkerd_domain.is_empty()).then(|| linkerd_domain.into()),
        rejects_versionless_requests: inbound.rejects_versionless_requests,
        loopback_requires_mtls: inbound.loopback_requires_mtls,
        preload: strings(&inbound.preload),
        metrics: inbound
            .metrics
            .as_ref()
            .map(metrics)
            .transpose()
            .within("metrics")?,
        listening: MeshListening {
            on_application_ports: inbound.accepts_on_application_ports,
            closed_on_mesh_port: closed.within("closed_on_mesh_port")?,
        },
    })
}

fn inbound_port(proto: &v1::InboundPort) -> Result<(u16, InboundPort), ValidationError> {
    let number = port("port", proto.port)?;
    let port = InboundPort {
        protocol: protocol("protocol", proto.protocol)?,
        mtls: mtls("mtls", proto.mtls)?,
        rules: rules(&proto.rules).within("rules")?,
        default_deny: proto.default_deny,
        audited_by: audited_by(&proto.audited_by),
        jwt: proto
            .jwt
            .as_ref()
            .map(jwt::verifier)
            .transpose()
            .within("jwt")?,
        auth_checks: super::auth::checks(&proto.auth_checks)?,
        exported_to: strings(&proto.exported_to),
        draining_rules: rules(&proto.draining_rules).within("draining_rules")?,
    };
    Ok((number, port))
}

pub(super) fn audited_by(policy: &str) -> Option<Arc<str>> {
    (!policy.is_empty()).then(|| policy.into())
}

fn access_log(number: i32) -> Result<Option<AccessLogFormat>, ValidationError> {
    match v1::AccessLog::try_from(number) {
        Ok(v1::AccessLog::None) => Ok(None),
        Ok(v1::AccessLog::Apache) => Ok(Some(AccessLogFormat::Apache)),
        Ok(v1::AccessLog::Json) => Ok(Some(AccessLogFormat::Json)),
        Err(_) => invalid("access_log", format!("unknown value {number}")),
    }
}

fn logged_header(proto: &v1::LoggedHeader) -> LoggedHeader {
    LoggedHeader {
        name: proto.name.clone(),
        field: proto.field.clone(),
        is_hidden: proto.is_hidden,
    }
}

fn metrics(proto: &v1::MetricsSettings) -> Result<MetricsConfig, ValidationError> {
    let buckets = &proto.bucket_millis;
    if buckets.len() > MAX_HISTOGRAM_BUCKETS || !buckets.is_sorted_by(|a, b| a < b) {
        let text = format!("must ascend, and have at most {MAX_HISTOGRAM_BUCKETS} entries");
        return invalid("bucket_millis", text);
    }
    Ok(MetricsConfig {
        bucket_millis: buckets.clone(),
        labels: proto.labels.clone(),
    })
}

fn tracing_config(proto: &v1::Tracing) -> Result<TracingConfig, ValidationError> {
    let (namespace, service) = (&proto.collector_namespace, &proto.collector_service);
    not_empty("collector_namespace", namespace)?;
    not_empty("collector_service", service)?;
    let port = port("collector_port", proto.collector_port)?;
    if proto.sampled_per_million > MILLION {
        return invalid("sampled_per_million", "is more than a million");
    }
    let optional = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    Ok(TracingConfig {
        authority: optional(&proto.authority)
            .unwrap_or_else(|| format!("{service}.{namespace}:{port}")),
        http_path: optional(&proto.http_path),
        headers_id: optional(&proto.headers_id),
        collector: format!("out/{service}.{namespace}:{port}").into(),
        sampled_per_million: proto.sampled_per_million,
        resource: proto.resource.clone(),
    })
}

fn mtls(field: &str, number: i32) -> Result<MtlsMode, ValidationError> {
    match v1::Mtls::try_from(number) {
        Ok(v1::Mtls::Permissive) => Ok(MtlsMode::Permissive),
        Ok(v1::Mtls::Strict) => Ok(MtlsMode::Strict),
        Ok(v1::Mtls::Unspecified) => invalid(field, "is not set"),
        Err(_) => invalid(field, format!("unknown value {number}")),
    }
}

pub(super) fn rules(list: &[v1::AuthorizationRule]) -> Result<Vec<Rule>, ValidationError> {
    let rule = |(index, proto)| {
        rule(proto).map_err(|error: ValidationError| error.within(&format!("[{index}]")))
    };
    list.iter().enumerate().map(rule).collect()
}

fn rule(proto: &v1::AuthorizationRule) -> Result<Rule, ValidationError> {
    use v1::authorization_rule::Action as ProtoAction;
    let action = match ProtoAction::try_from(proto.action) {
        Ok(ProtoAction::Allow) => RuleAction::Allow,
        Ok(ProtoAction::Deny) => RuleAction::Deny,
        Ok(ProtoAction::WouldAllow) => RuleAction::WouldAllow,
        Ok(ProtoAction::WouldDeny) => RuleAction::WouldDeny,
        Ok(ProtoAction::Unspecified) => return invalid("action", "is not set"),
        Err(_) => return invalid("action", format!("unknown value {}", proto.action)),
    };
    let conditions = proto.conditions.as_ref().map(conditions).transpose();
    Ok(Rule {
        action,
        policy: proto.policy.as_str().into(),
        identities: patterns("identities", &proto.identities)?,
        namespaces: strings(&proto.namespaces),
        methods: strings(&proto.methods),
        paths: patterns("paths", &proto.paths)?,
        conditions: conditions.within("conditions")?.unwrap_or_default(),
    })
}

fn conditions(proto: &v1::AuthorizationConditions) -> Result<RuleConditions, ValidationError> {
    let headers = proto.headers.iter().enumerate();
    let headers = headers.map(|(index, proto)| header(proto).within_item("headers", index));
    let certificate = proto.client_certificate.as_ref().map(certificate_rule);
    Ok(RuleConditions {
        not_identities: patterns("not_identities", &proto.not_identities)?,
        not_namespaces: strings(&proto.not_namespaces),
        networks: networks("networks", &proto.networks)?,
        not_networks: networks("not_networks", &proto.not_networks)?,
        not_methods: strings(&proto.not_methods),
        not_paths: patterns("not_paths", &proto.not_paths)?,
        hosts: strings(&proto.hosts),
        not_hosts: strings(&proto.not_hosts),
        headers: headers.collect::<Result<_, _>>()?,
        claims: jwt::claims(&proto.claims)?,
        client_certificate: certificate.transpose().within("client_certificate")?,
        missing_token: proto
            .missing_token
            .as_ref()
            .map(jwt::missing_token)
            .transpose()?,
    })
}

fn certificate_rule(
    proto: &v1::ClientCertificateCondition,
) -> Result<CertificateRule, ValidationError> {
    Ok(CertificateRule {
        subjects: patterns("subjects", &proto.subjects)?,
        dns_names: strings(&proto.dns_names),
        uris: patterns("uris", &proto.uris)?,
    })
}

fn header(proto: &v1::AuthorizationHeader) -> Result<HeaderRule, ValidationError> {
    not_empty("name", &proto.name)?;
    Ok(HeaderRule {
        name: proto.name.to_ascii_lowercase().into(),
        values: patterns("values", &proto.values)?,
        not_values: patterns("not_values", &proto.not_values)?,
    })
}

pub(super) fn networks(field: &str, list: &[String]) -> Result<Vec<IpNet>, ValidationError> {
    let network = |(index, text): (usize, &String)| {
        let error = |_| ValidationError::new(format!("{text:?} is not a valid CIDR"));
        text.parse::<IpNet>()
            .map_err(error)
            .within_item(field, index)
    };
    list.iter().enumerate().map(network).collect()
}

pub(super) fn strings(list: &[String]) -> Vec<Arc<str>> {
    list.iter().map(|text| text.as_str().into()).collect()
}

pub(super) fn patterns(field: &str, list: &[String]) -> Result<Vec<Pattern>, ValidationError> {
    let pattern = |(index, text): (usize, &String)| {
        let inner = text.strip_suffix('*').unwrap_or(text);
        if inner.contains('*') {
            let message = format!("{text:?} may contain * only at the end");
            return Err(ValidationError::new(message)).within_item(field, index);
        }
        Ok(Pattern::new(text))
    };
    list.iter().enumerate().map(pattern).collect()
}

fn upstream(proto: &v1::Upstream) -> Result<ExplicitListener, ValidationError> {
    let Ok(listen) = proto.listen.parse() else {
        let text = format!("{:?} is not a valid ip:port", proto.listen);
        return invalid("listen", text);
    };
    not_empty("namespace", &proto.namespace)?;
    not_empty("service", &proto.service)?;
    let port = port("port", proto.port)?;
    Ok(ExplicitListener {
        listen,
        target: format!("out/{}.{}:{port}", proto.service, proto.namespace).into(),
    })
}
