//! Merges the load reports of all controllers into one response. No I/O.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tonic::Status;
use tracing::warn;
use xds_api::maille::v1::{Load, LoadsRequest, LoadsResponse, Proxy, Reporter};

/// The row limit of a response. The CLI accepts only a few megabytes.
const MAX_ROWS: usize = 20_000;

/// Service, port, pod and client.
type LoadKey = (String, u32, String, String);

#[derive(Debug, Default)]
pub(super) struct MergedLoads {
    loads: BTreeMap<LoadKey, Load>,
    reporters: BTreeMap<String, Reporter>,
    response: LoadsResponse,
}

impl MergedLoads {
    pub(super) fn new(first: LoadsResponse) -> Self {
        let mut merged = Self::default();
        merged.response.window_seconds = first.window_seconds;
        merged.add(first);
        merged
    }

    /// Adds a controller's response. Measured times add up, since a client that moved used one
    /// controller after the other.
    pub(super) fn add(&mut self, other: LoadsResponse) {
        let window = u64::from(self.response.window_seconds) * 1_000;
        for load in other.loads {
            let combine = |a: u64, other: u64| (a + other).min(window);
            accumulate(&mut self.loads, load, combine);
        }
        for reporter in other.reporters {
            self.add_reporter(reporter);
        }
        self.response
            .full_controllers
            .extend(other.full_controllers);
    }

    pub(super) fn add_unreachable(&mut self, controller: String, why: &Status) {
        warn!(controller, %why, "cannot get load reports from another controller");
        self.response.silent_controllers.push(controller);
    }

    /// Also lists the clients that are connected but have not reported.
    pub(super) fn add_connected(&mut self, request: &LoadsRequest, streams: Vec<Proxy>) {
        for stream in streams {
            let (namespace, name) = stream.node.split_once('/').unwrap_or_default();
            let matches = (request.client_namespace.is_empty()
                || request.client_namespace == namespace)
                && (request.client.is_empty() || request.client == name);
            if matches {
                self.add_reporter(Reporter {
                    client: stream.node,
                    kind: stream.kind,
                    ..Reporter::default()
                });
            }
        }
    }

    /// Drops the traffic of clients in other namespaces.
    pub(super) fn retain_clients(&mut self, visible: impl Fn(&str) -> bool) {
        self.loads
            .retain(|_, load| visible(namespace(&load.client)));
    }

    /// Builds the response for the visible namespaces. Traffic from hidden clients to a visible
    /// service is aggregated. Fails if there are too many rows.
    pub(super) fn finish(
        mut self,
        visible: impl Fn(&str) -> bool,
    ) -> Result<LoadsResponse, Status> {
        let mut loads = BTreeMap::new();
        for mut load in std::mem::take(&mut self.loads).into_values() {
            if !visible(namespace(&load.client)) {
                if !visible(namespace(&load.service)) {
                    continue;
                }
                (load.client, load.kind) = Default::default();
            }
            accumulate(&mut loads, load, u64::max);
        }
        if loads.len() > MAX_ROWS {
            return Err(Status::resource_exhausted(format!(
                "the result has {} rows, but the limit is {MAX_ROWS}; filter by namespace, service or client",
                loads.len()
            )));
        }
        self.response.loads = loads.into_values().collect();
        let reporters = self.reporters.into_values();
        self.response.reporters = reporters
            .filter(|entry| visible(namespace(&entry.client)))
            .collect();
        self.response.silent_controllers.sort();
        self.response.full_controllers.sort();
        Ok(self.response)
    }

    fn add_reporter(&mut self, reporter: Reporter) {
        match self.reporters.get_mut(&reporter.client) {
            Some(_) if !reporter.reports => {}
            Some(existing) if existing.reports => {
                existing.age_millis = existing.age_millis.min(reporter.age_millis);
            }
            _ => {
                self.reporters.insert(reporter.client.clone(), reporter);
            }
        }
    }
}

/// Adds a row to the one with the same key, if any. `measured` combines their measured times.
fn accumulate(loads: &mut BTreeMap<LoadKey, Load>, load: Load, measured: impl Fn(u64, u64) -> u64) {
    let (service, pod, client) = (&load.service, &load.pod, &load.client);
    let key = (service.clone(), load.port, pod.clone(), client.clone());
    match loads.entry(key) {
        Entry::Vacant(vacant) => {
            vacant.insert(load);
        }
        Entry::Occupied(mut occupied) => {
            let sum = occupied.get_mut();
            let add = |total: &mut u64, other: u64| *total = total.saturating_add(other);
            add(&mut sum.issued, load.issued);
            add(&mut sum.succeeded, load.succeeded);
            add(&mut sum.failed, load.failed);
            add(&mut sum.dropped, load.dropped);
            add(&mut sum.in_progress, load.in_progress);
            add(&mut sum.timed, load.timed);
            sum.total_seconds += load.total_seconds;
            add(&mut sum.connections_opened, load.connections_opened);
            add(&mut sum.connections_failed, load.connections_failed);
            add(&mut sum.connections_open, load.connections_open);
            sum.measured_millis = measured(sum.measured_millis, load.measured_millis);
        }
    }
}

