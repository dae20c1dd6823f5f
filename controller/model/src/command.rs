//! Raft commands and their encoding in the log.
//!
//! `Proposal` = `[u16 format][u32 length][header][u16 command][u16 version][payload]`, big-endian.
//! The header and payload are protobuf. An unknown command, version or field is fatal.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use super::peering::{RedeemInvitation, UpdateLink};
use super::{
    Health, HostKey, Instance, IssuanceRecord, Issuer, Kind, LEVELS, Member, MeshMode, Name,
    ObjectKey, Observe, Protocol, Revocation, Root, RootPhase, SealedSecret, Silence, TokenPurpose,
    TokenRecord,
    codec::{DecodeError, check_enum, decode_strict, expect_version, take, take_u16, take_u32},
    kinds::AccessLog,
    policies::{
        handover::{Handover, Stage},
        key_sets::UpdateKeySet,
    },
    security::{
        acme::UpdateAcme, reseal::Reseal, root_request::SetRootRequest,
        trust_domain::SetTrustDomain,
    },
};

/// A command with its author and deduplication data.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// Recorded with the write: a SPIFFE id, or `controller <name>`.
    pub author: String,
    /// Client id. With `sequence`, it makes retries idempotent. Empty disables deduplication.
    pub client: String,
    /// Increases with each new write of the client.
    pub sequence: u64,
    /// Unix milliseconds, set by the leader. `apply` uses the highest value that it has seen.
    pub time_millis: u64,
    pub command: Command,
}

/// A command of the replicated state machine. The command numbers are part of the log format.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Initializes the cluster. The first command in the log.
    Initialize(Initialize),
    /// Puts and deletes objects atomically.
    WriteObjects(WriteObjects),
    /// Registers a proxy's instance.
    Register(Instance),
    /// Updates the health of instances' ports.
    ReportHealth(ReportHealth),
    /// Removes instances.
    RemoveInstances(RemoveInstances),
    /// Adds a join token.
    CreateToken(TokenRecord),
    /// Consumes a token that yields no certificate.
    UseToken(UseToken),
    /// Revokes a token.
    RevokeToken(RevokeToken),
    /// Records certificates and consumes their tokens.
    Issue(Issue),
    /// Replaces the roots and the sealed secrets.
    SetTrust(SetTrust),
    /// Records a controller's issuing certificate.
    PutIssuer(Issuer),
    /// Adds or updates a member.
    PutMember(Member),
    /// Removes a member.
    RemoveMember(RemoveMember),
    /// Raises the feature level.
    SetLevel(SetLevel),
    /// Advances the clock, so that expired items are removed.
    Tick,
    /// Starts a rollout: puts and deletes objects for a share of the clients.
    StageObjects(StageObjects),
    /// Widens, finishes or aborts a rollout.
    MoveRollout(MoveRollout),
    /// Applies a batch of changes from Kubernetes.
    Observe(Observe),
    /// Revokes a certificate or an identity.
    Revoke(Revocation),
    /// Removes a revocation.
    Unrevoke(Unrevoke),
    /// Records the fetched keys of a JWT issuer.
    UpdateKeySet(UpdateKeySet),
    /// Records ACME accounts, orders and certificates.
    UpdateAcme(UpdateAcme),
    /// Records the news from the link to a peered mesh.
    UpdateLink(UpdateLink),
    /// Consumes an invitation and creates its Peering.
    RedeemInvitation(RedeemInvitation),
    /// Adds a name to the trust domain, or makes one current.
    SetTrustDomain(SetTrustDomain),
    /// Changes the request that waits for an external CA.
    SetRootRequest(SetRootRequest),
    /// Stores or removes a policy handover.
    UpdateHandover(Handover),
    /// Records that a complete snapshot was just stored as a backup.
    RecordBackup,
    /// Replaces sealed values after a change of the data key.
    Reseal(Reseal),
    /// Records that the leases of some hosts have expired, without removing them.
    MarkSilent(MarkSilent),
    /// Removes the records of hosts whose certificates can no longer be renewed.
    ForgetHosts(ForgetHosts),
    /// Begins or ends a host's maintenance.
    SetMaintenance(SetMaintenance),
}

