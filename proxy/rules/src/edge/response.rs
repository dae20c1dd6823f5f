//! The fixed response of an `HTTPPolicy`. No IO.

use crate::failure::Failure;
use crate::matcher::PathMatch;
use crate::redirect::{ForwardedOrigin, ListenerOrigin, PreservedTarget};
use crate::snapshot::FixedResponse;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use xds_api::auth::{OriginalUrl, expand_url};

impl FixedResponse {
    /// Builds the response to a normalized request that has arrived at `listener`.
    pub fn build(
        &self,
        head: &Parts,
        matched: &PathMatch,
        listener: Option<ListenerOrigin>,
    ) -> Result<Response<&str>, Failure> {
        let mut response = Response::new(self.body.as_str());
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.extend(self.content_type.clone().map(|it| (CONTENT_TYPE, it)));
        if !matches!(
            self.status,
            StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED
        ) {
            headers.insert(CONTENT_LENGTH, self.body.len().into());
        }
        if !self.location.is_empty() {
            let location = self.expand(head, matched, listener);
            headers.insert(LOCATION, location.ok_or(Failure::BadRequest)?);
        }
        Ok(response)
    }

    fn expand(
        &self,
        head: &Parts,
        matched: &PathMatch,
        listener: Option<ListenerOrigin>,
    ) -> Option<HeaderValue> {
        let forwarded = head.extensions.get::<ForwardedOrigin>().map(|it| &it.host);
        let sent = head.extensions.get::<PreservedTarget>();
        let url = OriginalUrl {
            scheme: ListenerOrigin::of(head, listener).map_or("http", |it| it.scheme),
            authority: forwarded.or(head.headers.get(HOST))?.to_str().ok()?,
            target: sent
                .map_or(&head.uri, |it| &it.original)
                .path_and_query()?
                .as_str(),
        };
        let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
        let groups = match matched {
            PathMatch::Regex(pattern) => pattern.exact.captures(path),
            _ => None,
        };
        let other = |name: &str| match name {
            "uri" => Some(path),
            "is_args" => Some(if query.is_empty() { "" } else { "?" }),
            "args" => Some(query),
            _ => {
                let number = name.parse().ok()?;
                let group = groups.as_ref().and_then(|it| it.get(number));
                Some(group.map_or("", |it| it.as_str()))
            }
        };
        let location = expand_url(&self.location, url, other).ok()?;
        // With `https://new.example$1`, the client must not turn the host into another one.
        if let Some(start) = host_before_group(&self.location) {
            let rest = location.strip_prefix(&expand_url(start, url, other).ok()?)?;
            (rest.is_empty() || rest.starts_with(['/', '?', '#'])).then_some(())?;
        }
        location.into_bytes().try_into().ok()
    }
}

/// Returns the start of a URL, if that ends with a whole host and a group of the path follows it.
fn host_before_group(url: &str) -> Option<&str> {
    let is_group = |rest: &str| {
        rest.trim_start_matches(['$', '{'])
            .starts_with(|it: char| it.is_ascii_digit())
    };
    let (position, _) = url
        .match_indices('$')
        .find(|(at, _)| is_group(&url[*at..]))?;
    let (start, rest) = url.split_at(position);
    let (_, host) = start.split_once("://")?;
    // In `https://shop$1.example`, the group is part of a label.
    let continues = !host.contains(['.', '$']) && rest.split(['/', '?', '#']).next()?.contains('.');
    let is_whole = !host.is_empty() && !host.ends_with(['.', '-', ':']) && !continues;
    (is_whole && !host.contains(['/', '?', '#'])).then_some(start)
}
