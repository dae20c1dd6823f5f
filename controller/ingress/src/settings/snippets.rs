//! The four shapes of snippet that have a translation: response headers, a denied path, a fixed
//! response, and a header that the checks of `auth-url` have anyway. A snippet with any other
//! directive is refused as a whole.

mod parser;

use serde_json::json;

use crate::annotations::Annotations;
use crate::context::Context;
use crate::response::{FixedResponse, ResponseHeaders};
use crate::syntax::{encode_path, with_standard_variables};
use parser::{Directive, parse};

pub(crate) const SERVER_SNIPPET: &str = "server-snippet";
const CONFIGURATION_SNIPPET: &str = "configuration-snippet";
/// The headers of every check, as the guides of Authentik and Authelia set them.
const CHECK_HEADERS: [(&str, &str); 2] = [
    ("x-forwarded-host", "$http_host"),
    ("x-forwarded-method", "$request_method"),
];
/// ingress-nginx's `default_type`.
const DEFAULT_TYPE: &str = "text/html";
/// The status with which nginx closes the connection instead of responding.
const CLOSE_STATUS: u32 = 444;

/// The requests of a `location`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnippetMatch {
    Exact(String),
    /// With whether it precedes regular expressions, as with `^~`.
    Prefix(String, bool),
    /// An expression that is searched in the path.
    Regex(String),
    /// Every request, for a `return` outside the locations.
    All,
}

/// The meaning of the snippets of one Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Snippets {
    pub(crate) headers: ResponseHeaders,
    /// Whether `headers` apply to the other Ingresses of a host in ingress-nginx.
    pub(crate) has_host_headers: bool,
    /// The response for all its paths.
    pub(crate) response: Option<FixedResponse>,
    /// Whether it denies the requests that get no such response and no redirect.
    pub(crate) denies_all: bool,
    /// The locations for its hosts, in their written order.
    pub(crate) locations: Vec<(SnippetMatch, FixedResponse)>,
}

/// The directives of one block.
#[derive(Default)]
struct Block {
    headers: ResponseHeaders,
    /// Whether a header is only for successes and redirects.
    skips_errors: bool,
    content_type: Option<String>,
    returned: Option<FixedResponse>,
    denies_all: bool,
}

impl Snippets {
    /// `has_allow_list` tells whether the Ingress has one, which would precede `deny all`.
    pub(super) fn read(
        reader: &mut Annotations<'_>,
        has_allow_list: bool,
        context: &Context<'_>,
    ) -> Self {
        let mut snippets = Self::default();
        reader.strict("auth-snippet", |text| {
            directives(text)?.iter().try_for_each(check_header)
        });
        let server = reader.strict(SERVER_SNIPPET, |text| {
            let (mut block, mut locations) = (Block::default(), Vec::new());
            for directive in directives(text)? {
                match &directive.block {
                    Some(inner) => locations.push(location(&directive, inner, context)?),
                    None => block.apply(&directive, false)?,
                }
            }
            let all = block
                .response()
                .map(|it| (SnippetMatch::All, it.standalone()));
            locations.splice(..0, all);
            Ok((block, locations))
        });
        let server = server.map(|(block, locations)| {
            snippets.locations = locations;
            snippets.has_host_headers = block.headers != ResponseHeaders::default();
            (SERVER_SNIPPET, block)
        });
        let own = reader.strict(CONFIGURATION_SNIPPET, |text| {
            Block::read(&directives(text)?, !has_allow_list)
        });
        if let Some(block) = &own {
            snippets.response = block.returned.as_ref().and(block.response());
            snippets.denies_all = block.denies_all;
        }
        for (name, block) in server
            .into_iter()
            .chain(own.map(|it| (CONFIGURATION_SNIPPET, it)))
        {
            snippets.headers.extend(&block.headers);
            if block.skips_errors {
                let message = "errors get the headers of `add_header` too, as with `always`";
                reader.findings.note(name, message);
            }
        }
        snippets
    }
}

impl Block {
    fn read(directives: &[Directive], may_deny: bool) -> Result<Self, String> {
        let mut block = Self::default();
        for directive in directives {
            block.apply(directive, may_deny)?;
        }
        Ok(block)
    }

