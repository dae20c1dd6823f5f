//! The incidents.

use std::time::Duration;

use hyper::StatusCode;
use maille_tests::replica::ReplicaCapacity;
use maille_tests::replica::ReplicaFault::{self, FailsPartly, Hangs, Responds, Slow, Stopped};

use crate::exchange::Exchange;
use crate::incident::Bound::{Completes, NoWorse, Speed, Tenth};
use crate::incident::Traffic::{Requests, Streams};
use crate::incident::{Incident, Network, Protocol, RequestLoad, Setting, StreamLoad};

/// The first row, which measures Maille's healthy overhead.
pub(crate) const BASELINE: &str = "healthy";

/// The incidents of a batch run at the same time. Together they send at most 80 requests a second
/// through each contender, so that two cores do not limit them.
pub(crate) const BATCHES: &[&[Incident]] = &[
    DEGRADED,
    ERRORS,
    HARD_TO_DETECT,
    CAPACITY,
    UPLOADS,
    EXPORTS,
    INTERRUPTIONS,
    DISTANCE,
];

const UNLIMITED: ReplicaCapacity = ReplicaCapacity::UNLIMITED;
const ERROR: ReplicaFault = Responds(StatusCode::INTERNAL_SERVER_ERROR);
const THROTTLES: ReplicaFault = Responds(StatusCode::TOO_MANY_REQUESTS);

const REQUESTS: RequestLoad = RequestLoad {
    protocol: Protocol::Http,
    clients: 1,
    rate: 20.0,
    seconds: 60,
    timeout: Duration::from_secs(3),
    replicas: &[UNLIMITED; 2],
    latency: Duration::from_millis(50),
    fault: |replica, _| (replica == 0).then_some(ERROR),
};

const STREAMS: StreamLoad = StreamLoad {
    protocol: Protocol::Tcp,
    exchanges: &[(10, Exchange::Ping)],
    network: Network::Healthy,
    is_heavy: false,
    setting: None,
};

const DEGRADED: &[Incident] = &[
    Incident {
        name: BASELINE,
        title: "No fault",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            seconds: 30,
            fault: |_, _| None,
            ..REQUESTS
        }),
    },
    Incident {
        name: "slow",
        title: "1 of 2 replicas takes 20 times as long",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            seconds: 30,
            fault: |replica, _| (replica == 0).then_some(Slow(20)),
            ..REQUESTS
        }),
    },
    Incident {
        name: "all-failing",
        title: "Both replicas fail 30% of the requests",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            seconds: 30,
            fault: |_, _| Some(FailsPartly(0.3)),
            ..REQUESTS
        }),
    },
    Incident {
        name: "rolling-restart",
        title: "3 replicas stop in turn, for 5 s each",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            seconds: 30,
            replicas: &[UNLIMITED; 3],
            fault: |replica, second| (second / 5 == replica * 2).then_some(Stopped),
            ..REQUESTS
        }),
    },
];

const ERRORS: &[Incident] = &[
    Incident {
        name: "one-of-two",
        title: "1 of 2 replicas responds with 500",
        bound: Tenth,
        traffic: Requests(REQUESTS),
    },
    Incident {
        name: "one-of-five",
        title: "1 of 5 replicas responds with 500",
        bound: Tenth,
        traffic: Requests(RequestLoad {
            replicas: &[UNLIMITED; 5],
            ..REQUESTS
        }),
    },
    Incident {
        name: "throttling",
        title: "1 of 2 replicas responds with 429",
        bound: Tenth,
        traffic: Requests(RequestLoad {
            fault: |replica, _| (replica == 0).then_some(THROTTLES),
            ..REQUESTS
        }),
    },
    Incident {
        name: "grpc",
        title: "1 of 2 replicas sends `UNAVAILABLE` in trailers",
        bound: Tenth,
        traffic: Requests(RequestLoad {
            protocol: Protocol::Grpc,
            ..REQUESTS
        }),
    },
];

