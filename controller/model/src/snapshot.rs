//! Snapshot encoding of the state: rows of `[u16 table][u16 version][u32 length][payload]`, with
//! tables in a fixed order and rows sorted by key.
//!
//! The last row counts the others, to detect truncation. The storage layer adds checksums.

mod rows;
pub(crate) mod records;

use std::{io::Read, sync::Arc};

use bytes::{BufMut, Bytes};
use imbl::OrdMap;
use prost::Message;

use super::mesh::StoredObject;
use super::peering::{ImportRow, PeeringLink, RemovedPeering};
use super::{
    AnyObject, ApplyResult, IssuanceRecord, Issuer, Kind, LEVELS, Maintenance, Member, Mesh,
    ObjectKey, Revocation, RootPhase, SealedSecret, State, TokenPurpose, TokenRecord,
    codec::{DecodeError, check_enum, decode_strict, expect_version},
    command::{check_handover, check_instance_enums},
    policies::key_sets::KeySet,
    response::cache::ClientSession,
    rollout::Rollout,
};

use rows::{
    ClientRow, EndRow, FormerVipRow, InstanceRow, MeshRow, ObjectRow, ObservedRow,
    QuarantinedVipRow, StateRow, VipRow,
};

/// Version of every table's rows.
const ROW_VERSION: u16 = 1;
/// Far above the largest row, an object. A longer row means corruption.
const MAX_ROW_BYTES: u32 = 16 * 1024 * 1024;
/// Approximate size of a chunk: one file write, or one message to a peer.
const CHUNK_BYTES: usize = 64 * 1024;

/// Table numbers in snapshots.
mod table {
    pub(super) const MESH: u16 = 1;
    pub(super) const OBJECT: u16 = 2;
    pub(super) const VIP: u16 = 3;
    pub(super) const INSTANCE: u16 = 4;
    pub(super) const STATE: u16 = 5;
    pub(super) const QUARANTINED_VIP: u16 = 6;
    pub(super) const TOKEN: u16 = 7;
    pub(super) const SEALED: u16 = 8;
    pub(super) const ISSUER: u16 = 9;
    pub(super) const ISSUANCE_RECORD: u16 = 10;
    pub(super) const MEMBER: u16 = 11;
    pub(super) const CLIENT: u16 = 12;
    pub(super) const ROLLOUT: u16 = 13;
    pub(super) const OBSERVED: u16 = 14;
    pub(super) const REVOCATION: u16 = 15;
    pub(super) const KEY_SET: u16 = 16;
    pub(super) const ACME_RECORD: u16 = 17;
    pub(super) const ACME_ACCOUNT: u16 = 18;
    pub(super) const PEERING_LINK: u16 = 19;
    pub(super) const IMPORT: u16 = 20;
    pub(super) const HANDOVER: u16 = 21;
    pub(super) const REMOVED_PEERING: u16 = 22;
    pub(super) const FORMER_VIP: u16 = 23;
    /// Only in backups, from feature level 5.
    pub(super) const ARCHIVED_RECORD: u16 = 24;
    /// From feature level 6.
    pub(super) const STOPPED_HOST: u16 = 25;
    /// From feature level 6.
    pub(super) const MAINTENANCE: u16 = 26;
    /// From feature level 6.
    pub(super) const HOST: u16 = 27;
    pub(super) const END: u16 = 0xffff;
}

struct EncodedRow {
    table: u16,
    payload: Vec<u8>,
}

fn row(table: u16, payload: &impl Message) -> EncodedRow {
    EncodedRow {
        table,
        payload: payload.encode_to_vec(),
    }
}

/// Returns a row for each value of a table.
fn rows_of<K: Ord, V: Message>(
    table: u16,
    values: &OrdMap<K, Arc<V>>,
) -> impl Iterator<Item = EncodedRow> {
    values.values().map(move |value| row(table, &**value))
}

/// Returns the SHA-256 of the mesh's rows.
pub(super) fn mesh_hash(mesh: &Mesh) -> [u8; 32] {
    hash(mesh_rows(mesh))
}

/// Returns the SHA-256 of all rows except the cached responses.
pub(super) fn digest(state: &State) -> [u8; 32] {
    hash(state_rows(state).filter(|row| row.table != table::CLIENT))
}