/// Initializes the cluster.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Initialize {
    /// Generated at bootstrap.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The original trust domain.
    #[prost(string, tag = "2")]
    pub trust_domain: String,
    /// Generated at bootstrap and increased by every restore. Native clients reset when it changes.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    /// See [`super::State::founding_id`].
    #[prost(string, tag = "4")]
    pub founding_id: String,
    /// Whether `mtls.port` defaults to `Application`. From feature level 6.
    #[prost(bool, tag = "5")]
    pub defaults_to_application_ports: bool,
}

/// Puts and deletes objects atomically.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WriteObjects {
    /// Applied first.
    #[prost(message, repeated, tag = "1")]
    pub puts: Vec<PutObject>,
    /// Applied after the puts.
    #[prost(message, repeated, tag = "2")]
    pub deletes: Vec<DeleteObject>,
}

/// Puts an object.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PutObject {
    #[prost(message, required, tag = "1")]
    pub key: ObjectKey,
    /// The object's canonical JSON.
    #[prost(string, tag = "2")]
    pub json: String,
    /// Precondition on the object's `changed_at`. 0 requires that the object does not exist.
    #[prost(uint64, optional, tag = "3")]
    pub expected: Option<u64>,
}

/// Deletes an object.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DeleteObject {
    #[prost(message, required, tag = "1")]
    pub key: ObjectKey,
    /// Precondition on the object's `changed_at`.
    #[prost(uint64, optional, tag = "2")]
    pub expected: Option<u64>,
}

/// Puts and deletes objects atomically, for a share of the clients.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StageObjects {
    #[prost(message, required, tag = "1")]
    pub write: WriteObjects,
    /// Salt for hashing clients into buckets. See [`super::rollout::bucket`].
    #[prost(uint64, tag = "2")]
    pub salt: u64,
    /// The last bucket that gets the change.
    #[prost(uint32, tag = "3")]
    pub max_bucket: u32,
    /// Percentage of the affected clients, for display.
    #[prost(uint32, tag = "4")]
    pub percent: u32,
}

/// Widens, finishes or aborts a rollout.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MoveRollout {
    /// The rollout's id: the mesh index at which it started.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(enumeration = "RolloutStep", tag = "2")]
    pub step: i32,
    /// For `Widen`: the last bucket that gets the change.
    #[prost(uint32, tag = "3")]
    pub max_bucket: u32,
    /// For `Widen`: percentage of the affected clients.
    #[prost(uint32, tag = "4")]
    pub percent: u32,
}

/// The next step of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum RolloutStep {
    /// Extends the change to more clients.
    Widen = 0,
    /// Writes the staged objects for all clients.
    Finish = 1,
    /// Discards the change.
    Abort = 2,
}

/// Updates the health of instances' ports. Unknown instances and ports are skipped and counted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ReportHealth {
    /// Applied in order.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<HealthChange>,
}

/// The health of one port.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HealthChange {
    /// The instance.
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// The change applies only to this generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// The new health.
    #[prost(enumeration = "Health", tag = "4")]
    pub health: i32,
}

/// Removes instances. Unknown instances are skipped and counted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RemoveInstances {
    /// Applied in order.
    #[prost(message, repeated, tag = "1")]
    pub removals: Vec<InstanceRemoval>,
}

/// The removal of one instance.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct InstanceRemoval {
    /// The instance.
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// The removal applies only to this generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

/// Marks hosts as silent. Unknown ones are skipped and counted.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MarkSilent {
    #[prost(message, repeated, tag = "1")]
    pub hosts: Vec<SilentHost>,
}

/// The silence of one host.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SilentHost {
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// The mark applies only to this generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    #[prost(message, required, tag = "3")]
    pub silence: Silence,
}

/// Removes the records of hosts.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ForgetHosts {
    #[prost(message, repeated, tag = "1")]
    pub hosts: Vec<HostKey>,
    /// Precondition: a host's last certificate has expired before this time, in Unix seconds.
    #[prost(int64, tag = "2")]
    pub certified_before: i64,
}

/// Begins or ends a host's maintenance.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SetMaintenance {
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// `None` ends it.
    #[prost(string, optional, tag = "2")]
    pub reason: Option<String>,
}

/// Consumes a token.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UseToken {
    #[prost(string, tag = "1")]
    pub id: String,
    /// The joining controller's name.
    #[prost(string, tag = "2")]
    pub used_by: String,
}

