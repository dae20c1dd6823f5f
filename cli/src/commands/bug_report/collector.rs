//! Holds the files of a report within its limits of time and size, and records each omission.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::failure::{Exit, Failure, Outcome};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use xds_api::allow_list::AllowList;

use super::log;

/// The limit of each top-level folder, so that many proxies cannot displace the controllers' logs.
/// Compressed, a full report fits the 25 MB that issue trackers accept.
const MAX_FOLDER_BYTES: usize = 32 << 20;

/// A file's content, by the filter that it needs. All content is scrubbed as well.
pub(super) enum Content {
    /// Objects or configuration, to which the allow-list applies.
    Document(Value),
    /// A process's description of itself, which copies no configuration.
    Status(Value),
    /// Metrics, or another such description that is not JSON.
    Text(String),
    Log(Vec<u8>),
}

impl Content {
    /// Parses a YAML document. The parser's error is dropped, because it quotes the text.
    pub(super) fn from_yaml(text: &[u8]) -> Outcome<Content> {
        let value = serde_saphyr::from_slice(text);
        value
            .map(Content::Document)
            .map_err(|_| Failure::new(Exit::Refused, "invalid YAML"))
    }
}

/// An item that is missing or incomplete.
#[derive(Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Omission {
    pub(super) item: String,
    pub(super) reason: String,
}

/// The result of a collection, before scrubbing.
#[derive(Default)]
pub(super) struct Collected {
    /// The text of each file, by path. Parsed JSON would take ten times the memory.
    pub(super) files: BTreeMap<String, String>,
    pub(super) omissions: Vec<Omission>,
    pub(super) allow_list: AllowList,
    folder_sizes: BTreeMap<String, usize>,
}

/// The destination that all sources share.
pub(super) struct Collector {
    deadline: Instant,
    collected: RefCell<Collected>,
}

impl Collector {
    pub(super) fn new(time_limit: Duration) -> Collector {
        Collector {
            deadline: Instant::now() + time_limit,
            collected: RefCell::default(),
        }
    }

    /// Runs `work` until the deadline. If it fails, records `item` as missing.
    pub(super) async fn attempt<T>(
        &self,
        item: &str,
        work: impl Future<Output = Outcome<T>>,
    ) -> Option<T> {
        if Instant::now() < self.deadline
            && let Ok(result) = timeout_at(self.deadline, work).await
        {
            return result
                .map_err(|failure| self.omit(item, &failure.to_string()))
                .ok();
        }
        self.omit(item, "no response within --time-limit");
        None
    }

    /// Adds the result of `work` as a file, or records why it is missing.
    pub(super) async fn collect(&self, path: &str, work: impl Future<Output = Outcome<Content>>) {
        if let Some(content) = self.attempt(path, work).await {
            self.add(path, content);
        }
    }

    pub(super) fn add(&self, path: &str, content: Content) {
        let text = match content {
            Content::Document(mut value) => {
                self.collected.borrow_mut().allow_list.apply(&mut value);
                value.to_string()
            }
            Content::Status(value) => value.to_string(),
            Content::Text(text) => text,
            Content::Log(bytes) => {
                let (text, is_truncated) = log::select(&bytes);
                if is_truncated {
                    self.omit(path, "the log is truncated");
                }
                text
            }
        };
        let folder = path.split_once('/').map_or("", |(folder, _)| folder);
        let mut collected = self.collected.borrow_mut();
        let size = collected.folder_sizes.entry(folder.to_owned()).or_default();
        if *size + text.len() > MAX_FOLDER_BYTES {
            drop(collected);
            return self.omit(
                path,
                "the size limit was reached; select a namespace with -n",
            );
        }
        *size += text.len();
        collected.files.insert(path.to_owned(), text);
    }

    pub(super) fn omit(&self, item: &str, reason: &str) {
        let (item, reason) = (item.to_owned(), reason.to_owned());
        self.collected
            .borrow_mut()
            .omissions
            .push(Omission { item, reason });
    }

    pub(super) fn finish(self) -> Collected {
        self.collected.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn items_beyond_a_limit_are_listed_as_missing() {
        let collector = Collector::new(Duration::from_millis(1));
        for (path, size) in [("a/full", MAX_FOLDER_BYTES), ("a/more", 1), ("b/other", 1)] {
            collector.add(path, Content::Text("x".repeat(size)));
        }
        collector.collect("b/silent", std::future::pending()).await;
        let collected = collector.finish();
        assert!(collected.files.keys().eq(["a/full", "b/other"]));
        assert!(
            collected
                .omissions
                .iter()
                .map(|it| &it.item)
                .eq(["a/more", "b/silent"])
        );
    }
}
