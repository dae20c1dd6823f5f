//! DNS tests with raw packets over UDP and TCP, against a fake control plane and a fake resolver.
#![allow(clippy::unwrap_used)]

use super::message::{DnsLookup, QueryTarget, parse_query};
use super::start;
use crate::xds::tests::{Fixture, host};
use crate::xds::{XdsHandle, XdsLookup};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use ipnet::IpNet;
use proxy_core::config::BindAddress;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::testing::eventually;
use proxy_core::testing::free_address;
use proxy_core::util::dns_client::DnsUpstreams;
use proxy_core::util::handover::Handover;
use proxy_core::util::supervise::{Tasks, tasks};
use proxy_data_path::shared::ProcessContext;
use proxy_rules::snapshot::{DestinationResolver, Host};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(4711, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message
        .queries
        .push(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

/// Renders a response on one line: code, answers and authority.
fn summary(message: &Message) -> String {
    let records = |records: &[hickory_proto::rr::Record]| {
        let format_record = |record: &hickory_proto::rr::Record| {
            format!("{} {} {}", record.ttl, record.record_type(), record.data)
        };
        records
            .iter()
            .map(format_record)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let code = message.metadata.response_code;
    let truncated = if message.metadata.truncation {
        " cut"
    } else {
        ""
    };
    let soa = if message.authorities.is_empty() {
        ""
    } else {
        " +soa"
    };
    format!("{code:?}{truncated} [{}]{soa}", records(&message.answers))
}

/// Checks the response to one query for a known service, without a network.
fn check(name: &str, kind: RecordType, expected: &str) {
    let known = Host {
        namespace: "shop".into(),
        service: "api".into(),
        addresses: vec!["240.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
        ttl_seconds: 7,
    };
    let parsed = parse_query(&query(name, kind).to_vec().unwrap()).unwrap();
    let response = parsed
        .encode_response(DnsLookup::Host(&known), true)
        .unwrap();
    let response = Message::from_vec(&response).unwrap();
    assert_eq!(summary(&response), expected, "for {name} {kind}");
    assert_eq!(response.metadata.id, 4711);
    assert!(response.metadata.authoritative && response.metadata.recursion_available);
    // The name's case must be echoed: clients randomize it to make spoofing harder.
    assert_eq!(response.queries[0].name.to_ascii(), name);
}

#[test]
fn each_query_type_gets_the_right_records() {
    check("api.shop.mesh.", RecordType::A, "NoError [7 A 240.0.0.1]");
    check("API.Shop.MESH.", RecordType::A, "NoError [7 A 240.0.0.1]");
    check(
        "api.shop.mesh.",
        RecordType::AAAA,
        "NoError [7 AAAA fd00::1]",
    );
    check(
        "api.shop.mesh.",
        RecordType::ANY,
        "NoError [7 A 240.0.0.1, 7 AAAA fd00::1]",
    );
    check("api.shop.mesh.", RecordType::HTTPS, "NoError [] +soa");
    check("api.shop.mesh.", RecordType::SRV, "NoError [] +soa");
}

#[test]
fn oversized_udp_response_is_truncated() {
    let known = Host {
        namespace: "shop".into(),
        service: "api".into(),
        addresses: (0..60).map(|last| [240, 0, 0, last].into()).collect(),
        ttl_seconds: 7,
    };
    let mut request = query("api.shop.mesh.", RecordType::A);
    let response = |request: &Message, udp| {
        let parsed = parse_query(&request.to_vec().unwrap()).unwrap();
        let response = parsed
            .encode_response(DnsLookup::Host(&known), udp)
            .unwrap();
        Message::from_vec(&response).unwrap()
    };
    let truncated = response(&request, true);
    assert!(truncated.metadata.truncation && !truncated.answers.is_empty());
    assert_eq!(response(&request, false).answers.len(), 60);
    request.edns = Some(Edns::new().set_max_payload(1_232).clone());
    let full = response(&request, true);
    assert_eq!((full.answers.len(), full.edns.is_some()), (60, true));
}

#[test]
fn additional_records_are_omitted_before_an_answer_is_truncated() {
    let request = query("api.shop.mesh.", RecordType::A);
    let data = RData::A(std::net::Ipv4Addr::LOCALHOST.into());
    let record = Record::from_rdata(request.queries[0].name.clone(), 7, data);
    let lookup = DnsLookup::Records {
        answers: vec![record.clone()],
        additionals: vec![record; 60],
    };
    let parsed = parse_query(&request.to_vec().unwrap()).unwrap();
    let response = Message::from_vec(&parsed.encode_response(lookup, true).unwrap()).unwrap();
    assert_eq!(summary(&response), "NoError [7 A 127.0.0.1]");
}

#[test]
fn invalid_queries_are_rejected_and_responses_are_ignored() {
    let code = |packet: &[u8]| {
        let response = parse_query(packet).unwrap_err()?;
        Some(Message::from_vec(&response).unwrap().metadata.response_code)
    };
    let mut response = query("a.b.mesh.", RecordType::A);
    response.metadata.message_type = MessageType::Response;
    assert_eq!(code(&response.to_vec().unwrap()), None);
    let none = Message::new(1, MessageType::Query, OpCode::Query);
    assert_eq!(code(&none.to_vec().unwrap()), Some(ResponseCode::FormErr));
    let mut update = query("a.b.mesh.", RecordType::A);
    update.metadata.op_code = OpCode::Notify;
    assert_eq!(code(&update.to_vec().unwrap()), Some(ResponseCode::NotImp));
    let mut truncated = query("a.b.mesh.", RecordType::A).to_vec().unwrap();
    truncated.truncate(15);
    assert_eq!(code(&truncated), Some(ResponseCode::FormErr));
    assert_eq!(code(&truncated[..5]), None);
}

#[test]
fn response_echoes_dnssec_ok_and_server_cookies() {
    let echoed_cookie = |cookie: &[u8]| {
        let mut edns = Edns::new();
        edns.set_dnssec_ok(true);
        let cookie = EdnsOption::Unknown(EdnsCode::Cookie.into(), cookie.to_vec());
        edns.options_mut().insert(cookie);
        let mut request = query("api.shop.mesh.", RecordType::A);
        request.edns = Some(edns);
        let parsed = parse_query(&request.to_vec().unwrap()).unwrap();
        let response = parsed.encode_response(DnsLookup::NxDomain, true).unwrap();
        let edns = Message::from_vec(&response).unwrap().edns.unwrap();
        assert!(edns.flags().dnssec_ok);
        let cookie = edns.option(EdnsCode::Cookie).cloned();
        cookie.map(|cookie| Vec::<u8>::try_from(&cookie).unwrap())
    };
    let full = b"client's and a server's";
    assert_eq!(echoed_cookie(full).as_deref(), Some(&full[..]));
    assert_eq!(echoed_cookie(&full[..8]), None);
}

#[test]
fn queries_that_upstream_may_support_are_forwarded() {
    let mut update = query("example.org.", RecordType::SOA);
    update.metadata.op_code = OpCode::Update;
    let mut version = query("version.bind.", RecordType::TXT);
    version.queries[0].query_class = DNSClass::CH;
    // `dig +subnet=0` sends an address family of 0.
    let mut zero_subnet = query("example.org.", RecordType::A).to_vec().unwrap();
    zero_subnet[11] = 1;
    zero_subnet.extend(b"\0\0\x29\x04\xd0\0\0\0\0\0\x08\0\x08\0\x04\0\0\0\0");
    let packets = [
        update.to_vec().unwrap(),
        version.to_vec().unwrap(),
        zero_subnet,
    ];
    for packet in packets {
        assert_eq!(
            parse_query(&packet).unwrap().target(),
            QueryTarget::Upstream
        );
    }
}

/// Starts a fake resolver. It responds YXDOMAIN over TCP, and NOERROR over UDP after a forged
/// response.
async fn resolver() -> SocketAddr {
    // Bind TCP first: the same port must be free for both, and tests use far more TCP ports.
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let udp = UdpSocket::bind(address).await.unwrap();
    tokio::spawn(async move {
        let mut buffer = vec![0; 2048];
        loop {
            let (length, client) = udp.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let mut forged = encode_reply(&request, ResponseCode::Refused);
            forged[0] ^= 0xff;
            udp.send_to(&forged, client).await.unwrap();
            let response = encode_reply(&request, ResponseCode::NoError);
            udp.send_to(&response, client).await.unwrap();
        }
    });
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = tcp.accept().await.unwrap();
            let length = stream.read_u16().await.unwrap();
            let mut packet = vec![0; usize::from(length)];
            stream.read_exact(&mut packet).await.unwrap();
            let request = Message::from_vec(&packet).unwrap();
            let response = encode_reply(&request, ResponseCode::YXDomain);
            stream
                .write_u16(u16::try_from(response.len()).unwrap())
                .await
                .unwrap();
            stream.write_all(&response).await.unwrap();
        }
    });
    address
}

fn encode_reply(request: &Message, code: ResponseCode) -> Vec<u8> {
    let mut response = Message::error_msg(request.metadata.id, OpCode::Query, code);
    response.queries.clone_from(&request.queries);
    response.to_vec().unwrap()
}

async fn over_udp(server: SocketAddr, request: &Message) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket
        .send_to(&request.to_vec().unwrap(), server)
        .await
        .unwrap();
    let mut buffer = vec![0; 4096];
    let received = timeout(Duration::from_secs(10), socket.recv(&mut buffer));
    let length = received.await.unwrap().unwrap();
    let response = Message::from_vec(&buffer[..length]).unwrap();
    assert_eq!(response.metadata.id, request.metadata.id);
    response
}