/// Revokes a token.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RevokeToken {
    #[prost(string, tag = "1")]
    pub id: String,
}

/// Records certificates atomically.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Issue {
    /// Recorded in order.
    #[prost(message, repeated, tag = "1")]
    pub certificates: Vec<IssueCertificate>,
}

/// One certificate to record.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct IssueCertificate {
    /// An encoded `maille.v1.IssuanceRecord`. `apply` sets `number`, `previous` and `hash`.
    #[prost(bytes = "bytes", tag = "1")]
    pub record: Bytes,
    /// Id of the join token to consume. Empty for a renewal.
    #[prost(string, tag = "2")]
    pub token: String,
    /// SHA-256 of the certificate being replaced. Empty unless this is a renewal.
    #[prost(bytes = "bytes", tag = "3")]
    pub renewed_sha256: Bytes,
}

/// Removes a revocation.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Unrevoke {
    /// The revocation's `subject`.
    #[prost(string, tag = "1")]
    pub subject: String,
}

/// Replaces the roots and the sealed secrets.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SetTrust {
    /// Precondition on the trust revision. 0 requires that there is no root yet.
    #[prost(uint64, tag = "1")]
    pub expected_revision: u64,
    /// Oldest first. Exactly one is active.
    #[prost(message, repeated, tag = "2")]
    pub roots: Vec<Root>,
    /// The complete set of sealed secrets.
    #[prost(message, repeated, tag = "3")]
    pub sealed: Vec<SealedSecret>,
}

/// Removes a member.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RemoveMember {
    /// The member's node id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// Raises the feature level.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SetLevel {
    #[prost(uint32, tag = "1")]
    pub level: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CommandHeader {
    #[prost(string, tag = "1")]
    author: String,
    #[prost(string, tag = "2")]
    client: String,
    #[prost(uint64, tag = "3")]
    sequence: u64,
    #[prost(uint64, tag = "4")]
    time_millis: u64,
}

/// Version of the proposal format.
const PROPOSAL_FORMAT: u16 = 1;
/// Version of every command's payload.
const COMMAND_VERSION: u16 = 1;

impl Proposal {
    /// Encodes the proposal for the log.
    pub fn encode(&self) -> Bytes {
        let header = CommandHeader {
            author: self.author.clone(),
            client: self.client.clone(),
            sequence: self.sequence,
            time_millis: self.time_millis,
        };
        let mut bytes = BytesMut::new();
        bytes.put_u16(PROPOSAL_FORMAT);
        bytes.put_u32(
            u32::try_from(header.encoded_len())
                .expect("a header's strings are bounded far below 4 GiB"),
        );
        bytes.put_slice(&header.encode_to_vec());
        bytes.put_slice(&self.command.encode());
        bytes.freeze()
    }

    /// Decodes a proposal. Fails on an unknown format, command or version.
    pub fn decode(mut bytes: Bytes) -> Result<Self, DecodeError> {
        expect_version(
            take_u16(&mut bytes, "a proposal")?,
            PROPOSAL_FORMAT,
            "proposal format",
        )?;
        let length = take_u32(&mut bytes, "a proposal")? as usize;
        let header: CommandHeader = decode_strict(
            take(&mut bytes, length, "a proposal's header")?,
            "a proposal's header",
        )?;
        Ok(Self {
            author: header.author,
            client: header.client,
            sequence: header.sequence,
            time_millis: header.time_millis,
            command: Command::decode(bytes)?,
        })
    }
}

