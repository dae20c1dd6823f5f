//! A name may stand for several controllers: then each of its addresses is one.

use crate::config::HostPort;
use crate::dns_upstream::Resolvers;
use futures_util::future::join_all;
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::timeout;

/// For one name. The others are asked at the same time, and connecting by the name would take as long again.
const LIMIT: Duration = Duration::from_secs(2);
/// More members than a cluster has, learners included; DNS decides nothing beyond.
const ADDRESSES: usize = 64;

/// The controllers behind `named`, by address where there are several, or where only `resolvers` know the name. One that cannot be
/// looked up is given back as it is, so that whoever connects says why it cannot be reached.
pub(super) async fn addresses(named: &HostPort, resolvers: Option<&Resolvers>) -> Vec<HostPort> {
    let alone = || vec![named.clone()];
    if named.host.parse::<IpAddr>().is_ok() {
        return alone();
    }
    let found = match resolvers {
        Some(resolvers) => asked(resolvers, &named.host).await,
        None => looked_up(named).await,
    };
    let mut all: Vec<HostPort> = Vec::new();
    for address in found.into_iter().take(ADDRESSES) {
        let one = HostPort {
            host: address.to_string(),
            port: named.port,
        };
        if !all.contains(&one) {
            all.push(one);
        }
    }
    match all.len() {
        0 => alone(),
        1 if resolvers.is_none() => alone(),
        _ => all,
    }
}

/// The addresses of a controller, as every program of the host finds them.
pub(crate) async fn looked_up(named: &HostPort) -> Vec<IpAddr> {
    let found = timeout(LIMIT, lookup_host((named.host.as_str(), named.port))).await;
    let found = found.ok().and_then(Result::ok).into_iter().flatten();
    found.map(|address| address.ip()).collect()
}

/// The name is taken as a whole one: no domain is tried behind it.
async fn asked(resolvers: &Resolvers, name: &str) -> Vec<IpAddr> {
    let families = [RecordType::A, RecordType::AAAA];
    let found = join_all(families.map(|family| records(resolvers, name, family))).await;
    found.into_iter().flatten().flatten().collect()
}

async fn records(resolvers: &Resolvers, name: &str, family: RecordType) -> Option<Vec<IpAddr>> {
    let mut name = Name::from_ascii(name).ok()?;
    name.set_fqdn(true);
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    question.queries.push(Query::query(name, family));
    let answer = resolvers.ask(&question.to_vec().ok()?, true).await?;
    let answer = Message::from_vec(&answer).ok()?;
    let records = answer.answers.iter();
    Some(records.filter_map(|one| one.data.ip_addr()).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hickory_proto::op::ResponseCode;
    use hickory_proto::rr::{RData, Record};
    use tokio::net::UdpSocket;

    async fn check(named: &str, resolvers: Option<&Resolvers>, expected: &[&str]) {
        let found = addresses(&named.parse().unwrap(), resolvers).await;
        let shown: Vec<_> = found.iter().map(ToString::to_string).collect();
        assert_eq!(shown, expected, "{named}");
    }

    #[tokio::test]
    async fn what_has_one_address_or_none_keeps_its_name() {
        check("10.0.0.1:4700", None, &["10.0.0.1:4700"]).await;
        check("[fd00::1]:4700", None, &["[fd00::1]:4700"]).await;
        check("nowhere.invalid:4700", None, &["nowhere.invalid:4700"]).await;
    }

    /// A name server that knows one name, by an address of each family.
    async fn server(known: &'static str) -> Resolvers {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, asker) = socket.recv_from(&mut buffer).await.unwrap();
                let asked = Message::from_vec(&buffer[..length]).unwrap();
                let (id, query) = (asked.metadata.id, asked.queries[0].clone());
                let mut answer = Message::error_msg(id, OpCode::Query, ResponseCode::NoError);
                if query.name().to_ascii() == known {
                    let data = match query.query_type() {
                        RecordType::A => RData::A("10.1.0.7".parse().unwrap()),
                        _ => RData::AAAA("fd00::7".parse().unwrap()),
                    };
                    let record = Record::from_rdata(query.name().clone(), 5, data);
                    answer.answers.push(record);
                }
                answer.queries.push(query);
                let answer = answer.to_vec().unwrap();
                socket.send_to(&answer, asker).await.unwrap();
            }
        });
        Resolvers::given(vec![address])
    }

    #[tokio::test]
    async fn name_servers_that_were_named_are_asked_in_the_systems_place() {
        let resolvers = server("maille.invalid.").await;
        let found = ["10.1.0.7:4700", "[fd00::7]:4700"];
        check("maille.invalid:4700", Some(&resolvers), &found).await;
        let same = ["nowhere.invalid:4700"];
        check("nowhere.invalid:4700", Some(&resolvers), &same).await;
    }
}