async fn over_tcp(server: SocketAddr, request: &Message) -> Message {
    let mut stream = TcpStream::connect(server).await.unwrap();
    send(&mut stream, request).await;
    receive(&mut stream).await
}

async fn send(stream: &mut TcpStream, request: &Message) {
    let packet = request.to_vec().unwrap();
    stream
        .write_u16(u16::try_from(packet.len()).unwrap())
        .await
        .unwrap();
    stream.write_all(&packet).await.unwrap();
}

async fn receive(stream: &mut TcpStream) -> Message {
    let read = async {
        let length = stream.read_u16().await.unwrap();
        let mut response = vec![0; usize::from(length)];
        stream.read_exact(&mut response).await.unwrap();
        response
    };
    let response = timeout(Duration::from_secs(10), read).await.unwrap();
    Message::from_vec(&response).unwrap()
}

/// Starts a DNS server for these xDS clients on a free address.
async fn serve(clients: Vec<XdsHandle>, resolvers: DnsUpstreams, tasks: &Tasks) -> SocketAddr {
    let ranges = ["240.0.0.0/4", "fd00::/8"];
    serve_redirected(&ranges, clients, resolvers, tasks).await
}

/// Like [`serve`], with the given redirected ranges.
async fn serve_redirected(
    ranges: &[&str],
    clients: Vec<XdsHandle>,
    resolvers: DnsUpstreams,
    tasks: &Tasks,
) -> SocketAddr {
    let ranges: Vec<IpNet> = ranges.iter().map(|range| range.parse().unwrap()).collect();
    let address = free_address();
    let binds = [BindAddress {
        address,
        required: true,
    }];
    let process = ProcessContext {
        acceptors: Default::default(),
        metrics: Metrics::new(),
        tasks: tasks.clone(),
        drain: Default::default(),
    };
    let handover = Handover::default();
    start(
        &binds, None, &handover, clients, resolvers, &ranges, process,
    )
    .unwrap();
    address
}