fn hash(rows: impl Iterator<Item = EncodedRow>) -> [u8; 32] {
    let mut context = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    let mut bytes = Vec::new();
    for row in rows {
        bytes.clear();
        put_row(&mut bytes, &row);
        context.update(&bytes);
    }
    context
        .finish()
        .as_ref()
        .try_into()
        .expect("SHA-256 is 32 bytes long by definition")
}

impl State {
    /// Encodes the body of a snapshot, in chunks of about 64 KiB.
    pub fn encode(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.encode_backup(std::iter::empty())
    }

    /// Like [`Self::encode`], and adds issuance records that the state no longer has.
    pub fn encode_backup(
        &self,
        archive: impl Iterator<Item = IssuanceRecord>,
    ) -> impl Iterator<Item = Bytes> {
        let mut rows =
            state_rows(self).chain(archive.map(|record| row(table::ARCHIVED_RECORD, &record)));
        let mut count = 0u64;
        let mut ended = false;
        std::iter::from_fn(move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            while chunk.len() < CHUNK_BYTES && !ended {
                let next = rows.next();
                ended = next.is_none();
                let next = next.unwrap_or_else(|| row(table::END, &EndRow { rows: count }));
                count += 1;
                put_row(&mut chunk, &next);
            }
            (!chunk.is_empty()).then(|| Bytes::from(chunk))
        })
    }

    /// Decodes the body of a snapshot.
    ///
    /// Fails if it is truncated or inconsistent, or has an unknown table or version.
    pub fn decode(reader: impl Read) -> Result<Self, DecodeError> {
        Self::decode_backup(reader, drop)
    }

    /// Like [`Self::decode`], and passes the added issuance records to `archive`.
    pub fn decode_backup(
        mut reader: impl Read,
        mut archive: impl FnMut(IssuanceRecord),
    ) -> Result<Self, DecodeError> {
        let mut state = Self::default();
        let mut rows = 0;
        loop {
            let (table, payload) = read_row(&mut reader)?;
            if table == table::END {
                let end: EndRow = decode_strict(payload, "the snapshot trailer")?;
                if end.rows != rows {
                    let message = format!("expected {} rows, found {rows}", end.rows);
                    return Err(DecodeError::Inconsistent(message));
                }
                break;
            }
            rows += 1;
            if table == table::ARCHIVED_RECORD {
                archive(decode_strict(payload, "an issuance record")?);
            } else {
                state.load_row(table, payload)?;
            }
        }
        if reader.read(&mut [0])? != 0 {
            return Err(DecodeError::Inconsistent(
                "unexpected data after the trailer".to_owned(),
            ));
        }
        let now = state.time_seconds();
        state.mesh.expire_faults(now);
        Ok(state)
    }

    fn load_row(&mut self, table: u16, payload: Bytes) -> Result<(), DecodeError> {
        match table {
            table::MESH => self.load_mesh(decode_strict(payload, "the mesh's header")?)?,
            table::OBJECT => self.load_object(decode_strict(payload, "an object")?)?,
            table::VIP => self.load_vip(&decode_strict(payload, "a virtual address")?)?,
            table::INSTANCE => self.load_instance(decode_strict(payload, "an instance")?)?,
            table::STOPPED_HOST => {
                let name = decode_strict(payload, "a stopped host")?;
                self.mesh.stopped_hosts.insert(name);
            }
            table::MAINTENANCE => {
                let row: Maintenance = decode_strict(payload, "a host's maintenance")?;
                let maintenance = &mut self.mesh.maintenance;
                maintenance.insert(row.name.clone(), Arc::new(row));
            }
            table::HOST => self.put_host(decode_strict(payload, "a host")?),
            table::STATE => self.load_state(decode_strict(payload, "the state's header")?),
            table::QUARANTINED_VIP => {
                let row: QuarantinedVipRow = decode_strict(payload, "a released virtual IP")?;
                let address = row
                    .address
                    .parse()
                    .map_err(|error| DecodeError::malformed("a released virtual IP", error))?;
                self.vip_pool.quarantine(address, row.released);
            }
            table::TOKEN => self.load_token(decode_strict(payload, "a token")?)?,
            table::SEALED => {
                let sealed: SealedSecret = decode_strict(payload, "a sealed secret")?;
                self.sealed.insert(sealed.name.clone(), Arc::new(sealed));
            }
            table::ISSUER => {
                let issuer: Issuer = decode_strict(payload, "an issuer")?;
                self.issuers.insert(issuer.serial.clone(), Arc::new(issuer));
            }
            table::ISSUANCE_RECORD => {
                let record: IssuanceRecord = decode_strict(payload, "an issuance record")?;
                self.issuance.insert(record);
            }
            table::MEMBER => {
                let member: Member = decode_strict(payload, "a member")?;
                self.members.insert(member.id, Arc::new(member));
            }
            table::CLIENT => self.load_client(decode_strict(payload, "a client session")?)?,
            table::OBSERVED => {
                let row: ObservedRow = decode_strict(payload, "the observed Kubernetes state")?;
                check_enum::<Kind>(row.key.kind, "kind")?;
                self.observed.insert(row.key, row.source);
            }
            table::REVOCATION => {
                let revocation: Revocation = decode_strict(payload, "a revocation")?;
                self.put_revocation(revocation);
            }
            table::KEY_SET => {
                let set: KeySet = decode_strict(payload, "a key set")?;
                self.mesh.key_sets.insert(set.source.clone(), Arc::new(set));
            }
            table::ACME_RECORD => {
                let record = decode_strict(payload, "an ACME record")?;
                self.mesh.put_acme_record(record);
            }
            table::ACME_ACCOUNT => {
                self.put_acme_account(decode_strict(payload, "an ACME account")?)
            }
            table::PEERING_LINK => {
                let link: PeeringLink = decode_strict(payload, "a peering's link")?;
                self.mesh.links.insert(link.peering.clone(), Arc::new(link));
            }
            table::REMOVED_PEERING => {
                let row: RemovedPeering = decode_strict(payload, "a removed peering")?;
                let removed = &mut self.mesh.removed_peerings;
                removed.insert(row.trust_domain.clone(), Arc::new(row));
            }
            table::FORMER_VIP => {
                let FormerVipRow { import, released } = decode_strict(payload, "a former address")?;
                let vip = import.vip()?;
                self.vip_pool.former.insert(import.service, vip, released);
            }
            table::IMPORT => {
                let row: ImportRow = decode_strict(payload, "an imported Service")?;
                self.mesh.put_import(&row.peering, row.service);
            }
            table::HANDOVER => {
                let handover = decode_strict(payload, "a policy handover")?;
                check_handover(&handover)?;
                self.mesh.put_handover(handover);
            }
            table::ROLLOUT => {
                let rollout = Rollout::new(decode_strict(payload, "a rollout")?, &self.mesh)?;
                self.mesh.rollout = Some(Arc::new(rollout));
            }
            other => {
                return Err(DecodeError::Unknown {
                    what: "snapshot table",
                    number: other.into(),
                });
            }
        }
        Ok(())
    }

    fn load_mesh(&mut self, row: MeshRow) -> Result<(), DecodeError> {
        if !LEVELS.contains(&row.level) {
            return Err(DecodeError::Unknown {
                what: "feature level",
                number: row.level.into(),
            });
        }
        for root in &row.roots {
            check_enum::<RootPhase>(root.phase, "root phase")?;
        }
        self.mesh.index = row.index;
        self.mesh.incarnation = row.incarnation;
        self.mesh.level = row.level;
        self.mesh.defaults_to_application_ports = row.defaults_to_application_ports;
        self.mesh.original_domain = row.trust_domain.into();
        self.mesh.added_domains = row.added_domains.map(Arc::new);
        self.mesh.roots = Arc::new(row.roots);
        self.mesh.roots_changed_at = row.roots_changed_at;
        self.mesh.revoked_at = row.revoked_at;
        self.mesh.k8s_namespaces = row.k8s_namespaces.into_iter().collect();
        Ok(())
    }

    fn load_object(&mut self, row: ObjectRow) -> Result<(), DecodeError> {
        check_enum::<Kind>(row.key.kind, "kind")?;
        let object = AnyObject::from_json(row.key.kind(), &row.json)
            .map_err(|error| DecodeError::malformed("an object", error))?;
        let stored = StoredObject {
            json: &row.json.into(),
            changed_at: row.changed_at,
            created_at: row.created_at,
            author: &row.author.into(),
        };
        self.mesh.put_stored(row.key, object, stored);
        Ok(())
    }

    fn load_vip(&mut self, row: &VipRow) -> Result<(), DecodeError> {
        self.mesh.put_vip(&row.service, row.vip()?);
        Ok(())
    }

    fn load_instance(&mut self, row: InstanceRow) -> Result<(), DecodeError> {
        check_instance_enums(&row.instance)?;
        self.mesh.put_instance(row.instance, row.changed_at);
        Ok(())
    }

    fn load_state(&mut self, row: StateRow) {
        self.log_index = row.log_index;
        self.time_millis = row.time_millis;
        self.cluster_id = row.cluster_id.into();
        self.trust_revision = row.trust_revision;
        self.root_request = row.root_request.map(Arc::new);
        self.issuance.count = row.issued;
        self.issuance.head = row.chain_head;
        self.vip_pool.next_v4 = row.next_vip_v4;
        self.vip_pool.next_v6 = row.next_vip_v6;
        self.observed_term = row.observed_term;
        self.pod_checkpoint = row.pod_checkpoint;
        self.last_backup = row.last_backup;
        self.rotations.secrets = row.secrets_rotated_at;
        self.rotations.root = row.root_rotated_at;
        self.founding_id = row.founding_id.into();
        self.retired_roots = row.retired_roots.into();
        self.issuance.restored_after = row.restored_after;
    }

    fn load_token(&mut self, token: TokenRecord) -> Result<(), DecodeError> {
        check_enum::<TokenPurpose>(token.purpose, "token purpose")?;
        self.tokens_by_expiry
            .insert((token.retained_until(), token.id.clone()));
        self.tokens.insert(token.id.clone(), Arc::new(token));
        Ok(())
    }

    fn load_client(&mut self, row: ClientRow) -> Result<(), DecodeError> {
        let applied = ApplyResult::decode(row.applied)?;
        let session = ClientSession::new(row.sequence, row.log_index, &applied);
        self.responses.insert(&row.client, session);
        Ok(())
    }
}

