//! Translates the checks of external and basic authentication.

use super::inbound::rules;
use super::strict::{FieldContext, ValidationError, invalid, required};
use crate::snapshot::{AuthCheck, AuthMethod, Authorizer, BasicAuth, ExternalAuth, HeaderList};
use http::HeaderValue;
use std::sync::Arc;
use std::time::Duration;
use xds_api::auth::ALL_HEADERS;
use xds_api::maille::v1::{self, auth_check, external_auth};

pub(super) fn checks(list: &[v1::AuthCheck]) -> Result<Vec<Arc<AuthCheck>>, ValidationError> {
    let item = |(index, proto)| check(proto).within_item("auth_checks", index);
    list.iter().enumerate().map(item).collect()
}

fn check(proto: &v1::AuthCheck) -> Result<Arc<AuthCheck>, ValidationError> {
    let method = match required("method", proto.method.as_ref())? {
        auth_check::Method::External(it) => AuthMethod::External(external(it).within("external")?),
        auth_check::Method::Basic(it) => AuthMethod::Basic(basic(it).within("basic")?),
    };
    Ok(Arc::new(AuthCheck {
        policy: proto.policy.as_str().into(),
        requests: rules(&proto.requests).within("requests")?,
        method,
    }))
}

fn external(proto: &v1::ExternalAuth) -> Result<Box<ExternalAuth>, ValidationError> {
    let authorizer = match required("authorizer", proto.authorizer.as_ref())? {
        external_auth::Authorizer::Listener(name) => Authorizer::Listener(name.as_str().into()),
        external_auth::Authorizer::SameHost(_) => Authorizer::SameHost,
        external_auth::Authorizer::Problem(text) => Authorizer::Problem(text.clone()),
    };
    let (Ok(millis @ 1..), Ok(max_body_bytes)) = (
        u32::try_from(proto.timeout_millis),
        u16::try_from(proto.max_body_bytes),
    ) else {
        return invalid("timeout_millis or max_body_bytes", "is out of range");
    };
    Ok(Box::new(ExternalAuth {
        authorizer,
        is_grpc: proto.is_grpc,
        timeout: Duration::from_millis(millis.into()),
        path: proto.path.clone(),
        is_fixed_path: proto.is_fixed_path,
        method: optional(&proto.method),
        host: optional(&proto.host),
        allowed_headers: header_list(&proto.allowed_headers),
        response_headers: header_list(&proto.response_headers),
        sign_in_url: optional(&proto.sign_in_url),
        max_body_bytes: max_body_bytes.into(),
        follows_gateway_api: proto.follows_gateway_api,
    }))
}

fn basic(proto: &v1::BasicAuth) -> Result<BasicAuth, ValidationError> {
    let quoted = proto.realm.replace('\\', "\\\\").replace('"', "\\\"");
    let challenge = format!("Basic realm=\"{quoted}\"");
    let Ok(challenge) = HeaderValue::try_from(challenge.into_bytes()) else {
        return invalid("realm", "is not valid in a header");
    };
    Ok(BasicAuth {
        challenge,
        users_id: optional(&proto.users_id),
    })
}

fn header_list(names: &[String]) -> HeaderList {
    if names.iter().any(|name| name == ALL_HEADERS) {
        HeaderList::All
    } else {
        HeaderList::Only(names.to_vec())
    }
}

fn optional(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