#[tokio::test]
async fn mesh_names_are_answered_and_others_are_forwarded() {
    let world = Fixture::new().await;
    world
        .server
        .set("host/api.shop", &host(&["240.0.0.1", "fd00::1"]));
    // A service for which no virtual IP was left.
    let mut late = host(&[]);
    late.name = "host/late.shop".into();
    world.server.set("host/late.shop", &late);
    let proxy = world.start();
    let resolvers =
        DnsUpstreams::from_addresses(vec!["127.0.0.1:1".parse().unwrap(), resolver().await]);
    let (tasks, _exits) = tasks();
    let address = serve(vec![proxy.xds.clone()], resolvers, &tasks).await;

    let table = [
        ("api.shop.mesh.", RecordType::A, "NoError [7 A 240.0.0.1]"),
        (
            "api.shop.mesh.",
            RecordType::AAAA,
            "NoError [7 AAAA fd00::1]",
        ),
        ("api.shop.mesh.", RecordType::TXT, "NoError [] +soa"),
        (
            "1.0.0.240.in-addr.arpa.",
            RecordType::PTR,
            "NoError [7 PTR api.shop.mesh.]",
        ),
        ("2.0.0.240.in-addr.arpa.", RecordType::PTR, "NoError []"),
        ("late.shop.mesh.", RecordType::A, "NoError [] +soa"),
        ("db.shop.mesh.", RecordType::A, "NXDomain [] +soa"),
        ("x.api.shop.mesh.", RecordType::A, "NXDomain [] +soa"),
        ("shop.mesh.", RecordType::A, "NoError [] +soa"),
        ("mesh.", RecordType::SOA, "NoError [] +soa"),
        ("mesh.example.org.", RecordType::A, "NoError []"),
    ];
    for (name, kind, expected) in table {
        let response = over_udp(address, &query(name, kind)).await;
        assert_eq!(summary(&response), expected, "for {name} {kind}");
    }
    let response = over_tcp(address, &query("api.shop.mesh.", RecordType::A)).await;
    assert_eq!(summary(&response), "NoError [7 A 240.0.0.1]");
    let response = over_tcp(address, &query("example.org.", RecordType::A)).await;
    assert_eq!(summary(&response), "YXDomain []");
    tasks.stop().await;
}