fn put_row(bytes: &mut Vec<u8>, row: &EncodedRow) {
    bytes.put_u16(row.table);
    bytes.put_u16(ROW_VERSION);
    bytes.put_u32(
        u32::try_from(row.payload.len())
            .expect("a row is at most one object, which is far below 4 GiB"),
    );
    bytes.put_slice(&row.payload);
}

fn read_row(reader: &mut impl Read) -> Result<(u16, Bytes), DecodeError> {
    let mut header = [0u8; 8];
    reader.read_exact(&mut header)?;
    let [t0, t1, v0, v1, l0, l1, l2, l3] = header;
    let table = u16::from_be_bytes([t0, t1]);
    expect_version(
        u16::from_be_bytes([v0, v1]),
        ROW_VERSION,
        "snapshot row version",
    )?;
    let length = u32::from_be_bytes([l0, l1, l2, l3]);
    if length > MAX_ROW_BYTES {
        return Err(DecodeError::Inconsistent(format!(
            "a row of {length} bytes"
        )));
    }
    let mut payload = vec![0; length as usize];
    reader.read_exact(&mut payload)?;
    Ok((table, payload.into()))
}

/// Returns the rows that the mesh hash covers.
fn mesh_rows(mesh: &Mesh) -> impl Iterator<Item = EncodedRow> + '_ {
    let header = MeshRow {
        index: mesh.index,
        incarnation: mesh.incarnation,
        level: mesh.level,
        defaults_to_application_ports: mesh.defaults_to_application_ports,
        trust_domain: mesh.original_domain.to_string(),
        added_domains: mesh.added_domains.as_deref().cloned(),
        roots: mesh.roots.to_vec(),
        roots_changed_at: mesh.roots_changed_at,
        k8s_namespaces: mesh.k8s_namespaces.iter().cloned().collect(),
        revoked_at: mesh.revoked_at,
    };
    let objects = Kind::ALL.into_iter().flat_map(|kind| {
        let stored = mesh.list_stored(kind).into_iter();
        stored.map(move |(name, stored)| ObjectRow {
            key: ObjectKey::new(kind, name.clone()),
            json: stored.json.to_string(),
            changed_at: stored.changed_at,
            created_at: stored.created_at,
            author: stored.author.to_string(),
        })
    });
    let vips = mesh.vips.iter().map(|(name, vip)| VipRow::new(name, vip));
    let instances = mesh.instances.values().map(|entry| InstanceRow {
        instance: entry.instance.clone(),
        changed_at: entry.changed_at,
    });
    let stopped_hosts = mesh.stopped_hosts.iter();
    let acme = mesh.acme_records.values();
    let imports = mesh.imports.values().flatten();
    let imports = imports.map(|(peering, service)| ImportRow {
        peering: peering.clone(),
        service: (**service).clone(),
    });
    // Must come last, because it is decoded on top of the other rows.
    let rollout = mesh.rollout.iter();
    let rollout = rollout.map(|rollout| row(table::ROLLOUT, &rollout.row));
    std::iter::once(row(table::MESH, &header))
        .chain(objects.map(|object| row(table::OBJECT, &object)))
        .chain(vips.map(|vip| row(table::VIP, &vip)))
        .chain(instances.map(|instance| row(table::INSTANCE, &instance)))
        .chain(stopped_hosts.map(|name| row(table::STOPPED_HOST, name)))
        .chain(rows_of(table::MAINTENANCE, &mesh.maintenance))
        .chain(rows_of(table::REVOCATION, &mesh.revocations))
        .chain(rows_of(table::KEY_SET, &mesh.key_sets))
        .chain(acme.map(|entry| row(table::ACME_RECORD, &entry.record)))
        .chain(rows_of(table::PEERING_LINK, &mesh.links))
        .chain(imports.map(|import| row(table::IMPORT, &import)))
        .chain(rows_of(table::HANDOVER, &mesh.handovers))
        .chain(rows_of(table::REMOVED_PEERING, &mesh.removed_peerings))
        .chain(rollout)
}

