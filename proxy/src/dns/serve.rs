//! The sockets: UDP and TCP on each address.

use super::message::{Known, Question, Target, read};
use super::{Counters, Outcome};
use crate::config::Bind;
use crate::dns_upstream::Resolvers;
use crate::metrics::Metrics;
use crate::net::{self, Kept};
use crate::snapshot::{Directory, Host};
use crate::supervise::Tasks;
use crate::xds::{Answer, Xds};
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use ipnet::IpNet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// Questions at once, over both transports. A host asks a few at a time; more than this is a loop or a flood.
const QUESTIONS: usize = 1_024;
/// Of them, those that are passed on: silent name servers must not keep out the names of the mesh.
const PASSED_ON: usize = 768;
/// TCP connections at once.
const CONNECTIONS: usize = 128;
/// Questions of one connection at once: a resolver may send all that it has over one.
const PIPELINED: usize = 32;
/// A connection without a question for so long is closed.
const IDLE: Duration = Duration::from_secs(10);
/// For the control plane to say what a name is; the C library asks again after 5 s.
const RESOLVE_LIMIT: Duration = Duration::from_secs(2);
/// Updates of a hundred records and Kerberos' tickets need less. Over UDP what is larger is cut, over TCP it ends its connection: thousands may wait at once.
const PACKET: usize = 8_192;

/// An address cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} for DNS ({transport}); check whether another process uses the address, or set listen.dns to a free one, or to [] to disable DNS"
)]
pub struct BindError {
    address: SocketAddr,
    transport: &'static str,
    source: io::Error,
}

