//! A text format for xDS exchanges, so that each test reads like its rule.
//!
//! - `mesh CDS a=1 b-` sets and deletes resources.
//! - `> CDS a b !ack` is a request for `a` and `b`; `> CDS` has no names.
//! - `!ack` uses the type's last nonce. Also: `!ack:7`, `!nack:why`, `!version:1`, `!locator:d`.
//! - `< CDS 1: a=1 ?b` is a response, and `?b` a resource error.
//! - `fill EDS` replaces missing endpoints with empty placeholders.

use std::collections::BTreeMap;
use std::fmt::Write;

use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::{DiscoveryRequest, ResourceLocator};
use xds_api::google::rpc::Status;
use xds_api::sotw::{Response, Server};
use xds_api::type_url::TypeUrl;

use crate::mesh::FakeMesh;

pub(crate) fn kind(short: &str) -> TypeUrl {
    let found = TypeUrl::ALL.into_iter().find(|kind| kind.short() == short);
    found.unwrap_or_else(|| panic!("unknown type {short:?}"))
}

/// Builds a request for these names.
pub(crate) fn request(kind: TypeUrl, names: &[&str]) -> DiscoveryRequest {
    DiscoveryRequest {
        node: Some(Node::default()),
        type_url: kind.to_string(),
        resource_names: names.iter().map(ToString::to_string).collect(),
        ..Default::default()
    }
}

struct ScriptRunner {
    mesh: FakeMesh,
    server: Server,
    last_nonces: BTreeMap<TypeUrl, u64>,
}

/// Runs the input lines of a script, and compares the responses with its `<` lines.
pub(crate) fn check(rule: &str, script: &str) {
    run(rule, Server::state_of_the_world(), script);
}

/// Like `check`, with the legacy wildcard disabled.
pub(crate) fn check_names_only(rule: &str, script: &str) {
    run(
        rule,
        Server::state_of_the_world().without_legacy_wildcard(),
        script,
    );
}

fn run(rule: &str, server: Server, script: &str) {
    let lines: Vec<&str> = script
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    let mut runner = ScriptRunner {
        mesh: FakeMesh::default(),
        server,
        last_nonces: BTreeMap::new(),
    };
    let mut transcript = String::new();
    for line in lines.iter().filter(|line| !line.starts_with('<')) {
        writeln!(transcript, "{line}").unwrap();
        match line.split_once(' ').unwrap_or((line, "")) {
            ("mesh", rest) => runner.change(rest),
            (">", rest) => runner.request(rest),
            ("hold", rest) => runner.mesh.not_ready = rest.split(' ').map(kind).collect(),
            ("fill", rest) => runner.mesh.placeholder_types = rest.split(' ').map(kind).collect(),
            ("release", _) => runner.mesh.not_ready.clear(),
            _ => panic!("invalid script line {line:?}"),
        }
        runner.record_responses(&mut transcript);
    }
    let expected = lines.join("\n") + "\n";
    assert!(
        transcript == expected,
        "rule {rule}\nexpected:\n{expected}\nplayed:\n{transcript}"
    );
}

impl ScriptRunner {
    fn change(&mut self, line: &str) {
        let (short, rest) = line.split_once(' ').unwrap();
        let kind = kind(short);
        for word in rest.split(' ') {
            let name = match word.split_once('=') {
                Some((name, text)) => {
                    self.mesh.set(kind, name, text);
                    name
                }
                None => {
                    let name = word.strip_suffix('-').unwrap();
                    self.mesh.remove(kind, name);
                    name
                }
            };
            self.server.changed(kind, &name.into());
        }
    }

    fn request(&mut self, line: &str) {
        let mut words = line.split(' ');
        let kind = kind(words.next().unwrap());
        let mut request = request(kind, &[]);
        let last_nonce = self
            .last_nonces
            .get(&kind)
            .map(u64::to_string)
            .unwrap_or_default();
        for word in words {
            match word.strip_prefix('!') {
                Some(word) => apply_option(&mut request, word, &last_nonce),
                None => request.resource_names.push(word.replace("''", "")),
            }
        }
        let request = self.server.to_delta(request);
        self.server.request(request).unwrap();
    }

    fn record_responses(&mut self, transcript: &mut String) {
        while let Some(Response {
            kind,
            nonce,
            resources,
            missing,
            version,
            ..
        }) = self.server.next(&self.mesh)
        {
            assert!(version.is_some());
            write!(transcript, "< {} {nonce}:", kind.short()).unwrap();
            for resource in resources {
                let text = String::from_utf8(resource.body().to_vec()).unwrap();
                write!(transcript, " {}={text}", resource.name()).unwrap();
            }
            missing
                .iter()
                .for_each(|name| write!(transcript, " ?{name}").unwrap());
            writeln!(transcript).unwrap();
            self.last_nonces.insert(kind, nonce);
        }
    }
}

fn apply_option(request: &mut DiscoveryRequest, word: &str, last_nonce: &str) {
    let (verb, rest) = word.split_once(':').unwrap_or((word, ""));
    match verb {
        "ack" if rest.is_empty() => request.response_nonce = last_nonce.into(),
        "ack" => request.response_nonce = rest.into(),
        "nack" => {
            request.response_nonce = last_nonce.into();
            request.error_detail = Some(Status {
                message: rest.into(),
                ..Default::default()
            });
        }
        "version" => request.version_info = rest.into(),
        "locator" => request.resource_locators.push(ResourceLocator {
            name: rest.into(),
            ..Default::default()
        }),
        _ => panic!("invalid request option {word:?}"),
    }
}
