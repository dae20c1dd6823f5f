//! The responses that the gateway sends by itself, and the headers that it adds to any response.

use serde_json::{Value, json};

use super::syntax::with_standard_variables;

/// The `responseHeaderModifier` of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ResponseHeaders {
    set: Vec<(String, String)>,
    added: Vec<(String, String)>,
    removed: Vec<String>,
}

impl ResponseHeaders {
    /// Replaces a header. An empty value removes it, as in nginx.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        let name = name.to_ascii_lowercase();
        self.set.retain(|(other, _)| *other != name);
        self.removed.retain(|other| *other != name);
        if value.is_empty() {
            self.removed.push(name);
        } else {
            self.set.push((name, value.to_owned()));
        }
    }

    /// Adds a header beside the backend's. A filter names each header once, so values are joined.
    pub(super) fn add(&mut self, name: &str, value: &str) {
        let name = name.to_ascii_lowercase();
        match self.added.iter_mut().find(|(other, _)| *other == name) {
            _ if value.is_empty() => {}
            Some((_, list)) => *list = format!("{list}, {value}"),
            None => self.added.push((name, value.to_owned())),
        }
    }

    pub(super) fn changes(&self, name: &str) -> bool {
        let values = self.set.iter().chain(&self.added).map(|(name, _)| name);
        values.chain(&self.removed).any(|it| it == name)
    }

    /// Applies later directives. Only one action is allowed for a name, and replacing wins.
    pub(super) fn extend(&mut self, later: &Self) {
        later
            .set
            .iter()
            .for_each(|(name, value)| self.set(name, value));
        later.removed.iter().for_each(|name| self.set(name, ""));
        for (name, value) in &later.added {
            let is_replaced = self.set.iter().any(|(other, _)| other == name);
            if !is_replaced && !self.removed.contains(name) {
                self.add(name, value);
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let list = |headers: &[(String, String)]| -> Value {
            let headers = headers.iter();
            headers
                .map(|(name, value)| json!({"name": name, "value": value}))
                .collect()
        };
        json!({"set": list(&self.set), "add": list(&self.added), "remove": self.removed})
    }
}

/// A response in place of a backend's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FixedResponse {
    /// The `response` of an `HTTPPolicy`. Null if the redirect alone is exact.
    pub(super) spec: Value,
    /// The `requestRedirect` for the gateways that do not know `spec`.
    pub(super) redirect: Option<Value>,
    /// The headers of a response that no Ingress's settings apply to.
    pub(super) own_headers: Option<ResponseHeaders>,
    /// Whether nginx sends it before it runs the CORS directives of its Ingress.
    pub(super) skips_cors: bool,
}

impl FixedResponse {
    pub(super) fn new(spec: Value) -> Self {
        Self {
            spec,
            redirect: None,
            own_headers: None,
            skips_cors: false,
        }
    }

    /// Creates a redirect to a URL or a path, which may have nginx's variables.
    pub(super) fn to_url(status: u32, url: &str) -> Self {
        let origin = if url.starts_with('/') {
            "$scheme://$host"
        } else {
            ""
        };
        let location = with_standard_variables(&format!("{origin}{url}"));
        Self::new(json!({"status": status, "location": location}))
    }

    /// Creates a redirect that a filter expresses.
    pub(super) fn by_filter(redirect: Value) -> Self {
        Self {
            redirect: Some(redirect),
            ..Self::new(Value::Null)
        }
    }

    /// Exempts it from the CORS and the headers of its Ingress.
    pub(super) fn standalone(self) -> Self {
        Self {
            own_headers: Some(ResponseHeaders::default()),
            ..self
        }
    }

    /// Returns whether its purpose is to keep clients from the backend.
    pub(super) fn denies(&self) -> bool {
        self.spec["status"].as_u64().is_some_and(|it| it >= 400)
    }
}