/// Binds every address and starts answering from what any of the host's workloads is told. A v6 address that is only there by default may be missing.
/// Of a family without `virtual_ranges` no address is told: it is not redirected, and a program that tries it first would wait in vain.
pub async fn start(
    binds: &[Bind],
    kept: &Kept,
    told: Vec<Xds>,
    resolvers: Resolvers,
    virtual_ranges: &[IpNet],
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<(), BindError> {
    let server = Server {
        told: told.into(),
        resolvers,
        virtual_ranges: virtual_ranges.into(),
        counters: Counters::new(metrics),
        questions: Arc::new(Semaphore::new(QUESTIONS)),
        passed_on: Arc::new(Semaphore::new(PASSED_ON)),
        connections: Arc::new(Semaphore::new(CONNECTIONS)),
        tasks: tasks.clone(),
    };
    for bind in binds {
        match sockets(bind.address, kept).await {
            Ok((udp, tcp)) => {
                info!(address = %bind.address, "listening for DNS queries");
                tasks.vital("dns over udp", server.clone().serve_udp(udp));
                tasks.vital("dns over tcp", server.clone().serve_tcp(tcp));
            }
            Err(error) if !bind.required => {
                warn!(address = %bind.address, error = %error.source, "cannot listen on an optional DNS address; skipping it");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn sockets(address: SocketAddr, kept: &Kept) -> Result<(UdpSocket, TcpListener), BindError> {
    let failed = |transport| {
        move |source| BindError {
            address,
            transport,
            source,
        }
    };
    let udp = kept.bind_udp(address).await.map_err(failed("UDP"))?;
    let tcp = kept.listen(address, false).map_err(failed("TCP"))?;
    Ok((udp, tcp))
}

#[derive(Clone)]
struct Server {
    told: Arc<[Xds]>,
    resolvers: Resolvers,
    virtual_ranges: Arc<[IpNet]>,
    counters: Counters,
    questions: Arc<Semaphore>,
    passed_on: Arc<Semaphore>,
    connections: Arc<Semaphore>,
    tasks: Tasks,
}

impl Server {
    async fn serve_udp(self, socket: UdpSocket) {
        let stopping = self.tasks.stopping();
        let socket = Arc::new(socket);
        let mut buffer = vec![0; PACKET];
        loop {
            let received = tokio::select! {
                () = stopping.cancelled() => return,
                received = socket.recv_from(&mut buffer) => received,
            };
            // An error is an ICMP message about an earlier answer: nothing to do with this question.
            let Ok((length, asker)) = received else {
                continue;
            };
            let Ok(permit) = Arc::clone(&self.questions).try_acquire_owned() else {
                self.counters.count(Outcome::Dropped);
                continue;
            };
            let packet = buffer[..length].to_vec();
            let (server, socket) = (self.clone(), Arc::clone(&socket));
            self.tasks.spawn(async move {
                if let Some(answer) = server.answer(&packet, true).await {
                    // Whoever asked and is gone needs no answer.
                    socket.send_to(&answer, asker).await.ok();
                }
                drop(permit);
            });
        }
    }

    async fn serve_tcp(self, listener: TcpListener) {
        let stopping = self.tasks.stopping();
        loop {
            let (stream, _) = tokio::select! {
                () = stopping.cancelled() => return,
                accepted = net::accept(&listener) => accepted,
            };
            let Ok(permit) = Arc::clone(&self.connections).try_acquire_owned() else {
                self.counters.count(Outcome::Dropped);
                continue;
            };
            let (server, stopping) = (self.clone(), stopping.clone());
            self.tasks.spawn(async move {
                tokio::select! {
                    () = stopping.cancelled() => {}
                    // The asker's end, whatever its way, is the end of this.
                    _ = server.serve_connection(stream) => {}
                }
                drop(permit);
            });
        }
    }

    /// Answers go out as they are found: a slow one keeps back none behind it (RFC 7766 §6.2.1.1).
    async fn serve_connection(self, connection: TcpStream) -> io::Result<()> {
        let (reader, mut writer) = connection.into_split();
        let packets = stream::unfold(reader, |mut reader| async move {
            let packet = read_framed(&mut reader).await.ok()?;
            Some((packet, reader))
        });
        let answers = packets.map(move |packet| self.clone().answer_framed(packet));
        let mut answers = pin!(answers.buffer_unordered(PIPELINED));
        while let Some(Some(answer)) = answers.next().await {
            let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
            let framed = [&length.to_be_bytes()[..], &answer].concat();
            timeout(IDLE, writer.write_all(&framed)).await??;
        }
        Ok(())
    }

    async fn answer_framed(self, packet: Vec<u8>) -> Option<Vec<u8>> {
        let _permit = self.questions.acquire().await.ok()?;
        self.answer(&packet, false).await
    }

    /// The answer to one packet. `None`: it deserves none.
    async fn answer(&self, packet: &[u8], udp: bool) -> Option<Vec<u8>> {
        let question = match read(packet) {
            Ok(question) => question,
            Err(answer) => {
                self.counters.count(Outcome::Refused);
                return answer;
            }
        };
        let (outcome, answer) = match question.target() {
            Target::Service(name) => self.service(&question, &name, udp).await,
            Target::Node => (Outcome::Answered, question.answer(Known::Nothing, udp)),
            Target::Nothing => (Outcome::Missing, question.answer(Known::Missing, udp)),
            Target::Address(address) => match self.named(address) {
                Some(host) => {
                    let known = Known::Named(&host);
                    (Outcome::Answered, question.answer(known, udp))
                }
                None => self.pass_on(&question, packet, udp).await,
            },
            Target::Elsewhere => self.pass_on(&question, packet, udp).await,
        };
        self.counters.count(outcome);
        answer
    }

    async fn pass_on(
        &self,
        question: &Question,
        packet: &[u8],
        udp: bool,
    ) -> (Outcome, Option<Vec<u8>>) {
        let Ok(_permit) = self.passed_on.try_acquire() else {
            return (Outcome::Dropped, None);
        };
        match self.resolvers.ask(packet, udp).await {
            Some(answer) => (Outcome::Forwarded, Some(answer)),
            None => (
                Outcome::Unavailable,
                question.answer(Known::Unavailable, udp),
            ),
        }
    }

    async fn service(
        &self,
        question: &Question,
        name: &str,
        udp: bool,
    ) -> (Outcome, Option<Vec<u8>>) {
        match self.host(name).await {
            Answer::Found(host) => {
                let host = self.redirected(host);
                (Outcome::Answered, question.answer(Known::Host(&host), udp))
            }
            Answer::Missing => (Outcome::Missing, question.answer(Known::Missing, udp)),
            Answer::Unavailable => (
                Outcome::Unavailable,
                question.answer(Known::Unavailable, udp),
            ),
        }
    }

    /// A service with those of its addresses that lead to it from here.
    fn redirected(&self, mut host: Arc<Host>) -> Arc<Host> {
        let is_redirected = |address: &IpAddr| {
            let mut ranges = self.virtual_ranges.iter();
            ranges.any(|range| range.addr().is_ipv4() == address.is_ipv4())
        };
        if !host.addresses.iter().all(is_redirected) {
            Arc::make_mut(&mut host).addresses.retain(is_redirected);
        }
        host
    }

    /// Who has a virtual address, of those whose names were asked for here: Java and Kerberos look back from it for a server's full name.
    fn named(&self, address: IpAddr) -> Option<Arc<Host>> {
        self.told.iter().find_map(|xds| {
            let told = xds.current();
            let mut hosts = told.hosts.values();
            hosts
                .find(|host| host.addresses.contains(&address))
                .cloned()
        })
    }

    /// What the workloads know of a name. One that has lost its controllers for long, as where its certificate is revoked, knows what was: it is heard
    /// where no other has the name.
    async fn host(&self, name: &str) -> Answer<Arc<Host>> {
        // Who has been told nothing at all, for want of a certificate, would make the others' names wait.
        let told = |xds: &&Xds| xds.snapshots().borrow().inbound.is_some();
        let told = self.told.iter().filter(told);
        let (alone, current): (Vec<_>, Vec<_>) = told.partition(|xds| xds.is_alone());
        if current.is_empty() {
            let all = self.told.iter().collect();
            return ask(if alone.is_empty() { all } else { alone }, name).await;
        }
        let answer = ask(current, name).await;
        if matches!(answer, Answer::Found(_)) {
            return answer;
        }
        let name = format!("host/{name}");
        let mut held = alone.into_iter().map(Xds::current);
        let held = held.find_map(|told| told.hosts.get(name.as_str()).cloned());
        held.map_or(answer, Answer::Found)
    }
}

/// A packet behind its length, as TCP carries it.
async fn read_framed(reader: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    let length = usize::from(timeout(IDLE, reader.read_u16()).await??);
    if length > PACKET {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut packet = vec![0; length];
    timeout(IDLE, reader.read_exact(&mut packet)).await??;
    Ok(packet)
}

/// The first answer that knows the name: an address is the same for all that see it. There is no such name where all say so.
async fn ask(told: Vec<&Xds>, name: &str) -> Answer<Arc<Host>> {
    let deadline = Instant::now() + RESOLVE_LIMIT;
    let mut answers: FuturesUnordered<_> = told
        .into_iter()
        .map(|xds| xds.host(name, deadline))
        .collect();
    let mut missing = true;
    while let Some(answer) = answers.next().await {
        match answer {
            Answer::Found(host) => return Answer::Found(host),
            Answer::Missing => {}
            Answer::Unavailable => missing = false,
        }
    }
    match missing {
        true => Answer::Missing,
        false => Answer::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Labels;
    use super::*;
    use crate::fakes::eventually;
    use crate::supervise::tasks;

    /// For the address of `a`.
    const ELSEWHERE: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
    /// For the address of `mesh`.
    const OURS: &[u8] = b"\0\x02\x01\0\0\x01\0\0\0\0\0\0\x04mesh\0\0\x01\0\x01";

    async fn socket() -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = socket.local_addr().expect("an address");
        (socket, address)
    }

    #[tokio::test]
    async fn silent_name_servers_leave_room_for_names_of_the_mesh() {
        let (_silent, resolver) = socket().await;
        let (listener, address) = socket().await;
        let (tasks, _endings) = tasks();
        let counters = Counters::default();
        let server = Server {
            told: Arc::new([]),
            resolvers: Resolvers::given(vec![resolver]),
            virtual_ranges: Arc::new([]),
            counters: counters.clone(),
            questions: Arc::new(Semaphore::new(2)),
            passed_on: Arc::new(Semaphore::new(1)),
            connections: Arc::new(Semaphore::new(0)),
            tasks: tasks.clone(),
        };
        tasks.spawn(server.serve_udp(listener));
        let (asker, _) = socket().await;
        for _ in 0..2 {
            asker.send_to(ELSEWHERE, address).await.expect("it is sent");
        }
        let outcome = Outcome::Dropped;
        let dropped = || counters.questions.get(&Labels { outcome }).map(|_| ());
        eventually("a question too many", dropped).await;
        asker.send_to(OURS, address).await.expect("it is sent");
        let mut answer = [0; 512];
        let received = timeout(Duration::from_secs(10), asker.recv(&mut answer));
        received.await.expect("an answer").expect("an answer");
        assert_eq!(answer[..2], OURS[..2]);
    }
}