#[tokio::test]
async fn addresses_of_an_unredirected_family_are_omitted() {
    let world = Fixture::new().await;
    world
        .server
        .set("host/api.shop", &host(&["240.0.0.1", "fd00::1"]));
    let proxy = world.start();
    let (tasks, _exits) = tasks();
    let (clients, resolvers) = (
        vec![proxy.xds.clone()],
        DnsUpstreams::from_addresses(Vec::new()),
    );
    let address = serve_redirected(&["240.0.0.0/4"], clients, resolvers, &tasks).await;
    for (kind, expected) in [
        (RecordType::A, "NoError [7 A 240.0.0.1]"),
        (RecordType::AAAA, "NoError [] +soa"),
    ] {
        let response = over_udp(address, &query("api.shop.mesh.", kind)).await;
        assert_eq!(summary(&response), expected, "for {kind}");
    }
    tasks.stop().await;
}

#[tokio::test]
async fn slow_response_does_not_block_pipelined_queries() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let resolvers = DnsUpstreams::from_addresses(vec![silent.local_addr().unwrap()]);
    let (tasks, _exits) = tasks();
    let address = serve(Vec::new(), resolvers, &tasks).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    for name in ["example.org.", "mesh."] {
        send(&mut stream, &query(name, RecordType::A)).await;
    }
    let first = receive(&mut stream).await;
    assert_eq!(first.queries[0].name.to_ascii(), "mesh.");
    tasks.stop().await;
}

#[tokio::test]
async fn oversized_query_closes_its_connection() {
    let (tasks, _exits) = tasks();
    let address = serve(Vec::new(), DnsUpstreams::from_addresses(Vec::new()), &tasks).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut packet = query("mesh.", RecordType::A).to_vec().unwrap();
    packet.resize(usize::from(u16::MAX), 0);
    stream.write_u16(u16::MAX).await.unwrap();
    // The connection may close before the whole packet is sent.
    stream.write_all(&packet).await.ok();
    let response = timeout(Duration::from_secs(10), stream.read_u16());
    assert!(response.await.unwrap().is_err());
    tasks.stop().await;
}

#[tokio::test]
async fn without_control_plane_cached_names_resolve_and_others_servfail() {
    let world = Fixture::new().await;
    world.server.set("host/api.shop", &host(&["240.0.0.1"]));
    let proxy = world.start();
    let (tasks, _exits) = tasks();
    let resolvers = DnsUpstreams::from_addresses(Vec::new());
    let address = serve(vec![proxy.xds.clone()], resolvers, &tasks).await;
    let known = query("api.shop.mesh.", RecordType::A);
    assert_eq!(
        summary(&over_udp(address, &known).await),
        "NoError [7 A 240.0.0.1]"
    );
    drop(world);
    let mut status = proxy.xds.status();
    let lost = status.wait_for(|status| status.controller.is_none());
    timeout(Duration::from_secs(10), lost)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        summary(&over_udp(address, &known).await),
        "NoError [7 A 240.0.0.1]"
    );
    let unknown = query("db.shop.mesh.", RecordType::A);
    assert_eq!(summary(&over_udp(address, &unknown).await), "ServFail []");
    let external = query("example.org.", RecordType::A);
    assert_eq!(summary(&over_udp(address, &external).await), "ServFail []");
    tasks.stop().await;
}

#[tokio::test]
async fn disconnected_workloads_config_is_only_a_fallback() {
    let assert_resolves = async |xds: &XdsHandle, name: &str| {
        let known = xds.host(name, Instant::now() + Duration::from_secs(10));
        assert!(matches!(known.await, XdsLookup::Found(_)), "{name}");
    };
    let before = Fixture::new().await;
    before.server.set("host/api.shop", &host(&["240.0.0.1"]));
    let mut other = host(&["240.0.0.3"]);
    other.name = "host/own.shop".into();
    before.server.set("host/own.shop", &other);
    let stale = before.start();
    assert_resolves(&stale.xds, "api.shop").await;
    assert_resolves(&stale.xds, "own.shop").await;
    drop(before);

    let world = Fixture::new().await;
    world.server.set("host/api.shop", &host(&["240.0.0.2"]));
    let proxy = world.start();
    assert_resolves(&proxy.xds, "api.shop").await;
    let (tasks, _exits) = tasks();
    let clients = vec![stale.xds.clone(), proxy.xds.clone()];
    let address = serve(clients, DnsUpstreams::from_addresses(Vec::new()), &tasks).await;
    let is_stale = || stale.xds.is_disconnected().then_some(());
    eventually("the loss of all controllers", is_stale).await;
    let table = [
        ("api.shop.mesh.", "NoError [7 A 240.0.0.2]"),
        ("own.shop.mesh.", "NoError [7 A 240.0.0.3]"),
        ("db.shop.mesh.", "NXDomain [] +soa"),
    ];
    for (name, expected) in table {
        let response = over_udp(address, &query(name, RecordType::A)).await;
        assert_eq!(summary(&response), expected, "for {name}");
    }
    tasks.stop().await;
}
