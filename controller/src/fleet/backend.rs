//! The interface through which the admin API reaches the xDS clients.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Status, async_trait};
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::maille::v1::{
    AwaitLiveResponse, LoadsRequest, LoadsResponse, MemoryStatus, Preview, ProxiesResponse, Proxy,
};

use controller_model::{Command, Name, State};
use controller_xds::NodeFilter;

/// A predicate for the namespaces that the caller may view.
pub(crate) type NamespaceFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// xDS clients of all controllers.
#[async_trait]
pub(crate) trait ClientsBackend: Debug + Send + Sync + 'static {
    /// Lists all known clients.
    async fn proxies(&self) -> Result<ProxiesResponse, Status>;
    /// Lists at least those that have not ACKed a mesh index.
    async fn lagging_proxies(&self, _index: u64) -> Result<ProxiesResponse, Status> {
        self.proxies().await
    }
    /// Lists at least the connected and the expected clients of some workloads.
    async fn proxies_of(&self, _workloads: BTreeSet<Name>) -> Vec<Proxy> {
        self.proxies().await.unwrap_or_default().proxies
    }
    /// Lists at least the connected clients that cannot enforce every policy.
    async fn limited_proxies(&self) -> ProxiesResponse;
    /// Like [`Self::limited_proxies`], but may omit those of other workloads.
    async fn limited_proxies_of(&self, _workloads: BTreeSet<Name>) -> ProxiesResponse {
        self.limited_proxies().await
    }
    /// Returns whether all controllers limit their streams, so that running proxies may lack one.
    async fn may_reject_proxies(&self) -> bool;
    /// Waits until every live client has ACKed a mesh index, one has NACKed it, or the timeout
    /// expires. Lagging clients that the caller may not view are only counted.
    async fn await_live(
        &self,
        index: u64,
        timeout: Duration,
        visible: NodeFilter,
    ) -> Result<AwaitLiveResponse, Status>;
    /// Reports the clients that do not trust the newest root yet, in the format of `await_live`.
    async fn trust_progress(&self, visible: NodeFilter) -> AwaitLiveResponse;
    /// Reports which resources a command would send to which clients, at this mesh index or later.
    async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status>;
    /// Returns the CSDS status of this controller's clients, with resource bodies if `contents` is
    /// set, and the number of streams that timed out.
    async fn client_status(
        &self,
        filter: NodeFilter,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status>;
    /// Returns the load reports of all controllers that the caller may view.
    async fn loads(
        &self,
        request: LoadsRequest,
        visible: NamespaceFilter,
    ) -> Result<LoadsResponse, Status>;
    /// Returns the number of open streams at this controller.
    fn streams(&self) -> u32;
    /// Returns this controller's memory, and its effect on the clients, if it can be measured.
    fn memory(&self) -> Option<MemoryStatus>;
    /// Returns the hex SHA-256 over the names and versions of the native resources, by type.
    async fn resource_hashes(&self, state: &Arc<State>) -> BTreeMap<String, String>;
}
