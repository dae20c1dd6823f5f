//! Deprecated aliases for released names. An alias of a type or constant whose module still exists
//! is declared in that module. Enums are re-exported, because a variant cannot be imported through
//! a type alias; rustc does not warn about a deprecated re-export.
#![allow(deprecated, reason = "the aliases are deprecated themselves")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::envoy::config::core::v3::Node;
use crate::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DiscoveryRequest};
use crate::maille::v1::Proxy;
use crate::xds::delta::Client;
use crate::xds::node::{NodeError, NodeInfo};
use crate::xds::server::{ResourceState, Response, Server};
use crate::xds::services::Service;
use crate::xds::type_url::TypeUrl;

/// Declares deprecated functions, each of which passes its arguments to the path after `=`.
macro_rules! forward {
    ($(fn $old:ident($($name:ident: $kind:ty),*) $(-> $output:ty)? = $new:path;)*) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub fn $old($($name: $kind),*) $(-> $output)? {
            $new($($name),*)
        }
    )*};
    ($(async fn $old:ident($($name:ident: $kind:ty),*) -> $output:ty = $new:path;)*) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub async fn $old($($name: $kind),*) -> $output {
            $new($($name),*).await
        }
    )*};
}

#[deprecated = "use `server`"]
pub mod conversation {
    use crate::xds::server;
    pub use crate::xds::server::{Progress, Request, Response, Server, View};

    #[deprecated = "use `server::RequestError`"]
    pub use crate::xds::server::RequestError as Refusal;
    #[deprecated = "use `server::XdsVariant`"]
    pub use crate::xds::server::XdsVariant as Form;
    #[deprecated = "use `server::ResourceState`"]
    pub type Stand = server::ResourceState;
    #[deprecated = "use `server::AckResult`"]
    pub use crate::xds::server::AckResult as Verdict;
    #[deprecated = "use `server::ResourceStatus`"]
    pub use crate::xds::server::ResourceStatus as Standing;
}

#[deprecated = "use `runtime::nss`"]
pub mod host_names {
    use crate::util::runtime;

    forward! { fn by_files_and_dns() = runtime::nss::use_files_and_dns; }
}

#[deprecated = "use `expired_renewal`"]
pub mod lapsed {
    use crate::mesh::expired_renewal;

    forward! { fn signed(csr: &[u8]) -> Vec<u8> = expired_renewal::message_to_sign; }
}

#[deprecated = "use `runtime::no_proxy`"]
pub mod no_proxy {
    use crate::util::runtime;

    forward! {
        fn is_excepted(server: &http::Uri, list: &str) -> bool = runtime::no_proxy::bypasses_proxy;
    }
}

#[deprecated = "use `runtime::pem`"]
pub mod pem {
    use crate::util::runtime;

    forward! {
        fn certificate(der: &[u8]) -> String = runtime::pem::certificate;
        fn private_key(der: &[u8]) -> String = runtime::pem::private_key;
    }
}

#[deprecated = "use `runtime::stderr`"]
pub mod stderr {
    use crate::util::runtime;
    // A type alias could not be used as the unit struct's value.
    pub use crate::util::runtime::stderr::Stderr;

    forward! {
        fn start(report_dropped: fn(u64)) -> std::io::Result<()> = runtime::stderr::start;
        fn say_last(text: &str) = runtime::stderr::write_final;
        fn flush() = runtime::stderr::flush;
    }
}

impl Server {
    forward! {
        fn of_the_world() -> Self = Self::state_of_the_world;
        fn names_only(self: Self) -> Self = Self::without_legacy_wildcard;
        fn names(self: &Self, kind: TypeUrl) -> &BTreeSet<Arc<str>> = Self::subscribed_names;
        fn is_unnamed(self: &Self, kind: TypeUrl) -> bool = Self::is_legacy_wildcard;
        fn held(self: &Self) -> usize = Self::resource_count;
        fn beat(self: &mut Self, kind: TypeUrl) -> Option<Response> = Self::heartbeat;
        fn refusal(self: &Self) -> Option<(TypeUrl, &str, &str)> = Self::first_nack;
        fn stands(self: &Self) -> Vec<ResourceState> = Self::resource_states;
        fn differences(self: &Self, sotw: DiscoveryRequest) -> DeltaDiscoveryRequest
            = Self::to_delta;
    }
}

impl Client {
    forward! {
        fn names(self: &Self, kind: TypeUrl) -> &BTreeSet<Arc<str>> = Self::subscribed_names;
        fn held(self: &Self, kind: TypeUrl) -> &BTreeMap<Arc<str>, String>
            = Self::resource_versions;
        fn take_back(
            self: &mut Self, kind: TypeUrl, name: &str, ack: DeltaDiscoveryRequest, reason: String
        ) -> DeltaDiscoveryRequest = Self::reject_accepted;
    }
}

impl NodeInfo {
    forward! {
        fn read(node: &Node) -> Result<Self, NodeError> = Self::from_node;
        fn message(self: &Self) -> Node = Self::to_node;
    }
}

impl Proxy {
    forward! {
        fn has_taken(self: &Self, index: u64) -> bool = Self::has_acked;
        fn refuses(self: &Self, index: u64) -> bool = Self::has_nacked;
    }
}

impl Service {
    forward! { fn is_of_any(path: &str) -> bool = Self::is_xds_path; }
}

mod testing {
    use tokio::sync::watch;
    use tonic::Status;

    use crate::testing::{FakeClient, FakeServer, ScriptedClient, ScriptedResponse};
    use crate::xds::delta::{AckResult, Client, Received};
    use crate::xds::type_url::TypeUrl;

    impl FakeServer {
        forward! {
            fn cut_off(self: &Self, message: Option<&str>) = Self::set_partitioned;
            fn verdicts(self: &Self) -> watch::Receiver<Vec<(TypeUrl, AckResult)>> = Self::acks;
        }
    }

    impl FakeClient {
        forward! {
            async fn take(self: &mut Self) -> Result<Received, Status> = Self::receive_and_ack;
            async fn take_until(self: &mut Self, done: impl FnMut(&Client) -> bool)
                -> Result<Vec<Received>, Status> = Self::ack_until;
        }
    }

    impl ScriptedClient {
        forward! {
            async fn want(self: &mut Self, kind: TypeUrl, names: &[impl AsRef<str>])
                -> Result<(), Status> = Self::set_subscription;
            async fn say(self: &Self, kind: TypeUrl, nonce: &str) -> Result<(), Status>
                = Self::send_with_nonce;
            async fn hear(self: &mut Self) -> Result<ScriptedResponse, Status> = Self::receive;
            async fn take(self: &mut Self) -> Result<ScriptedResponse, Status>
                = Self::receive_and_ack;
            async fn take_of(self: &mut Self, kind: TypeUrl) -> Result<ScriptedResponse, Status>
                = Self::ack_until_type;
        }
    }
}