fn namespace(name: &str) -> &str {
    name.split_once('/').map_or("", |(namespace, _)| namespace)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn load(client: &str, service: &str, issued: u64, measured_millis: u64) -> Load {
        Load {
            client: client.to_owned(),
            kind: "envoy".to_owned(),
            service: service.to_owned(),
            port: 80,
            issued,
            measured_millis,
            ..Load::default()
        }
    }

    fn make_response(loads: &[Load]) -> LoadsResponse {
        let reporters = loads.iter().map(|load| Reporter {
            client: load.client.clone(),
            reports: true,
            age_millis: load.issued,
            ..Reporter::default()
        });
        LoadsResponse {
            window_seconds: 60,
            reporters: reporters.collect(),
            loads: loads.to_vec(),
            ..LoadsResponse::default()
        }
    }

    /// Returns the client, request count and milliseconds of each row.
    fn rows(response: &LoadsResponse) -> Vec<(&str, u64, u64)> {
        let row = |load: &'_ Load| (load.issued, load.measured_millis);
        let iter = response.loads.iter();
        iter.map(|load| (load.client.as_str(), row(load).0, row(load).1))
            .collect()
    }

    #[test]
    fn moved_client_is_summed_across_controllers() {
        let mut merged = MergedLoads::new(make_response(&[load("shop/a", "shop/web", 7, 20_000)]));
        let second = [
            load("shop/a", "shop/web", 4, 50_000),
            load("shop/b", "shop/web", 1, 5_000),
        ];
        merged.add(make_response(&second));
        merged.add_unreachable("c3".to_owned(), &Status::unavailable("gone"));
        let result = merged.finish(|_| true).unwrap();
        assert_eq!(
            rows(&result),
            [("shop/a", 11, 60_000), ("shop/b", 1, 5_000)]
        );
        assert_eq!(result.silent_controllers, ["c3"]);
        let ages: Vec<u64> = result
            .reporters
            .iter()
            .map(|entry| entry.age_millis)
            .collect();
        assert_eq!(ages, [4, 1]);
    }

    #[test]
    fn traffic_from_hidden_clients_to_a_visible_service_is_anonymized() {
        let merged = || {
            MergedLoads::new(make_response(&[
                load("ops/x", "shop/web", 3, 20_000),
                load("pay/y", "shop/web", 4, 50_000),
                load("shop/a", "shop/web", 5, 10_000),
                load("shop/a", "pay/db", 6, 10_000),
                load("ops/x", "pay/db", 7, 10_000),
            ]))
        };
        let result = merged().finish(|namespace| namespace == "shop").unwrap();
        let expected = [
            ("shop/a", 6, 10_000),
            ("", 7, 50_000),
            ("shop/a", 5, 10_000),
        ];
        assert_eq!(rows(&result), expected);
        assert!(result.loads[1].kind.is_empty());
        let names: Vec<&str> = result
            .reporters
            .iter()
            .map(|entry| &*entry.client)
            .collect();
        assert_eq!(names, ["shop/a"]);
        let none = merged().finish(|_| false).unwrap();
        assert!(none.loads.is_empty() && none.reporters.is_empty());
    }

    #[test]
    fn connected_client_without_reports_is_listed() {
        let stream = |node: &str| Proxy {
            node: node.to_owned(),
            kind: "gRPC".to_owned(),
            ..Proxy::default()
        };
        let request = LoadsRequest {
            client_namespace: "shop".to_owned(),
            ..LoadsRequest::default()
        };
        let mut merged = MergedLoads::new(make_response(&[load("shop/a", "shop/web", 7, 20_000)]));
        let streams = ["shop/a", "shop/b", "pay/c"].map(stream);
        merged.add_connected(&request, streams.to_vec());
        let result = merged.finish(|_| true).unwrap();
        let actual: Vec<_> = result
            .reporters
            .iter()
            .map(|entry| (&*entry.client, entry.reports))
            .collect();
        assert_eq!(actual, [("shop/a", true), ("shop/b", false)]);
    }

    #[test]
    fn too_many_rows_are_rejected() {
        let many: Vec<Load> = (0..=MAX_ROWS)
            .map(|number| load(&format!("shop/{number}"), "shop/web", 1, 1))
            .collect();
        let status = MergedLoads::new(make_response(&many))
            .finish(|_| true)
            .unwrap_err();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
    }
}
