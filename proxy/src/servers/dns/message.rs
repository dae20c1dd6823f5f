//! DNS query parsing and response encoding, without IO.

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsCode;
use hickory_proto::rr::rdata::{A, AAAA, PTR, SOA};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use proxy_rules::snapshot::Host;
use std::net::IpAddr;
use xds_api::peering::IMPORT_SUFFIX;

/// The mesh's DNS zone.
pub(super) const ZONE: &str = "mesh";
/// The label between an instance's name and its service's. Without it, `api.shop` under the search
/// domain `shop.mesh` would look like an instance.
pub(super) const INSTANCE_LABEL: &str = "instance";
/// The zone of the Multi-Cluster Services API, after `<service>.<namespace>`.
const CLUSTERSET_ZONE: &str = ".svc.clusterset.local.";
/// The negative caching TTL, in seconds. Short, so that a new service resolves quickly.
const NEGATIVE_TTL: u32 = 5;
/// The UDP response size limit without EDNS (RFC 1035).
const DEFAULT_UDP_SIZE: usize = 512;
/// The UDP payload size advertised with EDNS (DNS flag day 2020).
const EDNS_UDP_SIZE: u16 = 1_232;
/// The length of the client part of a cookie. The rest is the server's (RFC 7873 §4).
const CLIENT_COOKIE_LEN: u16 = 8;

/// A valid DNS query.
#[derive(Debug)]
pub(crate) struct DnsQuery {
    message: Message,
    name: Name,
    kind: RecordType,
}

/// The kind of name that a query is for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum QueryTarget {
    /// A mesh service, as `<service>.<namespace>`.
    Service(String),
    /// A name that the mesh has if it imports the service, as `<service>.clusterset.<namespace>`.
    Import(String),
    /// A name that the instances of a service answer. It has `<service>.<namespace>`.
    Instances(String, InstanceQuery),
    /// The zone apex or a namespace: the name exists but has no records.
    EmptyNode,
    /// A name in the mesh zone that cannot be a service.
    Nonexistent,
    /// A reverse lookup of an address (RFC 1035 §3.5).
    Reverse(IpAddr),
    /// A name outside the mesh zone.
    Upstream,
}

/// A query about the instances of a service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InstanceQuery {
    /// The addresses of the healthy ones.
    Healthy,
    /// `<instance>.instance.<service>.<namespace>.mesh`.
    Named(String),
    /// `_<port>._tcp.<service>.<namespace>.mesh`, or SRV for the service's first port.
    Port(Option<String>),
}

