//! Questions and answers as bytes. Pure.

use crate::snapshot::Host;
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsCode;
use hickory_proto::rr::rdata::{A, AAAA, PTR, SOA};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::net::IpAddr;

/// The zone of the mesh.
const ZONE: &str = "mesh";
/// How long a resolver may remember that a name has no answer. A service that is made is found soon after.
const NEGATIVE_TTL: u32 = 5;
/// What fits into a UDP answer where the asker does not say (RFC 1035).
const DEFAULT_UDP_SIZE: usize = 512;
/// What we take over UDP where we say (DNS flag day 2020).
const EDNS_UDP_SIZE: u16 = 1_232;
/// The half of a cookie that its asker has made; the other half is a server's (RFC 7873 §4).
const CLIENT_COOKIE_LEN: u16 = 8;

/// A question that can be answered.
#[derive(Debug)]
pub(crate) struct DnsQuery {
    message: Message,
    name: Name,
    kind: RecordType,
}

/// Where the answer is to be found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum QueryTarget {
    /// `<service>.<namespace>` of the mesh.
    Service(String),
    /// The mesh's zone itself or a namespace: the name exists and holds nothing.
    EmptyNode,
    /// In the mesh's zone, and no name of a service.
    Nonexistent,
    /// An address is given, and its name asked for (RFC 1035 §3.5).
    Reverse(IpAddr),
    /// Not ours.
    Upstream,
}

/// What is known about a name in the zone.
#[derive(Debug)]
pub(super) enum DnsLookup<'a> {
    Host(&'a Host),
    /// Who has the address that was given.
    Pointer(&'a Host),
    NoData,
    NxDomain,
    Unavailable,
}

/// Reads a packet. The error is the answer to give, if one can be given at all.
pub(crate) fn parse_query(packet: &[u8]) -> Result<DnsQuery, Option<Vec<u8>>> {
    let parsed = Message::from_vec(packet).ok();
    let Some(message) = parsed.or_else(|| parse_questions(packet)) else {
        return Err(format_error(packet));
    };
    let meta = &message.metadata;
    if meta.message_type != MessageType::Query {
        // Never answer an answer: two servers could go on for ever.
        return Err(None);
    }
    let query = match message.queries.as_slice() {
        // A name server may understand what we do not: updates, keys, and what is asked of itself.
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

/// The header and the questions, where something behind them cannot be read.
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

/// The header of a query alone is enough to say that the rest was not understood.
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
    /// Where the answer is to be found.
    pub(crate) fn target(&self) -> QueryTarget {
        if self.kind == RecordType::PTR
            && let Ok(net) = self.name.parse_arpa_name()
            && net.prefix_len() == net.max_prefix_len()
        {
            return QueryTarget::Reverse(net.addr());
        }
        if !is_mesh_name(&self.name) {
            return QueryTarget::Upstream;
        }
        let labels: Vec<_> = self.name.iter().collect();
        let text = |label: &[u8]| String::from_utf8_lossy(label).to_ascii_lowercase();
        match labels.as_slice() {
            [service, namespace, _] => {
                QueryTarget::Service(format!("{}.{}", text(service), text(namespace)))
            }
            [_] | [_, _] => QueryTarget::EmptyNode,
            _ => QueryTarget::Nonexistent,
        }
    }

    /// The answer's bytes; over UDP cut to what the asker takes.
    pub(super) fn encode_response(&self, lookup: DnsLookup<'_>, udp: bool) -> Option<Vec<u8>> {
        let mut message = self.response();
        match lookup {
            DnsLookup::Host(host) => self.add_addresses(&mut message, host),
            DnsLookup::Pointer(host) => message.answers.push(self.ptr_record(host)?),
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
        let bytes = message.to_vec().ok()?;
        if udp && bytes.len() > self.udp_limit() {
            return message.truncate().to_vec().ok();
        }
        Some(bytes)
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
            let data = match (address, self.kind) {
                (IpAddr::V4(v4), RecordType::A | RecordType::ANY) => RData::A(A(*v4)),
                (IpAddr::V6(v6), RecordType::AAAA | RecordType::ANY) => RData::AAAA(AAAA(*v6)),
                _ => continue,
            };
            let record = Record::from_rdata(self.name.clone(), host.ttl_seconds, data);
            message.answers.push(record);
        }
        if message.answers.is_empty() {
            add_soa(message);
        }
    }

    fn ptr_record(&self, host: &Host) -> Option<Record> {
        let name = format!("{}.{}.{ZONE}.", host.service, host.namespace);
        let data = RData::PTR(PTR(Name::from_ascii(name).ok()?));
        Some(Record::from_rdata(
            self.name.clone(),
            host.ttl_seconds,
            data,
        ))
    }

    fn udp_limit(&self) -> usize {
        let advertised = self.message.edns.as_ref().map(Edns::max_payload);
        advertised
            .map_or(DEFAULT_UDP_SIZE, usize::from)
            .max(DEFAULT_UDP_SIZE)
    }
}

/// To the asker we are one server with those that we pass questions on to. systemd-resolved asks a server that forgets `DO` for no signatures any more, and
/// c-ares drops answers without a cookie from one that has given it a cookie before.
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

/// Says how long "there is none" may be remembered (RFC 2308).
fn add_soa(message: &mut Message) {
    let zone = Name::from_ascii("mesh.").expect("a label of four letters is a name");
    let server = Name::from_ascii("maille.mesh.").expect("two short labels are a name");
    let ttl = i32::try_from(NEGATIVE_TTL).unwrap_or(i32::MAX);
    let soa = SOA::new(server.clone(), server, 1, ttl, ttl, ttl, NEGATIVE_TTL);
    let record = Record::from_rdata(zone, NEGATIVE_TTL, RData::SOA(soa));
    message.authorities.push(record);
}
