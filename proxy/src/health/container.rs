//! The probes of a pod's containers: the kubelet asks the proxy, and the proxy the application.

use super::probe::{self, Failure};
use super::{grpc, kubelet};
use crate::config::{ContainerProbe, Question};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// What comes before the names of container and probe in a path.
const PATH: &str = "/probe/";
/// So much before the kubelet stops waiting it is told what is wrong.
const HEAD_START: Duration = Duration::from_millis(20);

/// An error is why the application is not well.
type Answer = Result<(), Arc<str>>;

/// The probes that are configured, by `<container>/<kind>`.
#[derive(Debug, Default)]
pub struct Probes {
    all: BTreeMap<String, Probe>,
}

#[derive(Debug)]
struct Probe {
    question: Arc<Question>,
    pod: IpAddr,
    limit: Duration,
    /// The question that is under way: whoever asks meanwhile gets the same answer, so that no flood of requests reaches the
    /// application.
    asking: Mutex<Option<WeakShared<BoxFuture<'static, Answer>>>>,
}

impl Probes {
    /// Of the containers of the pod that has this address.
    pub fn new(pod: IpAddr, configured: &[ContainerProbe]) -> Self {
        let probe = |one: &ContainerProbe| {
            let probe = Probe {
                question: Arc::new(one.question.clone()),
                pod,
                limit: one.timeout.saturating_sub(HEAD_START),
                asking: Mutex::default(),
            };
            (format!("{}/{}", one.container, one.kind), probe)
        };
        Self {
            all: configured.iter().map(probe).collect(),
        }
    }

    /// Asks the application what `path` stands for. None: there is no such probe.
    pub fn ask(&self, path: &str) -> Option<impl Future<Output = Answer> + Send + use<>> {
        let probe = self.all.get(path.strip_prefix(PATH)?)?;
        Some(probe.ask())
    }
}

impl Probe {
    fn ask(&self) -> Shared<BoxFuture<'static, Answer>> {
        let mut asking = self.asking.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(asked) = asking.as_ref().and_then(WeakShared::upgrade) {
            return asked;
        }
        let (question, pod, limit) = (self.question.clone(), self.pod, self.limit);
        let asked = async move {
            let answer = tokio::time::timeout(limit, ask(&question, pod)).await;
            answer
                .unwrap_or(Err(Failure::Timeout(limit)))
                .map_err(|failure| failure.to_string().into())
        };
        let asked = asked.boxed().shared();
        *asking = asked.downgrade();
        asked
    }
}

async fn ask(question: &Question, pod: IpAddr) -> Result<(), Failure> {
    match question {
        Question::Http(question) => kubelet::http(question, pod).await,
        Question::Tcp { port } => probe::tcp(&places(pod, *port)[..]).await,
        Question::Grpc { port, service } => {
            let [first, others @ ..] = places(pod, *port);
            let mut answer = grpc::check(first, service).await;
            for other in others {
                if !matches!(answer, Err(Failure::Connect(_))) {
                    break;
                }
                answer = grpc::check(other, service).await;
            }
            answer
        }
    }
}

/// Where an application of the pod may listen: where the kubelet would have asked it, and where only the proxy reaches it.
pub(super) fn places(pod: IpAddr, port: u16) -> [SocketAddr; 3] {
    let all = [pod, Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    all.map(|ip| SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::config::ProbeKind;
    use tokio::net::TcpListener;

    fn probes(question: Question, timeout: Duration) -> Probes {
        let probe = ContainerProbe {
            container: "app".parse().unwrap(),
            kind: ProbeKind::Readiness,
            timeout,
            question,
        };
        Probes::new(Ipv4Addr::LOCALHOST.into(), &[probe])
    }

    #[tokio::test]
    async fn only_what_is_configured_is_asked() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let probes = probes(Question::Tcp { port }, Duration::from_secs(5));
        for path in [
            "/probe/app/liveness",
            "/probe/app",
            "/probe/",
            "/app/readiness",
        ] {
            assert!(probes.ask(path).is_none(), "{path}");
        }
        let answer = probes.ask("/probe/app/readiness").unwrap().await;
        assert_eq!(answer, Ok(()));
        drop(listener);
        let answer = probes.ask("/probe/app/readiness").unwrap().await;
        assert!(answer.unwrap_err().contains("refused"));
    }

    #[tokio::test]
    async fn one_question_at_a_time_reaches_the_application_and_ends_in_time() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let question = Question::Grpc {
            port,
            service: String::new(),
        };
        let probes = probes(question, Duration::from_millis(220));
        let ask = || probes.ask("/probe/app/readiness").unwrap();
        let all = futures_util::future::join_all([ask(), ask(), ask()]).await;
        for answer in all {
            assert_eq!(answer.unwrap_err().as_ref(), "timed out after 200ms");
        }
        drop(listener.accept().await.unwrap());
        let more = tokio::time::timeout(Duration::from_millis(20), listener.accept());
        assert!(more.await.is_err(), "there was a second question");
    }
}
