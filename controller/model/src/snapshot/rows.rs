//! Protobuf messages of the snapshot rows that are not model types. Field numbers never change.

use crate::codec::DecodeError;
use crate::security::trust_domain::AddedDomains;
use crate::services::vip::Vip;
use bytes::Bytes;

use crate::{Instance, K8sSource, Name, ObjectKey, PodCheckpoint, Root, RootRequest};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MeshRow {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(uint64, tag = "2")]
    pub(super) incarnation: u64,
    #[prost(uint32, tag = "3")]
    pub(super) level: u32,
    #[prost(string, tag = "4")]
    pub(super) trust_domain: String,
    #[prost(message, repeated, tag = "5")]
    pub(super) roots: Vec<Root>,
    #[prost(uint64, tag = "6")]
    pub(super) roots_changed_at: u64,
    #[prost(string, repeated, tag = "7")]
    pub(super) k8s_namespaces: Vec<String>,
    #[prost(uint64, tag = "8")]
    pub(super) revoked_at: u64,
    /// From feature level 3.
    #[prost(message, optional, tag = "9")]
    pub(super) added_domains: Option<AddedDomains>,
    /// From feature level 6.
    #[prost(bool, tag = "10")]
    pub(super) defaults_to_application_ports: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ObjectRow {
    #[prost(message, required, tag = "1")]
    pub(super) key: ObjectKey,
    #[prost(string, tag = "2")]
    pub(super) json: String,
    #[prost(uint64, tag = "3")]
    pub(super) changed_at: u64,
    #[prost(string, tag = "4")]
    pub(super) author: String,
    #[prost(uint64, tag = "5")]
    pub(super) created_at: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct VipRow {
    #[prost(message, required, tag = "1")]
    pub(super) service: Name,
    #[prost(fixed32, tag = "2")]
    pub(super) v4: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) v6: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct InstanceRow {
    #[prost(message, required, tag = "1")]
    pub(super) instance: Instance,
    #[prost(uint64, tag = "2")]
    pub(super) changed_at: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StateRow {
    #[prost(uint64, tag = "1")]
    pub(super) log_index: u64,
    #[prost(uint64, tag = "2")]
    pub(super) time_millis: u64,
    #[prost(string, tag = "3")]
    pub(super) cluster_id: String,
    #[prost(uint64, tag = "4")]
    pub(super) trust_revision: u64,
    #[prost(uint64, tag = "5")]
    pub(super) issued: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub(super) chain_head: Bytes,
    #[prost(uint64, tag = "7")]
    pub(super) next_vip_v4: u64,
    #[prost(uint64, tag = "8")]
    pub(super) next_vip_v6: u64,
    #[prost(uint64, tag = "9")]
    pub(super) observed_term: u64,
    /// From feature level 3.
    #[prost(message, optional, tag = "10")]
    pub(super) root_request: Option<RootRequest>,
    /// From feature level 4.
    #[prost(uint64, tag = "11")]
    pub(super) last_backup: u64,
    /// From feature level 5, as are the next two.
    #[prost(string, tag = "12")]
    pub(super) founding_id: String,
    #[prost(message, repeated, tag = "13")]
    pub(super) retired_roots: Vec<Root>,
    #[prost(uint64, tag = "14")]
    pub(super) restored_after: u64,
    /// From feature level 6, as are the next two.
    #[prost(message, optional, tag = "15")]
    pub(super) pod_checkpoint: Option<PodCheckpoint>,
    #[prost(uint64, tag = "16")]
    pub(super) secrets_rotated_at: u64,
    #[prost(uint64, tag = "17")]
    pub(super) root_rotated_at: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ObservedRow {
    #[prost(message, required, tag = "1")]
    pub(super) key: ObjectKey,
    #[prost(message, required, tag = "2")]
    pub(super) source: K8sSource,
}

impl VipRow {
    pub(super) fn new(service: &Name, vip: &Vip) -> Self {
        Self {
            service: service.clone(),
            v4: vip.v4.to_bits(),
            v6: Bytes::copy_from_slice(&vip.v6.octets()),
        }
    }

    pub(super) fn vip(&self) -> Result<Vip, DecodeError> {
        let v6 = <[u8; 16]>::try_from(&self.v6[..]);
        let v6 = v6.map_err(|error| DecodeError::malformed("a virtual address", error))?;
        Ok(Vip {
            v4: self.v4.into(),
            v6: v6.into(),
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FormerVipRow {
    #[prost(message, required, tag = "1")]
    pub(super) import: VipRow,
    #[prost(uint64, tag = "2")]
    pub(super) released: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct QuarantinedVipRow {
    #[prost(string, tag = "1")]
    pub(super) address: String,
    #[prost(uint64, tag = "2")]
    pub(super) released: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ClientRow {
    #[prost(string, tag = "1")]
    pub(super) client: String,
    #[prost(uint64, tag = "2")]
    pub(super) sequence: u64,
    #[prost(uint64, tag = "3")]
    pub(super) log_index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) applied: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct EndRow {
    #[prost(uint64, tag = "1")]
    pub(super) rows: u64,
}
