//! Names every public item of the released versions of `xds-api`, so that removing one is a
//! compile error. This file has those of 0.1.0, and a module has the additions of each later release.
//! `surface::protocols` covers the generated messages and services.
#![allow(unused, deprecated, reason = "the items only have to exist")]

mod v0_2_0;
mod v0_3_0;
mod v0_4_0;

use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::type_url::TypeUrl;

fn root() {
    use xds_api::{
        conversation, delta, envoy, generated, google, host_names, issuance, join_token, lapsed,
        load_metrics, maille, mesh_version, no_proxy, node, pem, resource, services, sotw, spiffe,
        stderr, testing, type_url,
    };
}

fn generated() {
    use xds_api::generated::{DESCRIPTORS, envoy, google, maille};
}

fn host_names() {
    use xds_api::host_names::by_files_and_dns;
}

fn issuance() {
    use xds_api::issuance::{Chain, ChainError, expected_hash};
    let _ = |value: ChainError| {
        matches!(
            value,
            ChainError::Gap {
                before: _,
                found: _
            } | ChainError::Changed {
                number: _,
                spiffe_id: _
            } | ChainError::Forked {
                number: _,
                before: _
            } | ChainError::Head { issued: _, last: _ }
        )
    };
    let _ = Chain::new;
    let _ = Chain::check;
    let _ = Chain::finish;
    let _ = Chain::range;
}

fn join_token() {
    use xds_api::join_token::{JoinToken, JoinTokenError};
    let _ = |JoinToken {
                 id: _,
                 secret: _,
                 spiffe_id: _,
                 controllers: _,
                 roots_sha256: _,
                 ..
             }| ();
    let _ = |value: JoinTokenError| {
        matches!(value, JoinTokenError::Prefix | JoinTokenError::Damaged(_))
    };
}

fn lapsed() {
    use xds_api::lapsed::signed;
}

fn load_metrics() {
    use xds_api::load_metrics::{ANSWER_SECONDS, SENDS_ALL};
}

fn mesh_version() {
    use xds_api::mesh_version::{MeshVersion, MeshVersionError};
    let _ = |MeshVersion {
                 incarnation: _,
                 index: _,
                 ..
             }| ();
}

fn no_proxy() {
    use xds_api::no_proxy::is_excepted;
}

fn pem() {
    use xds_api::pem::{certificate, private_key};
}

fn spiffe() {
    use xds_api::spiffe::{MAX_ID, SpiffeError, SpiffeId, TrustDomain};
    let _ = |value: SpiffeError| {
        matches!(
            value,
            SpiffeError::TooLong(_)
                | SpiffeError::Scheme(_)
                | SpiffeError::TrustDomain(_)
                | SpiffeError::Path(_)
                | SpiffeError::Namespace(_)
                | SpiffeError::ServiceAccount(_)
                | SpiffeError::AdminName(_)
        )
    };
    let _ = TrustDomain::as_str;
    let _ = SpiffeId::workload;
    let _ = SpiffeId::admin;
    let _ = SpiffeId::as_str;
    let _ = SpiffeId::trust_domain;
    let _ = SpiffeId::namespace;
    let _ = SpiffeId::service_account;
    let _ = SpiffeId::admin_name;
}

fn stderr() {
    use xds_api::stderr::{Stderr, flush, say_last, start};
}

fn node() {
    use xds_api::node::{Claim, ENVOY_AGENT, GRPC_AGENTS, LEVEL, NATIVE_AGENT, NodeError};
    let _ = |value: NodeError| {
        matches!(
            value,
            NodeError::Id(_) | NodeError::TooLong(_) | NodeError::View | NodeError::Level
        )
    };
    let _ = |Claim {
                 namespace: _,
                 workload: _,
                 service_account: _,
                 agent: _,
                 agent_version: _,
                 locality: _,
                 view: _,
                 level: _,
                 ..
             }| ();
    let _ = Claim::id;
    let _ = Claim::read;
    let _ = Claim::message;
}

fn type_url() {
    use xds_api::type_url::{Served, TypeUrl};
    let _ = |value: TypeUrl| {
        matches!(
            value,
            TypeUrl::Cluster
                | TypeUrl::Endpoints
                | TypeUrl::Secret
                | TypeUrl::Listener
                | TypeUrl::Extension
                | TypeUrl::Route
        )
    };
    let _ = <Cluster as Served>::TYPE;
    let _ = TypeUrl::ALL;
    let _ = TypeUrl::as_str;
    let _ = TypeUrl::short;
    let _ = TypeUrl::parse;
    let _ = TypeUrl::index;
}

fn resource() {
    use xds_api::resource::{Resource, Version, VersionError};
    let _ = Version::of;
    let _ = || Version::of_all(std::iter::empty());
    let _ = Version::as_bytes;
    let _ = Resource::new::<Cluster>;
    let _ = Resource::from_bytes;
    let _ = Resource::with_endpoints;
    let _ = Resource::name;
    let _ = Resource::version;
    let _ = Resource::body;
    let _ = Resource::segment;
    let _ = Resource::any;
    let _ = Resource::endpoints;
}

