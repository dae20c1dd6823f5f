//! The workloads of a synthetic mesh, and the calls between them. Pure and deterministic.

use std::collections::BTreeMap;

use anyhow::ensure;

use crate::cluster::TRUST_DOMAIN;

/// The port of every workload.
pub(super) const PORT: u32 = 8080;
/// The workloads that share an identity. One caller may register a burst of 64 instances.
const WORKLOADS_PER_ACCOUNT: usize = 50;
/// The growth from one layer of a namespace to the next.
const FAN_OUT: usize = 3;
/// Among this many edges, one fails, one is denied and one is plaintext.
const ANOMALY_PERIOD: usize = 47;
const NAMESPACES: &str = "shop payments search accounts shipping media analytics support";
/// Ordered from the first layer to the last.
const WORKLOADS: &str = "gateway web checkout api cart catalog orders pricing inventory users \
    reviews billing sessions ledger mailer ranking indexer images queue cache";

#[derive(Debug, Clone)]
pub(super) struct SyntheticWorkload {
    pub(super) namespace: String,
    pub(super) name: String,
    /// The name of its Service.
    pub(super) app: String,
    pub(super) account: String,
    pub(super) address: String,
}

impl SyntheticWorkload {
    pub(super) fn identity(&self) -> String {
        let (namespace, account) = (&self.namespace, &self.account);
        format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/sa/{account}")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EdgeKind {
    Healthy,
    /// A quarter of the requests fail.
    Failing,
    Denied,
    /// An address outside the mesh calls the server, in place of the client.
    Plaintext,
}

/// The calls from one workload to another, which are given by their indexes.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallEdge {
    pub(super) number: usize,
    pub(super) client: usize,
    pub(super) server: usize,
    pub(super) kind: EdgeKind,
}

/// An acyclic graph. Each namespace has layers of 1, 3, 9 and more workloads.
#[derive(Debug)]
pub(super) struct CallGraph {
    pub(super) workloads: Vec<SyntheticWorkload>,
    pub(super) edges: Vec<CallEdge>,
}

impl CallGraph {
    pub(super) fn generate(
        namespaces: usize,
        workloads: usize,
        edges: usize,
    ) -> anyhow::Result<Self> {
        ensure!(
            (1..=workloads).contains(&namespaces),
            "cannot spread {workloads} workloads over {namespaces} namespaces"
        );
        let mut pairs = Vec::new();
        for server in 0..workloads {
            pairs.extend((0..server).map(|it| (rank(namespaces, it, server), it, server)));
        }
        ensure!(
            edges <= pairs.len(),
            "{workloads} workloads have at most {} edges, not {edges}",
            pairs.len()
        );
        pairs.sort_unstable();
        let numbered = pairs.into_iter().take(edges).enumerate();
        let edges = numbered.map(|(number, (_, client, server))| CallEdge {
            number,
            client,
            server,
            kind: match number % ANOMALY_PERIOD {
                1 => EdgeKind::Failing,
                4 => EdgeKind::Denied,
                5 => EdgeKind::Plaintext,
                _ => EdgeKind::Healthy,
            },
        });
        Ok(Self {
            workloads: (0..workloads).map(|it| workload(namespaces, it)).collect(),
            edges: edges.collect(),
        })
    }

    /// Returns the indexes of the workloads, by namespace and service account.
    pub(super) fn accounts(&self) -> BTreeMap<(&str, &str), Vec<usize>> {
        let mut accounts: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        for (index, workload) in self.workloads.iter().enumerate() {
            let key = (workload.namespace.as_str(), workload.account.as_str());
            accounts.entry(key).or_default().push(index);
        }
        accounts
    }
}

fn workload(namespaces: usize, index: usize) -> SyntheticWorkload {
    let position = index / namespaces;
    SyntheticWorkload {
        namespace: nth_name(NAMESPACES, index % namespaces),
        name: nth_name(WORKLOADS, position),
        app: nth_name(WORKLOADS, position),
        account: nth_name("apps", position / WORKLOADS_PER_ACCOUNT),
        // RFC 2544 reserves 198.18.0.0/15 for benchmarks.
        address: format!("198.18.{}.{}", index / 250, index % 250 + 1),
    }
}

/// Returns one of the words. They repeat with a suffix: `cart`, then `cart-2`.
fn nth_name(words: &str, index: usize) -> String {
    let words: Vec<&str> = words.split_whitespace().collect();
    let word = words[index % words.len()];
    match index / words.len() {
        0 => word.to_owned(),
        round => format!("{word}-{}", round + 1),
    }
}

/// Ranks a pair of workloads. The pairs with the lowest ranks become edges: first a tree that
/// connects each namespace, then mostly calls to the next layer of the same namespace.
fn rank(namespaces: usize, client: usize, server: usize) -> u64 {
    let (from, to) = (client / namespaces, server / namespaces);
    let is_local = client % namespaces == server % namespaces;
    if is_local && from == (to - 1) / FAN_OUT {
        return 0;
    }
    let layer = |position: usize| ((FAN_OUT - 1) * position + 1).ilog(FAN_OUT);
    let by_layer: u64 = match layer(to) - layer(from) {
        0 => 200,
        1 => 1,
        _ => 10,
    };
    let by_namespace = if is_local { 1 } else { 6 * namespaces as u64 };
    (1 + (hash(((client as u64) << 32) | server as u64) >> 40)) * by_layer * by_namespace
}

/// Scrambles a number, as SplitMix64 does.
pub(super) fn hash(number: u64) -> u64 {
    let mut bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
