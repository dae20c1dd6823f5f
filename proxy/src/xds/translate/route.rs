//! Translates the HTTP route table (RDS) for one port of a service.

mod action;
mod cors;
mod matching;

use super::strict::{FieldContext, ValidationError, check_name, decode, invalid, required};
use crate::snapshot::{HeaderChange, HeaderChanges, Route, RouteAction, Routes};
use action::{forward, redirect, respond};
use bytes::Bytes;
use cors::cors;
use http::{HeaderName, HeaderValue};
use matching::matches;
use std::sync::Arc;
use xds_api::envoy::config::core::v3::HeaderValueOption;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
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
        name: Arc::clone(name),
        routes: routes.within("virtual_hosts[0]")?,
    })
}

fn route(proto: envoy::Route) -> Result<Route, ValidationError> {
    let action = match required("action", proto.action)? {
        Action::Route(route) => RouteAction::Forward(forward(route).within("route")?),
        Action::Redirect(to) => RouteAction::Redirect(redirect(to).within("redirect")?),
        Action::DirectResponse(response) => {
            RouteAction::Respond(respond(&response).within("direct_response")?)
        }
        Action::NonForwardingAction(_) => {
            return invalid("action", "is only supported by gRPC servers");
        }
    };
    Ok(Route {
        name: proto.name.into(),
        matches: matches(required("match", proto.r#match)?).within("match")?,
        action,
        request_headers: header_changes(
            "request_headers",
            &proto.request_headers_to_add,
            &proto.request_headers_to_remove,
        )?,
        response_headers: header_changes(
            "response_headers",
            &proto.response_headers_to_add,
            &proto.response_headers_to_remove,
        )?,
        cors: cors(proto.typed_per_filter_config).within("typed_per_filter_config")?,
    })
}

/// Translates header modifications. `field` is the common prefix of the two lists' field names.
fn header_changes(
    field: &str,
    add: &[HeaderValueOption],
    remove: &[String],
) -> Result<HeaderChanges, ValidationError> {
    let (added, removed) = (format!("{field}_to_add"), format!("{field}_to_remove"));
    let change = |(index, entry)| header_change(entry).within_item(&added, index);
    let removal =
        |(index, entry): (usize, &String)| header_name(entry).within_item(&removed, index);
    let set: Result<_, _> = add.iter().enumerate().map(change).collect();
    let remove: Result<_, _> = remove.iter().enumerate().map(removal).collect();
    Ok(HeaderChanges {
        set: set?,
        remove: remove?,
    })
}

fn header_change(proto: &HeaderValueOption) -> Result<HeaderChange, ValidationError> {
    let header = required("header", proto.header.as_ref())?;
    let append = match HeaderAppendAction::try_from(proto.append_action) {
        Ok(HeaderAppendAction::AppendIfExistsOrAdd) => true,
        Ok(HeaderAppendAction::OverwriteIfExistsOrAdd) => false,
        _ => {
            let text = format!("unknown value {}", proto.append_action);
            return invalid("append_action", text);
        }
    };
    Ok(HeaderChange {
        name: header_name(&header.key).within("header.key")?,
        value: header_value(&header.value).within("header.value")?,
        append,
    })
}

fn header_name(text: &str) -> Result<HeaderName, ValidationError> {
    text.parse()
        .map_err(|_| ValidationError::new(format!("{text:?} is not a valid header name")))
}

fn header_value(text: &str) -> Result<HeaderValue, ValidationError> {
    text.parse()
        .map_err(|_| ValidationError::new(format!("{text:?} is not a valid header value")))
}
