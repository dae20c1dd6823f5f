//! The pods of a list, held in compact form until the list is complete.
//!
//! A new leader lists every pod, although the state already has nearly all of them. Encoded, a pod
//! takes a sixth of the memory.

use prost::Message;

use controller_model::{Instance, Labels};

/// Pods in the order of the list.
#[derive(Debug, Default)]
pub(super) struct PodList(Vec<Box<[u8]>>);

impl PodList {
    pub(super) fn push(&mut self, pod: &Instance) {
        self.0.push(pod.encode_to_vec().into());
    }

    /// Decodes one pod at a time. Lists are sorted by name, so replicas are adjacent and can share
    /// their labels.
    pub(super) fn into_pods(self) -> impl ExactSizeIterator<Item = Instance> {
        let mut labels = Labels::default();
        self.0.into_iter().map(move |bytes| {
            let mut pod = Instance::decode(&*bytes).expect("`push` encoded an instance");
            pod.shrink_to_fit();
            if pod.labels != labels {
                labels = pod.labels;
            }
            pod.labels = labels.clone();
            pod
        })
    }
}