fn conversation() {
    use xds_api::conversation::Form::Delta;
    use xds_api::conversation::{
        Form, Progress, Refusal, Request, Response, Server, Stand, Standing, Verdict, View,
    };
    let _ = |value: Form| matches!(value, Form::Delta | Form::StateOfTheWorld);
    let _ = |value: Refusal| {
        matches!(
            value,
            Refusal::NoType
                | Refusal::NoNode
                | Refusal::TooManyNames
                | Refusal::TooManyHeld
                | Refusal::TooManyWaiting
                | Refusal::LongName(_)
        )
    };
    let _ = |Request {
                 kind: _,
                 subscribed: _,
                 unsubscribed: _,
                 verdict: _,
                 ..
             }| ();
    let _ = |value: Verdict| matches!(value, Verdict::Accepted | Verdict::Rejected(_));
    let _ = |Response {
                 kind: _,
                 nonce: _,
                 resources: _,
                 removed: _,
                 missing: _,
                 version: _,
                 again: _,
                 ..
             }| ();
    let _ = Server::new;
    let _ = Server::of_the_world;
    let _ = Server::names_only;
    let _ = Server::node;
    let _ = Server::is_open;
    let _ = Server::names;
    let _ = Server::is_wildcard;
    let _ = Server::is_unnamed;
    let _ = Server::held;
    let _ = Server::size;
    let _ = Server::is_idle;
    let _ = Server::progress;
    let _ = Server::request;
    let _ = Server::changed;
    let _ = Server::changed_all;
    let _ = Server::assume_accepted;
    fn with_view(server: &mut Server, view: &impl View, kind: TypeUrl) {
        let _ = server.next(view);
        let _ = (
            view.get(kind, ""),
            view.covers(kind, "", true),
            view.wildcard(kind),
        );
        let _ = (
            view.ready(kind),
            view.may_remove(kind),
            view.placeholder(kind, ""),
        );
    }
    let _ = Server::beat;
    let _ = Server::refusal;
    let _ = Server::stands;
    let _ = Server::differences;
    let _ = |Stand {
                 kind: _,
                 name: _,
                 version: _,
                 standing: _,
                 ..
             }| ();
    let _ = |value: Standing| {
        matches!(
            value,
            Standing::Requested
                | Standing::Absent
                | Standing::Sent
                | Standing::Accepted
                | Standing::Refused(_)
        )
    };
    let _ = |value: Progress| matches!(value, Progress::Settled | Progress::Sent | Progress::Due);
}

fn delta() {
    use xds_api::delta::{
        Arrived, Client, Received, Refusal, Rejected, Request, Response, Server, Verdict, View,
    };
    let _ = |Arrived {
                 name: _,
                 version: _,
                 body: _,
                 ..
             }| ();
    let _ = Client::new;
    let _ = Client::restore;
    let _ = Client::names;
    let _ = Client::held;
    let _ = Client::connect;
    let _ = Client::disconnect;
    let _ = Client::subscribe;
    let _ = Client::subscribe_all;
    let _ = Client::unsubscribe;
    let _ = Client::receive;
    let _ = Client::accept;
    let _ = Client::reject;
    let _ = Client::take_back;
    let _ = |Received {
                 kind: _,
                 version: _,
                 resources: _,
                 removed: _,
                 ..
             }| ();
    let _ = |Rejected {
                 reason: _,
                 request: _,
                 ..
             }| ();
}

fn services() {
    use xds_api::services::Service;
    let _ = |Service {
                 name: _, kind: _, ..
             }| ();
    let _ = Service::ALL;
    let _ = Service::method;
    let _ = Service::path;
    let _ = Service::find;
    let _ = Service::is_of_any;
}

fn sotw() {
    use xds_api::sotw::{Refusal, Request, Response, Server, Verdict, View};
}

fn testing() {
    use xds_api::testing::{FakeClient, FakeServer, Heard, RawStream, Talk};
    let _ = FakeClient::new;
    let _ = FakeClient::reconnect;
    let _ = FakeClient::state;
    let _ = FakeClient::set_node;
    let _ = FakeClient::resource_bytes;
    let _ = FakeClient::subscribe;
    let _ = FakeClient::subscribe_all;
    let _ = FakeClient::unsubscribe;
    let _ = FakeClient::send;
    let _ = FakeClient::receive;
    let _ = FakeClient::accept;
    let _ = FakeClient::reject;
    let _ = FakeClient::take;
    let _ = async |client: &mut FakeClient| client.take_until(|_| true).await;
    let _ = RawStream::<Cluster, Cluster>::open;
    let _ = RawStream::<Cluster, Cluster>::send;
    let _ = RawStream::<Cluster, Cluster>::receive;
    let _ = FakeServer::start;
    let _ = FakeServer::start_at;
    let _ = FakeServer::address;
    let _ = FakeServer::set::<Cluster>;
    let _ = FakeServer::remove;
    let _ = FakeServer::restore;
    let _ = FakeServer::cut_off;
    let _ = FakeServer::version;
    let _ = FakeServer::requests;
    let _ = FakeServer::verdicts;
    let _ = |Heard {
                 kind: _,
                 version: _,
                 nonce: _,
                 resources: _,
                 removed: _,
                 missing: _,
                 ..
             }| ();
    let _ = Heard::names;
    let _ = |Talk {
                 requests: _,
                 responses: _,
                 ..
             }| ();
    let _ = async |channel, node, service, form, kind| {
        Talk::open(channel, node, service, form, kind, &[""]).await
    };
    let _ = async |talk: &mut Talk, kind| talk.want(kind, &[""]).await;
    let _ = Talk::say;
    let _ = Talk::hear;
    let _ = Talk::ack;
    let _ = Talk::take;
    let _ = Talk::take_of;
}