const HARD_TO_DETECT: &[Incident] = &[
    Incident {
        name: "hanging",
        title: "1 of 2 replicas hangs",
        bound: Tenth,
        traffic: Requests(RequestLoad {
            fault: |replica, _| (replica == 0).then_some(Hangs),
            ..REQUESTS
        }),
    },
    Incident {
        name: "long-requests",
        title: "1 of 2 responds with 500; a success takes 10 s",
        bound: Tenth,
        traffic: Requests(RequestLoad {
            timeout: Duration::from_secs(14),
            latency: Duration::from_secs(10),
            ..REQUESTS
        }),
    },
    Incident {
        name: "flapping",
        title: "1 of 2 responds with 500 for 5 s in every 10 s",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            fault: |replica, second| (replica == 0 && second % 10 < 5).then_some(ERROR),
            ..REQUESTS
        }),
    },
    Incident {
        name: "rare-clients",
        title: "1 of 2 responds with 500; 20 clients send every 5 s",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            clients: 20,
            rate: 0.2,
            ..REQUESTS
        }),
    },
];

const CAPACITY: &[Incident] = &[
    Incident {
        name: "overload",
        title: "The load is 1.5 times the capacity",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            seconds: 30,
            replicas: &[ReplicaCapacity {
                workers: 2,
                backlog: 4,
            }; 2],
            latency: Duration::from_millis(300),
            fault: |_, _| None,
            ..REQUESTS
        }),
    },
    Incident {
        name: "little-headroom",
        title: "1 of 2 fails 20%; the other can bear 80% of the load",
        bound: NoWorse,
        traffic: Requests(RequestLoad {
            seconds: 30,
            replicas: &[ReplicaCapacity {
                workers: 8,
                backlog: 0,
            }; 2],
            latency: Duration::from_millis(500),
            fault: |replica, _| (replica == 0).then_some(FailsPartly(0.2)),
            ..REQUESTS
        }),
    },
];

const UPLOADS: &[Incident] = &[Incident {
    name: "queued-uploads",
    title: "200 uploads of 8 MiB wait for 4 workers",
    bound: NoWorse,
    traffic: Streams(StreamLoad {
        protocol: Protocol::Http,
        exchanges: &[(200, Exchange::Upload)],
        is_heavy: true,
        ..STREAMS
    }),
}];

const EXPORTS: &[Incident] = &[Incident {
    name: "slow-readers",
    title: "6 slow readers of 30-byte chunks, beside a POST",
    bound: NoWorse,
    traffic: Streams(StreamLoad {
        protocol: Protocol::Http,
        exchanges: &[(1, Exchange::LongPost), (6, Exchange::Export)],
        is_heavy: true,
        ..STREAMS
    }),
}];

const INTERRUPTIONS: &[Incident] = &[
    Incident {
        name: "short-pause",
        title: "New connections during a network pause of 1.2 s",
        bound: NoWorse,
        traffic: Streams(StreamLoad {
            network: Network::PausesFirst(Duration::from_millis(1_200)),
            ..STREAMS
        }),
    },
    Incident {
        name: "reset",
        title: "A reset follows 600 kB for a slow reader",
        bound: NoWorse,
        traffic: Streams(StreamLoad {
            exchanges: &[(4, Exchange::Reset)],
            ..STREAMS
        }),
    },
    Incident {
        name: "long-pause",
        title: "A network pause of 6 s during POSTs of 12 s",
        bound: Completes,
        traffic: Streams(StreamLoad {
            protocol: Protocol::Http,
            exchanges: &[(4, Exchange::LongPost)],
            network: Network::PausesLater(Duration::from_secs(6)),
            ..STREAMS
        }),
    },
    Incident {
        name: "lost-peer",
        title: "Both ends of an idle connection must detect a partition",
        bound: Completes,
        traffic: Streams(StreamLoad {
            exchanges: &[(1, Exchange::Idle)],
            network: Network::Fails,
            setting: Some(Setting {
                section: "tcp",
                field: "deadPeerTimeout",
                value: "10s",
            }),
            ..STREAMS
        }),
    },
];

const DISTANCE: &[Incident] = &[Incident {
    name: "distant",
    title: "A transfer of 200 MB at a round trip of 80 ms",
    bound: Speed(0.8),
    traffic: Streams(StreamLoad {
        exchanges: &[(1, Exchange::Download)],
        network: Network::Distant,
        is_heavy: true,
        ..STREAMS
    }),
}];
