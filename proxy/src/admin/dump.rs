//! Config dump of routes and backends. The other snapshot types derive `Serialize`.

mod route;

use crate::snapshot::{Backends, HeaderChanges, Routes};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use std::time::Duration;

impl Serialize for Routes {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        route::routes(self).serialize(out)
    }
}

impl Serialize for Backends {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        backends(self).serialize(out)
    }
}

fn seconds(duration: Duration) -> Value {
    format!("{}s", duration.as_secs_f64()).into()
}

fn backends(items: &Backends) -> Value {
    let item = |item: &crate::snapshot::Backend| {
        json!({
            "cluster": *item.cluster,
            "weight": item.weight,
            "requestHeaders": headers(&item.request_headers),
            "responseHeaders": headers(&item.response_headers),
        })
    };
    items.backends.iter().map(item).collect()
}

fn headers(changes: &HeaderChanges) -> Value {
    if changes.is_empty() {
        return Value::Null;
    }
    let set = changes.set.iter().map(|item| {
        json!({
            "name": item.name.as_str(),
            "value": String::from_utf8_lossy(item.value.as_bytes()),
            "append": item.append,
        })
    });
    json!({
        "set": set.collect::<Vec<_>>(),
        "remove": changes.remove.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
    })
}