/// The result of looking up a name in the mesh zone.
#[derive(Debug)]
pub(super) enum DnsLookup<'a> {
    Host(&'a Host),
    /// The service that has the address in a reverse lookup.
    Pointer(&'a Host),
    /// Without answers, this is NODATA.
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    /// The client or the zone is not served.
    Refused,
    NoData,
    NxDomain,
    Unavailable,
}

/// Parses a packet. The error holds the response to send, if there is one.
pub(crate) fn parse_query(packet: &[u8]) -> Result<DnsQuery, Option<Vec<u8>>> {
    let parsed = Message::from_vec(packet).ok();
    let Some(message) = parsed.or_else(|| parse_questions(packet)) else {
        return Err(format_error(packet));
    };
    let meta = &message.metadata;
    if meta.message_type != MessageType::Query {
        // Never reply to a response, or two servers could loop forever.
        return Err(None);
    }
    let query = match message.queries.as_slice() {
        // Forward other names unchecked: upstream may support updates, keys and server info
        // queries.
        [query] if !is_mesh_name(&query.name) => query,
        _ if meta.op_code != OpCode::Query => {
            return Err(error_response(&message, ResponseCode::NotImp));
        }
        [query] if query.query_class == DNSClass::IN => query,
        [_] => return Err(error_response(&message, ResponseCode::Refused)),
        _ => return Err(error_response(&message, ResponseCode::FormErr)),
    };
    let (name, kind) = (query.name.clone(), query.query_type);
    Ok(DnsQuery {
        message,
        name,
        kind,
    })
}

/// Parses only the header and questions, for packets whose later sections are unreadable.
fn parse_questions(packet: &[u8]) -> Option<Message> {
    let mut decoder = BinDecoder::new(packet);
    let header = Header::read(&mut decoder).ok()?;
    let mut message = Message::query();
    message.metadata = header.metadata;
    message.queries = Message::read_queries(&mut decoder, header.counts.queries.into()).ok()?;
    Some(message)
}

fn is_mesh_name(name: &Name) -> bool {
    let zone = name.iter().next_back();
    zone.is_some_and(|zone| zone.eq_ignore_ascii_case(ZONE.as_bytes()))
}

/// Builds a FORMERR response, which needs only the query's header.
fn format_error(packet: &[u8]) -> Option<Vec<u8>> {
    let id = u16::from_be_bytes([*packet.first()?, *packet.get(1)?]);
    let is_response = packet.get(2)? & 0x80 != 0;
    let complete = packet.len() >= 12;
    let form_error = || Message::error_msg(id, OpCode::Query, ResponseCode::FormErr);
    (complete && !is_response).then(|| form_error().to_vec().ok())?
}

fn error_response(request: &Message, code: ResponseCode) -> Option<Vec<u8>> {
    let mut message = Message::error_msg(request.metadata.id, request.metadata.op_code, code);
    message.queries.clone_from(&request.queries);
    message.to_vec().ok()
}

impl DnsQuery {
    /// Classifies the queried name.
    pub(crate) fn target(&self) -> QueryTarget {
        if self.kind == RecordType::PTR
            && let Ok(net) = self.name.parse_arpa_name()
            && net.prefix_len() == net.max_prefix_len()
        {
            return QueryTarget::Reverse(net.addr());
        }
        if !is_mesh_name(&self.name) {
            return self
                .import()
                .map_or(QueryTarget::Upstream, QueryTarget::Import);
        }
        let text = |label: &[u8]| String::from_utf8_lossy(label).to_ascii_lowercase();
        let labels: Vec<String> = self.name.iter().map(text).collect();
        let [below @ .., service, namespace, _] = labels.as_slice() else {
            return QueryTarget::EmptyNode;
        };
        let service = format!("{service}.{namespace}");
        let below: Vec<&str> = below.iter().map(String::as_str).collect();
        let query = match below[..] {
            [] if self.kind == RecordType::SRV => InstanceQuery::Port(None),
            [] => return QueryTarget::Service(service),
            [INSTANCE_LABEL | "_tcp"] => return QueryTarget::EmptyNode,
            [name, INSTANCE_LABEL] => InstanceQuery::Named(name.to_owned()),
            [port, "_tcp"] if let Some(port) = port.strip_prefix('_') => {
                InstanceQuery::Port(Some(port.to_owned()))
            }
            _ => return QueryTarget::Nonexistent,
        };
        QueryTarget::Instances(service, query)
    }

    pub(super) fn name(&self) -> &Name {
        &self.name
    }

    pub(super) fn kind(&self) -> RecordType {
        self.kind
    }

    /// Parses a query for the addresses of `<service>.<namespace>.svc.clusterset.local`.
    fn import(&self) -> Option<String> {
        if !self.kind.is_ip_addr() || self.name.num_labels() != 5 {
            return None;
        }
        let name = self.name.to_lowercase().to_ascii();
        let (service, namespace) = name.strip_suffix(CLUSTERSET_ZONE)?.split_once('.')?;
        Some(format!("{service}{IMPORT_SUFFIX}.{namespace}"))
    }

    /// Encodes the response. Over UDP, truncates it if it exceeds the client's size limit.
    pub(super) fn encode_response(&self, lookup: DnsLookup<'_>, udp: bool) -> Option<Vec<u8>> {
        let mut message = self.response();
        match lookup {
            DnsLookup::Host(host) => self.add_addresses(&mut message, host),
            DnsLookup::Pointer(host) => message.answers.push(self.ptr_record(host)?),
            DnsLookup::Records { answers, .. } if answers.is_empty() => add_soa(&mut message),
            DnsLookup::Records {
                answers,
                additionals,
            } => {
                message.answers = answers;
                message.additionals = additionals;
            }
            DnsLookup::Refused => {
                message.metadata.authoritative = false;
                message.metadata.response_code = ResponseCode::Refused;
            }
            DnsLookup::NoData => add_soa(&mut message),
            DnsLookup::NxDomain => {
                message.metadata.response_code = ResponseCode::NXDomain;
                add_soa(&mut message);
            }
            DnsLookup::Unavailable => {
                message.metadata.authoritative = false;
                message.metadata.response_code = ResponseCode::ServFail;
            }
        }
        loop {
            let bytes = message.to_vec().ok()?;
            if !udp || bytes.len() <= self.udp_limit() {
                return Some(bytes);
            }
            if !message.additionals.is_empty() {
                // Omitting these is no truncation (RFC 2181 §9).
                message.additionals.clear();
            } else if message.answers.is_empty() {
                return message.truncate().to_vec().ok();
            } else {
                // A client that cannot retry over TCP uses the answers that fit.
                message.metadata.truncation = true;
                message.answers.truncate(message.answers.len() / 2);
            }
        }
    }

    fn response(&self) -> Message {
        let request = &self.message.metadata;
        let mut message = Message::response(request.id, request.op_code);
        message.metadata.authoritative = true;
        message.metadata.recursion_desired = request.recursion_desired;
        message.metadata.recursion_available = true;
        message.queries.clone_from(&self.message.queries);
        message.edns = self.message.edns.as_ref().map(response_edns);
        message
    }

    fn add_addresses(&self, message: &mut Message, host: &Host) {
        for address in &host.addresses {
            let Some(data) = address_data(*address, self.kind) else {
                continue;
            };
            let record = Record::from_rdata(self.name.clone(), host.ttl_seconds, data);
            message.answers.push(record);
        }
        if message.answers.is_empty() {
            add_soa(message);
        }
    }

    fn ptr_record(&self, host: &Host) -> Option<Record> {
        let name = match host.service.strip_suffix(IMPORT_SUFFIX) {
            Some(service) => format!("{service}.{}{CLUSTERSET_ZONE}", host.namespace),
            None => format!("{}.{}.{ZONE}.", host.service, host.namespace),
        };
        let data = RData::PTR(PTR(Name::from_ascii(name).ok()?));
        let record = Record::from_rdata(self.name.clone(), host.ttl_seconds, data);
        Some(record)
    }

    fn udp_limit(&self) -> usize {
        let advertised = self.message.edns.as_ref().map(Edns::max_payload);
        advertised.map_or(0, usize::from).max(DEFAULT_UDP_SIZE)
    }
}

/// Returns the record data of an address, if a query of this type asks for it.
pub(super) fn address_data(address: IpAddr, kind: RecordType) -> Option<RData> {
    match (address, kind) {
        (IpAddr::V4(v4), RecordType::A | RecordType::ANY) => Some(RData::A(A(v4))),
        (IpAddr::V6(v6), RecordType::AAAA | RecordType::ANY) => Some(RData::AAAA(AAAA(v6))),
        _ => None,
    }
}

/// Builds the response's EDNS record. Clients see this server and its upstreams as one, so it must
/// match their behaviour. systemd-resolved stops requesting signatures from a server that drops
/// `DO`, and c-ares discards cookieless responses from a server that has sent a cookie before.
fn response_edns(request: &Edns) -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(EDNS_UDP_SIZE);
    edns.set_dnssec_ok(request.flags().dnssec_ok);
    let cookie = request.option(EdnsCode::Cookie);
    if let Some(cookie) = cookie.filter(|cookie| cookie.len() > CLIENT_COOKIE_LEN) {
        edns.options_mut().insert(cookie.clone());
    }
    edns
}

/// Adds the SOA record that sets the negative caching TTL (RFC 2308).
fn add_soa(message: &mut Message) {
    let zone = Name::from_ascii("mesh.").expect("the zone name is valid");
    let server = Name::from_ascii("maille.mesh.").expect("the server name is valid");
    let ttl = i32::try_from(NEGATIVE_TTL).unwrap_or(i32::MAX);
    let soa = SOA::new(server.clone(), server, 1, ttl, ttl, ttl, NEGATIVE_TTL);
    let record = Record::from_rdata(zone, NEGATIVE_TTL, RData::SOA(soa));
    message.authorities.push(record);
}
