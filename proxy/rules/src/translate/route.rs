//! Translates the HTTP route table (RDS) for one port of a service.

mod action;
mod fault;
mod filters;
mod matching;

use super::strict::{FieldContext, ValidationError, check_name, decode, invalid, required};
use crate::snapshot::{Route, RouteAction, Routes};
use action::{
    RETRY_EXTENSION, SESSION_EXTENSION, extend_retry, forward, redirect, respond, session,
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue};
pub(super) use matching::matches;
use std::sync::Arc;
use xds_api::envoy::config::route::v3 as envoy;
use xds_api::envoy::config::route::v3::RouteConfiguration;
use xds_api::envoy::config::route::v3::route::Action;

pub(super) fn translate(name: &Arc<str>, body: Bytes) -> Result<Routes, ValidationError> {
    let configuration: RouteConfiguration = decode(body)?;
    check_name("name", &configuration.name, name)?;
    let mut hosts = configuration.virtual_hosts.into_iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return invalid("virtual_hosts", "must have exactly one entry");
    };
    if host.domains != ["*"] {
        return invalid("virtual_hosts[0].domains", "must be [\"*\"]");
    }
    let translate_route = |(index, proto)| route(proto).within_item("routes", index);
    let routes: Result<_, _> = host
        .routes
        .into_iter()
        .enumerate()
        .map(translate_route)
        .collect();
    Ok(Routes {
        routes: routes.within("virtual_hosts[0]")?,
    })
}

pub(super) fn route(mut proto: envoy::Route) -> Result<Route, ValidationError> {
    let faults = proto.typed_per_filter_config.remove(fault::NAME);
    let retry = proto.typed_per_filter_config.remove(RETRY_EXTENSION);
    let persistence = proto.typed_per_filter_config.remove(SESSION_EXTENSION);
    let filters = filters::of_route(&mut proto)?;
    let mut action = match required("action", proto.action)? {
        Action::Route(route) => RouteAction::Forward(forward(route).within("route")?),
        Action::Redirect(to) => RouteAction::Redirect(redirect(to).within("redirect")?),
        Action::DirectResponse(response) => {
            RouteAction::Respond(respond(&response).within("direct_response")?)
        }
        Action::NonForwardingAction(_) => {
            return invalid("action", "is only supported by gRPC servers");
        }
    };
    if let Some(config) = faults {
        let attached = fault::attach(config, &mut action).within(fault::NAME);
        attached.within("typed_per_filter_config")?;
    }
    if let (Some(any), RouteAction::Forward(forward)) = (retry, &mut action) {
        let extended = extend_retry(&mut forward.retry, any).within(RETRY_EXTENSION);
        extended.within("typed_per_filter_config")?;
    }
    if let (Some(any), RouteAction::Forward(forward)) = (persistence, &mut action) {
        let translated = session(any).within(SESSION_EXTENSION);
        forward.session = Some(translated.within("typed_per_filter_config")?);
    }
    Ok(Route {
        name: proto.name.into(),
        matches: matches(required("match", proto.r#match)?).within("match")?,
        action,
        filters,
    })
}

pub(super) fn header_name(text: &str) -> Result<HeaderName, ValidationError> {
    text.parse()
        .map_err(|_| ValidationError::new(format!("{text:?} is not a valid header name")))
}

fn header_value(text: &str) -> Result<HeaderValue, ValidationError> {
    // The conversions from `str` reject text outside ASCII.
    HeaderValue::from_bytes(text.as_bytes())
        .map_err(|_| ValidationError::new(format!("{text:?} is not a valid header value")))
}
