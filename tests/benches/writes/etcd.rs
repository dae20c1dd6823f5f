//! A three-member etcd cluster on loopback, and the parts of its API that the benchmark uses. Its
//! clients and peers use mTLS, as Maille's do.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use maille_tests::admin::AdminCredentials;
use maille_tests::ports;
use maille_tests::process::Process;
use maille_tests::wait;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

/// A new cluster elects a leader within two seconds, but a busy machine takes longer.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The used fields of `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// `etcdserverpb.PutResponse`. Its content is ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// `etcdserverpb.StatusRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

/// The used fields of `etcdserverpb.ResponseHeader`.
#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// The used fields of `etcdserverpb.StatusResponse`.
#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// The cluster. Dropping it kills its processes.
pub(crate) struct Etcd {
    program: PathBuf,
    directory: PathBuf,
    credentials: AdminCredentials,
    members: Vec<EtcdMember>,
}

struct EtcdMember {
    name: String,
    client: SocketAddr,
    arguments: Vec<String>,
    process: Option<Process>,
}

impl Etcd {
    /// Starts three members with etcd's default timers, their data under `directory`.
    pub(crate) async fn start(program: &Path, directory: &Path) -> anyhow::Result<Self> {
        let ports: Vec<[SocketAddr; 2]> = (0..3).map(|_| [ports::free(), ports::free()]).collect();
        let members: Vec<String> = ports
            .iter()
            .zip(1..)
            .map(|([_, peer], id)| format!("m{id}=https://{peer}"))
            .collect();
        let members = members.join(",");
        let mut cluster = Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            credentials: write_certificates(directory)?,
            members: Vec::new(),
        };
        let file = |name: &str| directory.join(name).to_string_lossy().into_owned();
        for ([client, peer], id) in ports.iter().zip(1..) {
            let name = format!("m{id}");

            let flags = [
                ("name", name.clone()),
                ("data-dir", file(&name)),
                ("log-level", "error".to_owned()),
                ("listen-client-urls", format!("https://{client}")),
                ("advertise-client-urls", format!("https://{client}")),
                ("listen-peer-urls", format!("https://{peer}")),
                ("initial-advertise-peer-urls", format!("https://{peer}")),
                ("client-cert-auth", "true".to_owned()),
                ("trusted-ca-file", file("ca.crt")),
                ("cert-file", file("client.crt")),
                ("key-file", file("client.key")),
                ("peer-client-cert-auth", "true".to_owned()),
                ("peer-trusted-ca-file", file("ca.crt")),
                ("peer-cert-file", file("client.crt")),
                ("peer-key-file", file("client.key")),
                // Without a port for HTTP, gRPC over TLS would pass through a slower server.
                (
                    "listen-client-http-urls",
                    format!("https://{}", ports::free()),
                ),
                ("initial-cluster", members.clone()),
                ("initial-cluster-state", "new".to_owned()),
            ];
            let arguments = flags
                .map(|(flag, value)| format!("--{flag}={value}"))
                .into();
            cluster.members.push(EtcdMember {
                name,
                client: *client,
                arguments,
                process: None,
            });
        }
        for index in 0..cluster.members.len() {
            cluster.restart(index)?;
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    /// Starts a stopped member.
    pub(crate) fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let member = &mut self.members[index];
        let name = format!("etcd-{}", member.name);
        let process = Process::start(&name, &self.directory, &self.program, &member.arguments)?;
        member.process = Some(process);
        Ok(())
    }

    /// Waits until a member reports itself as the leader, and returns its index.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        wait::until("etcd has a leader", READY_TIMEOUT, async || {
            for (index, member) in self.members.iter().enumerate() {
                if member.process.is_none() {
                    continue;
                }
                let status = status(self.client(index).await?).await?;
                let member_id = status.header.context("no header")?.member;
                if member_id == status.leader {
                    return Ok(index);
                }
            }
            anyhow::bail!("no member is the leader")
        })
        .await
    }

    /// Connects to one member, retrying because it may have just restarted.
    pub(crate) async fn client(&self, index: usize) -> anyhow::Result<EtcdClient> {
        wait::until("etcd listens", READY_TIMEOUT, async || {
            let channel = self.credentials.channel(self.members[index].client).await?;
            anyhow::Ok(EtcdClient(tonic::client::Grpc::new(channel)))
        })
        .await
    }

    /// Returns the indexes of the running members.
    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.members.len())
            .filter(|index| self.members[*index].process.is_some())
            .collect()
    }

    /// Returns the processes of the running members.
    pub(crate) fn processes(&self) -> Vec<&Process> {
        self.members.iter().flat_map(|it| &it.process).collect()
    }

    /// Kills one member.
    pub(crate) async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        match self.members[index].process.take() {
            Some(process) => process.kill().await,
            None => Ok(()),
        }
    }
}

/// A client of etcd's KV API.
#[derive(Clone)]
pub(crate) struct EtcdClient(tonic::client::Grpc<Channel>);

impl EtcdClient {
    /// Makes one durable write.
    pub(crate) async fn put(&mut self, key: String, value: Bytes) -> anyhow::Result<()> {
        self.0.ready().await?;
        let request = tonic::Request::new(PutRequest {
            key: key.into(),
            value,
        });
        let codec = tonic_prost::ProstCodec::<PutRequest, PutResponse>::default();
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        self.0.unary(request, path, codec).await?;
        Ok(())
    }
}

/// Writes a CA, and one certificate for all members and clients.
fn write_certificates(directory: &Path) -> anyhow::Result<AdminCredentials> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "etcd CA");
    let ca =
        CertifiedIssuer::self_signed(ca, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    // The clients connect as to a controller, so they expect its name.
    let names = ["maille-controller".to_owned(), "127.0.0.1".to_owned()];
    let certificate = CertificateParams::new(names)?.signed_by(&key, &ca)?;
    std::fs::write(directory.join("ca.crt"), ca.pem())?;
    std::fs::write(directory.join("client.crt"), certificate.pem())?;
    std::fs::write(directory.join("client.key"), key.serialize_pem())?;
    AdminCredentials::load(directory)
}

async fn status(mut client: EtcdClient) -> anyhow::Result<StatusResponse> {
    client.0.ready().await?;
    let codec = tonic_prost::ProstCodec::<StatusRequest, StatusResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");
    let request = tonic::Request::new(StatusRequest {});
    Ok(client.0.unary(request, path, codec).await?.into_inner())
}