fn state_rows(state: &State) -> impl Iterator<Item = EncodedRow> + '_ {
    let header = StateRow {
        log_index: state.log_index,
        time_millis: state.time_millis,
        cluster_id: state.cluster_id.to_string(),
        trust_revision: state.trust_revision,
        root_request: state.root_request().cloned(),
        issued: state.issuance.count,
        chain_head: state.issuance.head.clone(),
        next_vip_v4: state.vip_pool.next_v4,
        next_vip_v6: state.vip_pool.next_v6,
        observed_term: state.observed_term,
        pod_checkpoint: state.pod_checkpoint,
        last_backup: state.last_backup,
        secrets_rotated_at: state.rotations.secrets,
        root_rotated_at: state.rotations.root,
        founding_id: state.founding_id.to_string(),
        retired_roots: state.retired_roots.to_vec(),
        restored_after: state.issuance.restored_after,
    };
    let observed = state.observed.iter().map(|(key, source)| ObservedRow {
        key: key.clone(),
        source: source.clone(),
    });
    let quarantined = state.vip_pool.quarantined.iter();
    let quarantined = quarantined.map(|(address, released)| QuarantinedVipRow {
        address: address.to_string(),
        released: *released,
    });
    let former = state.vip_pool.former.iter();
    let former = former.map(|(name, (vip, released))| FormerVipRow {
        import: VipRow::new(name, vip),
        released: *released,
    });
    let clients = state.responses.iter().map(|(client, cached)| ClientRow {
        client: client.to_owned(),
        sequence: cached.sequence,
        log_index: cached.log_index,
        applied: cached.encoded_response(),
    });
    mesh_rows(&state.mesh)
        .chain([row(table::STATE, &header)])
        .chain(observed.map(|observed| row(table::OBSERVED, &observed)))
        .chain(quarantined.map(|vip| row(table::QUARANTINED_VIP, &vip)))
        .chain(former.map(|vip| row(table::FORMER_VIP, &vip)))
        .chain(rows_of(table::TOKEN, &state.tokens))
        .chain(rows_of(table::HOST, &state.hosts))
        .chain(rows_of(table::SEALED, &state.sealed))
        .chain(rows_of(table::ACME_ACCOUNT, &state.acme_accounts))
        .chain(rows_of(table::ISSUER, &state.issuers))
        .chain(rows_of(table::ISSUANCE_RECORD, &state.issuance.records))
        .chain(rows_of(table::MEMBER, &state.members))
        .chain(clients.map(|client| row(table::CLIENT, &client)))
}