    fn apply(&mut self, directive: &Directive, may_deny: bool) -> Result<(), String> {
        let words = directive.words();
        let has_variable = words.iter().any(|it| it.contains('$'));
        let is_name = |word: &&str| !word.starts_with('-') && !word.contains('*');
        match words[..] {
            _ if directive.block.is_some() => return Err(unsupported(directive)),
            ["return", ref arguments @ ..] => {
                let response = returned(arguments).ok_or_else(|| unsupported(directive))?;
                self.returned.get_or_insert(response);
            }
            _ if has_variable => return Err(unsupported(directive)),
            ["deny", "all"] if may_deny => self.denies_all = true,
            ["more_set_headers", ref lines @ ..] if !lines.iter().any(|it| it.starts_with('-')) => {
                for line in lines {
                    let (name, value) = line.split_once(':').unwrap_or((line, ""));
                    self.headers.set(name.trim(), value.trim());
                }
            }
            ["more_clear_headers", ref names @ ..] if names.iter().all(is_name) => {
                names.iter().for_each(|name| self.headers.set(name, ""));
            }
            ["add_header", name, value] | ["add_header", name, value, "always"] => {
                if name.eq_ignore_ascii_case("content-type") {
                    self.content_type = Some(value.to_owned());
                } else {
                    self.headers.add(name, value);
                    self.skips_errors |= words.len() == 3;
                }
            }
            ["default_type", media_type] => self.content_type = Some(media_type.to_owned()),
            // These change nothing for a client.
            ["access_log" | "log_not_found", "off"] => {}
            _ => return Err(unsupported(directive)),
        }
        Ok(())
    }

    /// Returns the response. nginx runs `return` before it checks access.
    fn response(&self) -> Option<FixedResponse> {
        let denial = self
            .denies_all
            .then(|| FixedResponse::new(json!({"status": 403})));
        let mut response = self.returned.clone().or(denial)?;
        if response.spec["body"].is_string() {
            let media_type = self.content_type.as_deref().unwrap_or(DEFAULT_TYPE);
            response.spec["contentType"] = json!(media_type);
        }
        Some(response)
    }
}

fn directives(text: &str) -> Result<Vec<Directive>, String> {
    parse(text).ok_or_else(|| refusal("its syntax is invalid, or it has nested blocks"))
}

fn unsupported(directive: &Directive) -> String {
    let text: String = directive.words.join(" ").chars().take(60).collect();
    refusal(&format!("`{text}` cannot be translated"))
}

fn refusal(reason: &str) -> String {
    format!(
        "{reason}; a snippet may only set response headers, deny a path or give a fixed response, \
         so write an HTTPRoute with filters and policies"
    )
}

fn check_header(directive: &Directive) -> Result<(), String> {
    let is_sent = |name: &str, value: &str| {
        let header = (name.to_ascii_lowercase(), with_standard_variables(value));
        CHECK_HEADERS.contains(&(header.0.as_str(), header.1.as_str()))
    };
    match directive.words()[..] {
        ["proxy_set_header", name, value] if is_sent(name, value) => Ok(()),
        _ => Err(unsupported(directive)),
    }
}

/// Reads the arguments of `return`.
fn returned(arguments: &[&str]) -> Option<FixedResponse> {
    let is_url = |text: &str| {
        ["http://", "https://", "$scheme"]
            .iter()
            .any(|it| text.starts_with(it))
    };
    let (status, text) = match *arguments {
        [url] if is_url(url) => (302, Some(url)),
        [status] => (status.parse().ok()?, None),
        [status, text] => (status.parse().ok()?, Some(text)),
        _ => return None,
    };
    match (status, text) {
        (CLOSE_STATUS, _) | (300..400, None) => None,
        (300..400, Some(url)) => Some(FixedResponse::to_url(status, url)),
        (_, Some(body)) if body.contains('$') => None,
        (_, Some(body)) => Some(FixedResponse::new(json!({"status": status, "body": body}))),
        (_, None) => Some(FixedResponse::new(json!({"status": status}))),
    }
}

/// Reads a `location` that responds by itself.
fn location(
    directive: &Directive,
    inner: &[Directive],
    context: &Context<'_>,
) -> Result<(SnippetMatch, FixedResponse), String> {
    let is_path = |text: &str| text.starts_with('/');
    let regex = |text: String| {
        context
            .matcher
            .compile(&text)
            .map(|_| SnippetMatch::Regex(text))
    };
    let condition = match directive.words()[..] {
        ["location", "=", path] if is_path(path) => Some(SnippetMatch::Exact(encode_path(path))),
        ["location", "^~", path] if is_path(path) => {
            Some(SnippetMatch::Prefix(encode_path(path), true))
        }
        ["location", "~", text] => regex(text.to_owned()),
        ["location", "~*", text] => regex(format!("(?i){text}")),
        ["location", path] if is_path(path) => Some(SnippetMatch::Prefix(encode_path(path), false)),
        _ => None,
    };
    let mut block = Block::default();
    // No password applies to the location in any case.
    for directive in inner.iter().filter(|it| it.words != ["auth_basic", "off"]) {
        block.apply(directive, true)?;
    }
    let found = condition.zip(block.response());
    let (condition, mut response) = found.ok_or_else(|| unsupported(directive))?;
    response.own_headers = Some(block.headers);
    Ok((condition, response))
}
