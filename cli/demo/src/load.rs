//! The description of a load, and its command line for `maille dev-app client`.

use crate::args::{Family, Protocol};

/// The load that a client generates.
#[derive(Clone, Debug)]
pub(crate) struct LoadSpec {
    pub(crate) protocol: Protocol,
    pub(crate) family: Option<Family>,
    pub(crate) path: String,
    pub(crate) headers: Vec<String>,
    pub(crate) body: String,
    pub(crate) rate: u32,
    pub(crate) count: Option<u64>,
    pub(crate) connections: u32,
    pub(crate) reconnect: bool,
}

impl LoadSpec {
    /// Describes `count` calls without a rate limit.
    pub(crate) fn batch(protocol: Protocol, count: u64) -> LoadSpec {
        LoadSpec {
            count: Some(count),
            ..LoadSpec::steady(protocol, 0)
        }
    }

    /// Describes `count` HTTP/1 requests without a rate limit.
    pub(crate) fn http(count: u64) -> LoadSpec {
        LoadSpec::batch(Protocol::Http1, count)
    }

    /// Describes calls at a fixed rate until stopped.
    pub(crate) fn steady(protocol: Protocol, rate: u32) -> LoadSpec {
        LoadSpec {
            protocol,
            family: None,
            path: "/".into(),
            headers: Vec::new(),
            body: "hello".into(),
            rate,
            count: None,
            connections: 4,
            reconnect: false,
        }
    }

    /// Sets the number of concurrent connections.
    pub(crate) fn connections(self, connections: u32) -> LoadSpec {
        LoadSpec {
            connections,
            ..self
        }
    }

    /// Opens a new connection for every call.
    pub(crate) fn reconnecting(self) -> LoadSpec {
        LoadSpec {
            reconnect: true,
            ..self
        }
    }

    /// Returns the arguments of `maille dev-app` that send this load to `target`.
    pub(crate) fn arguments(&self, target: &str) -> Vec<String> {
        use clap::ValueEnum;
        let value_name = |value: Option<clap::builder::PossibleValue>| {
            value
                .map(|value| value.get_name().to_string())
                .unwrap_or_default()
        };
        let mut arguments = vec!["client".to_string(), "--progress".into()];
        let mut flag = |name: &str, value: String| arguments.extend([format!("--{name}"), value]);
        flag("protocol", value_name(self.protocol.to_possible_value()));
        flag("target", target.to_owned());
        flag("path", self.path.clone());
        flag("body", self.body.clone());
        flag("rate", self.rate.to_string());
        flag("connections", self.connections.to_string());
        if let Some(family) = self.family {
            flag("family", value_name(family.to_possible_value()));
        }
        if let Some(count) = self.count {
            flag("count", count.to_string());
        }
        self.headers
            .iter()
            .for_each(|header| flag("header", header.clone()));
        if self.reconnect {
            arguments.push("--reconnect".into());
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;
    use crate::args::App as Application;
    use crate::args::DevApp;

    #[derive(Parser)]
    enum Command {
        DevApp(DevApp),
    }

    #[test]
    fn load_arguments_round_trip_through_the_client_parser() {
        let load = LoadSpec {
            family: Some(Family::V6),
            headers: vec!["a: b".into()],
            reconnect: true,
            ..LoadSpec::batch(Protocol::GrpcStream, 7)
        };
        let line = ["maille", "dev-app"]
            .map(String::from)
            .into_iter()
            .chain(load.arguments("x:1"));
        let Command::DevApp(app) = Command::try_parse_from(line).unwrap();
        let Application::Client(client) = app.app else {
            panic!("not a client")
        };
        assert_eq!(
            (client.protocol, client.family),
            (Protocol::GrpcStream, Some(Family::V6))
        );
        assert_eq!(
            (client.count, client.rate, client.reconnect),
            (Some(7), 0.0, true)
        );
        assert_eq!(
            (client.target, client.header),
            ("x:1".to_string(), vec!["a: b".to_string()])
        );
    }
}