impl Command {
    /// `[u16 command][u16 version][payload]`.
    pub fn encode(&self) -> Bytes {
        let (number, payload) = match self {
            Self::Initialize(payload) => (1, payload.encode_to_vec()),
            Self::WriteObjects(payload) => (2, payload.encode_to_vec()),
            Self::Register(payload) => (3, payload.encode_to_vec()),
            Self::ReportHealth(payload) => (4, payload.encode_to_vec()),
            Self::RemoveInstances(payload) => (5, payload.encode_to_vec()),
            Self::CreateToken(payload) => (6, payload.encode_to_vec()),
            Self::UseToken(payload) => (7, payload.encode_to_vec()),
            Self::RevokeToken(payload) => (8, payload.encode_to_vec()),
            Self::Issue(payload) => (9, payload.encode_to_vec()),
            Self::SetTrust(payload) => (10, payload.encode_to_vec()),
            Self::PutIssuer(payload) => (11, payload.encode_to_vec()),
            Self::PutMember(payload) => (12, payload.encode_to_vec()),
            Self::RemoveMember(payload) => (13, payload.encode_to_vec()),
            Self::SetLevel(payload) => (14, payload.encode_to_vec()),
            Self::Tick => (15, Vec::new()),
            Self::StageObjects(payload) => (16, payload.encode_to_vec()),
            Self::MoveRollout(payload) => (17, payload.encode_to_vec()),
            Self::Observe(payload) => (18, payload.encode_to_vec()),
            Self::Revoke(payload) => (19, payload.encode_to_vec()),
            Self::Unrevoke(payload) => (20, payload.encode_to_vec()),
            Self::UpdateKeySet(payload) => (21, payload.encode_to_vec()),
            Self::UpdateAcme(payload) => (22, payload.encode_to_vec()),
            Self::UpdateLink(payload) => (23, payload.encode_to_vec()),
            Self::RedeemInvitation(payload) => (24, payload.encode_to_vec()),
            Self::SetTrustDomain(payload) => (25, payload.encode_to_vec()),
            Self::SetRootRequest(payload) => (26, payload.encode_to_vec()),
            Self::UpdateHandover(payload) => (27, payload.encode_to_vec()),
            Self::RecordBackup => (28, Vec::new()),
            Self::Reseal(payload) => (29, payload.encode_to_vec()),
            Self::MarkSilent(payload) => (30, payload.encode_to_vec()),
            Self::ForgetHosts(payload) => (31, payload.encode_to_vec()),
            Self::SetMaintenance(payload) => (32, payload.encode_to_vec()),
        };
        let mut bytes = BytesMut::with_capacity(payload.len() + 4);
        bytes.put_u16(number);
        bytes.put_u16(COMMAND_VERSION);
        bytes.put_slice(&payload);
        bytes.freeze()
    }

    /// Decodes a command. Fails on an unknown command or version, or a malformed payload.
    pub fn decode(mut bytes: Bytes) -> Result<Self, DecodeError> {
        let number = take_u16(&mut bytes, "a command")?;
        if !(1..=32).contains(&number) {
            return Err(DecodeError::Unknown {
                what: "command",
                number: number.into(),
            });
        }
        expect_version(
            take_u16(&mut bytes, "a command")?,
            COMMAND_VERSION,
            "command version",
        )?;
        let command = match number {
            1 => Self::Initialize(decode_strict(bytes, "Initialize")?),
            2 => Self::WriteObjects(decode_strict(bytes, "WriteObjects")?),
            3 => Self::Register(decode_strict(bytes, "Register")?),
            4 => Self::ReportHealth(decode_strict(bytes, "ReportHealth")?),
            5 => Self::RemoveInstances(decode_strict(bytes, "RemoveInstances")?),
            6 => Self::CreateToken(decode_strict(bytes, "CreateToken")?),
            7 => Self::UseToken(decode_strict(bytes, "UseToken")?),
            8 => Self::RevokeToken(decode_strict(bytes, "RevokeToken")?),
            9 => Self::Issue(decode_strict(bytes, "Issue")?),
            10 => Self::SetTrust(decode_strict(bytes, "SetTrust")?),
            11 => Self::PutIssuer(decode_strict(bytes, "PutIssuer")?),
            12 => Self::PutMember(decode_strict(bytes, "PutMember")?),
            13 => Self::RemoveMember(decode_strict(bytes, "RemoveMember")?),
            14 => Self::SetLevel(decode_strict(bytes, "SetLevel")?),
            16 => Self::StageObjects(decode_strict(bytes, "StageObjects")?),
            17 => Self::MoveRollout(decode_strict(bytes, "MoveRollout")?),
            18 => Self::Observe(decode_strict(bytes, "Observe")?),
            19 => Self::Revoke(decode_strict(bytes, "Revoke")?),
            20 => Self::Unrevoke(decode_strict(bytes, "Unrevoke")?),
            21 => Self::UpdateKeySet(decode_strict(bytes, "UpdateKeySet")?),
            22 => Self::UpdateAcme(decode_strict(bytes, "UpdateAcme")?),
            23 => Self::UpdateLink(decode_strict(bytes, "UpdateLink")?),
            24 => Self::RedeemInvitation(decode_strict(bytes, "RedeemInvitation")?),
            25 => Self::SetTrustDomain(decode_strict(bytes, "SetTrustDomain")?),
            26 => Self::SetRootRequest(decode_strict(bytes, "SetRootRequest")?),
            27 => Self::UpdateHandover(decode_strict(bytes, "UpdateHandover")?),
            28 => Self::RecordBackup,
            29 => Self::Reseal(decode_strict(bytes, "Reseal")?),
            30 => Self::MarkSilent(decode_strict(bytes, "MarkSilent")?),
            31 => Self::ForgetHosts(decode_strict(bytes, "ForgetHosts")?),
            32 => Self::SetMaintenance(decode_strict(bytes, "SetMaintenance")?),
            _ => Self::Tick,
        };
        command.check_enums()?;
        Ok(command)
    }

