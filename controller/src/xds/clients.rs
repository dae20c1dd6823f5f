//! What is known of every stream at this controller: who it is, what it has acknowledged, what it rejected.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use xds_api::maille::v1::Proxy;

use super::session::Session;
use crate::pki;
use crate::tls::Link;

/// A client that is not done with a change after this long is stuck, not slow.
const SLOW: Duration = Duration::from_secs(30);

/// Numbers of streams that somebody should look at.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Troubled {
    /// The client takes a change in for too long.
    pub behind: u64,
    /// It refuses something that it was sent.
    pub refusing: u64,
    /// It reads an earlier feature level than the mesh's.
    pub older: u64,
}

/// What does not change while a stream lives.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    /// `<namespace>/<workload>`.
    pub(crate) node: String,
    pub(crate) agent: String,
    pub(crate) version: String,
    pub(crate) spiffe_id: String,
    /// Unix seconds.
    pub(crate) certificate_not_after: i64,
}

/// What does.
#[derive(Debug)]
struct Live {
    clean_through: u64,
    answered_through: u64,
    refused_through: u64,
    /// Since when it has not got on: something is unacknowledged or rejected; `None` where nothing is.
    behind_since: Option<Instant>,
    nack: String,
    resources: u64,
    resource_bytes: u64,
    older: Option<u32>,
    /// Since when the connection has had something to send and has not asked for more.
    given_at: Option<Instant>,
    /// When the stream wants to be called, whatever happens until then.
    call_at: Instant,
}

#[derive(Debug)]
struct Record {
    client: Client,
    link: Link,
    connected_at: i64,
    live: Mutex<Live>,
    /// Whether the stream was called and has not looked yet, and how it is woken for that.
    called: AtomicBool,
    waker: AtomicWaker,
}

impl Record {
    /// Has the stream look at what there is for all, or at the clock.
    fn call(&self) {
        self.called.store(true, Ordering::Release);
        self.waker.wake();
    }

    fn live(&self) -> MutexGuard<'_, Live> {
        self.live
            .lock()
            .expect("nobody panics while holding a stream's record")
    }
}

/// All streams of this controller.
#[derive(Debug)]
pub(crate) struct Roster {
    controller: String,
    next: AtomicU64,
    records: Mutex<BTreeMap<u64, Arc<Record>>>,
}

impl Roster {
    pub(crate) fn new(controller: &str) -> Self {
        Self {
            controller: controller.to_owned(),
            next: AtomicU64::new(0),
            records: Mutex::default(),
        }
    }

    /// Notes a stream until the returned value is dropped.
    pub(crate) fn enter(self: &Arc<Self>, client: Client, link: Link) -> Entry {
        let now = Instant::now();
        let live = Live {
            clean_through: 0,
            answered_through: 0,
            refused_through: 0,
            behind_since: Some(now),
            nack: String::new(),
            resources: 0,
            resource_bytes: 0,
            older: None,
            given_at: None,
            call_at: now,
        };
        let record = Arc::new(Record {
            client,
            link,
            connected_at: pki::now(),
            live: Mutex::new(live),
            // It has seen nothing yet.
            called: AtomicBool::new(true),
            waker: AtomicWaker::new(),
        });
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.records().insert(id, record.clone());
        Entry {
            roster: self.clone(),
            id,
            record,
        }
    }

    /// How many streams there are.
    pub(crate) fn len(&self) -> usize {
        self.records().len()
    }

    /// How many need somebody.
    pub(crate) fn troubled(&self) -> Troubled {
        let mut troubled = Troubled::default();
        for record in self.records().values() {
            let live = record.live();
            let is_refusing = !live.nack.is_empty();
            let is_slow = live
                .behind_since
                .is_some_and(|since| since.elapsed() > SLOW);
            troubled.behind += u64::from(is_slow && !is_refusing);
            troubled.refusing += u64::from(is_refusing);
            troubled.older += u64::from(live.older.is_some());
        }
        troubled
    }

    /// Tells the connections of so many streams to leave, of those first that have been here longest: who has come from another controller just
    /// now is not sent on. Answers how many there were.
    pub(crate) fn send_away(&self, count: usize) -> usize {
        let leaving: Vec<Arc<Record>> = self.records().values().take(count).cloned().collect();
        for record in &leaving {
            record.link.leave();
            record.call();
        }
        leaving.len()
    }

    /// Calls every stream.
    pub(crate) fn call_all(&self) {
        self.all().iter().for_each(|record| record.call());
    }

    /// Calls the streams that want it by now. Those whose connection has taken nothing for `patience` lose it; answers their nodes.
    pub(crate) fn look(&self, now: Instant, patience: Duration) -> Vec<String> {
        let mut stuck = Vec::new();
        for record in self.all() {
            let mut live = record.live();
            if live.given_at.is_some_and(|since| now > since + patience) {
                live.given_at = None;
                record.link.leave();
                stuck.push(record.client.node.clone());
            }
            // Its connection may have been told to leave for another stream's sake.
            if now >= live.call_at || record.link.is_leaving() {
                record.call();
            }
        }
        stuck
    }

    /// Every stream's client, by node.
    pub(crate) fn proxies(&self) -> Vec<Proxy> {
        let all = self.all();
        let mut proxies: Vec<Proxy> = all.iter().map(|record| self.proxy(record)).collect();
        proxies.sort_by(|one, other| one.node.cmp(&other.node));
        proxies
    }

    fn proxy(&self, record: &Record) -> Proxy {
        let live = record.live();
        let client = &record.client;
        Proxy {
            node: client.node.clone(),
            kind: client.agent.clone(),
            version: client.version.clone(),
            spiffe_id: client.spiffe_id.clone(),
            controller: self.controller.clone(),
            clean_through: live.clean_through,
            behind_seconds: live
                .behind_since
                .map_or(0, |since| since.elapsed().as_secs()),
            last_nack: live.nack.clone(),
            certificate_not_after: client.certificate_not_after,
            resources: live.resources,
            resource_bytes: live.resource_bytes,
            connected_at: record.connected_at,
            answered_through: live.answered_through,
            refused_through: live.refused_through,
            older_level: live.older.unwrap_or(0),
        }
    }

    /// Without keeping anybody waiting who comes or goes.
    fn all(&self) -> Vec<Arc<Record>> {
        self.records().values().cloned().collect()
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Record>>> {
        self.records
            .lock()
            .expect("nobody panics while holding the roster")
    }
}

/// One stream's place in the roster. Leaves it when dropped.
#[derive(Debug)]
pub(crate) struct Entry {
    roster: Arc<Roster>,
    id: u64,
    record: Arc<Record>,
}

impl Entry {
    /// `<namespace>/<workload>`.
    pub(crate) fn node(&self) -> &str {
        &self.record.client.node
    }

    /// What the client calls itself.
    pub(crate) fn agent(&self) -> &str {
        &self.record.client.agent
    }

    /// Whether the stream was called since it last asked. Whoever calls it from now on wakes this task.
    pub(crate) fn is_called(&self, task: &Waker) -> bool {
        self.record.waker.register(task);
        self.record.called.swap(false, Ordering::AcqRel)
    }

    /// Takes over where the stream stands, once there is nothing more to say. It wants to be called at `call_at`.
    pub(crate) fn update(&self, session: &Session, now: Instant, call_at: Instant) {
        let (answers, nack) = (session.answers(), session.nack());
        let clean = session.is_idle() && nack.is_none();
        let mut live = self.record.live();
        let gets_on = answers.clean_through() > live.clean_through;
        live.clean_through = answers.clean_through();
        live.answered_through = answers.through();
        live.refused_through = answers.refused_through();
        live.behind_since = match live.behind_since {
            _ if clean => None,
            Some(since) if !gets_on => Some(since),
            _ => Some(now),
        };
        live.nack = nack.unwrap_or_default();
        live.resources = session.held() as u64;
        live.older = session.older();
        live.given_at = None;
        live.call_at = call_at;
    }

    /// Notes that the connection gets something to send.
    pub(crate) fn gives(&self, now: Instant) {
        let mut live = self.record.live();
        live.given_at = Some(now);
        live.behind_since.get_or_insert(now);
    }

    /// Counts bytes of resources that were sent.
    pub(crate) fn sent(&self, bytes: u64) {
        self.record.live().resource_bytes += bytes;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.roster.records().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::task::noop_waker_ref;
    use tokio_util::sync::CancellationToken;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    fn enter(roster: &Arc<Roster>) -> (Entry, Link) {
        let link = Link::new(&CancellationToken::new());
        let client = Client {
            node: "shop/web-1".to_owned(),
            agent: String::new(),
            version: String::new(),
            spiffe_id: String::new(),
            certificate_not_after: 0,
        };
        (roster.enter(client, link.clone()), link)
    }

    #[test]
    fn a_stream_looks_at_first_and_once_a_call() {
        let roster = Arc::new(Roster::new("c1"));
        let (entry, link) = enter(&roster);
        let is_called = || entry.is_called(noop_waker_ref());
        assert!(is_called());
        assert!(!is_called());
        roster.call_all();
        roster.call_all();
        assert!(is_called());
        assert!(!is_called());
        roster.look(Instant::now(), PATIENCE);
        assert!(is_called(), "it is time");
        assert_eq!(roster.send_away(1), 1);
        assert!(is_called() && link.is_leaving());
    }

    #[test]
    fn a_connection_that_takes_nothing_is_lost_once() {
        let roster = Arc::new(Roster::new("c1"));
        let (entry, link) = enter(&roster);
        let now = Instant::now();
        let look = |after: Duration| roster.look(now + after, PATIENCE);
        assert!(look(PATIENCE * 2).is_empty(), "it has got nothing");
        entry.gives(now);
        assert!(look(PATIENCE).is_empty());
        assert!(!link.is_leaving());
        assert_eq!(look(PATIENCE * 2), ["shop/web-1"]);
        assert!(link.is_leaving());
        assert!(look(PATIENCE * 3).is_empty());
    }
}