    /// Rejects unknown enum values, which would otherwise be read as defaults.
    fn check_enums(&self) -> Result<(), DecodeError> {
        match self {
            Self::WriteObjects(write) => check_write(write),
            Self::StageObjects(stage) => check_write(&stage.write),
            Self::RedeemInvitation(redeem) => check_write(&redeem.write),
            Self::MoveRollout(step) => check_enum::<RolloutStep>(step.step, "step of a rollout"),
            Self::Register(instance) => check_instance_enums(instance),
            Self::Observe(observe) => check_observe(observe),
            Self::UpdateHandover(handover) => check_handover(handover),
            Self::ReportHealth(report) => {
                let mut changes = report.changes.iter();
                changes.try_for_each(|change| check_enum::<Health>(change.health, "health"))
            }
            Self::CreateToken(token) => check_enum::<TokenPurpose>(token.purpose, "token purpose"),
            Self::Issue(issue) => {
                let mut certificates = issue.certificates.iter();
                certificates.try_for_each(|certificate| check_record(&certificate.record))
            }
            Self::SetTrust(trust) => {
                let mut roots = trust.roots.iter();
                roots.try_for_each(|root| check_enum::<RootPhase>(root.phase, "root phase"))
            }
            Self::SetLevel(set) if !LEVELS.contains(&set.level) => Err(DecodeError::Unknown {
                what: "feature level",
                number: set.level.into(),
            }),
            _ => Ok(()),
        }
    }
}

fn check_write(write: &WriteObjects) -> Result<(), DecodeError> {
    let puts = write.puts.iter().map(|put| &put.key);
    let mut keys = puts.chain(write.deletes.iter().map(|delete| &delete.key));
    keys.try_for_each(|key| check_enum::<Kind>(key.kind, "kind"))
}

/// Rejects a record with unknown fields, because its hash would differ on this replica. `apply`
/// rejects malformed records.
fn check_record(record: &Bytes) -> Result<(), DecodeError> {
    match decode_strict::<IssuanceRecord>(record.clone(), "an issuance record") {
        Err(error @ DecodeError::UnknownFields(_)) => Err(error),
        _ => Ok(()),
    }
}

fn check_observe(observe: &Observe) -> Result<(), DecodeError> {
    let objects = observe.objects.iter().map(|object| &object.key);
    let mut keys = objects.chain(&observe.deleted_objects);
    keys.try_for_each(|key| check_enum::<Kind>(key.kind, "kind"))?;
    observe.pods.iter().try_for_each(check_instance_enums)
}

/// Rejects unknown kinds in a handover.
pub(super) fn check_handover(handover: &Handover) -> Result<(), DecodeError> {
    check_enum::<Stage>(handover.stage, "handover stage")?;
    let mut assignments = handover.assignments.iter();
    assignments.try_for_each(|it| check_enum::<Kind>(it.policy.kind, "kind"))
}

/// Rejects unknown enum values in an instance.
pub(super) fn check_instance_enums(instance: &Instance) -> Result<(), DecodeError> {
    check_enum::<MeshMode>(instance.mesh, "mesh mode")?;
    check_enum::<Health>(instance.other_ports.unwrap_or(0), "health")?;
    check_enum::<AccessLog>(instance.access_log.unwrap_or(0), "access log")?;
    for port in &instance.ports {
        check_enum::<Protocol>(port.protocol, "protocol")?;
        check_enum::<Health>(port.health, "health")?;
    }
    Ok(())
}
