//! The transfers that each client makes, and the check of the bytes that arrive.

use std::fmt;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use maille_tests::process;
use tempfile::TempDir;

use crate::client::{Client, Target};

/// Longer than the clients' own timeouts, which name the transfer that hangs.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;

/// What each client does at once.
pub(crate) static TRANSFERS: LazyLock<Vec<Transfer>> = LazyLock::new(|| {
    use Direction::{Download, Upload};
    use Slow::{Neither, Reader, Writer};
    // A slow reader holds up the writer only if the body exceeds the buffers between them.
    let kinds = [
        (2, Download, Reader, 4 * MIB),
        (1, Download, Neither, 4 * MIB),
        (1, Download, Writer, MIB),
        // Together, the clients have more uploads than Tomcat runs for one connection.
        (4, Upload, Reader, 2 * MIB),
        (1, Upload, Neither, 2 * MIB),
        (1, Upload, Writer, MIB),
        (10, Download, Neither, 20_000),
        (6, Upload, Neither, 20_000),
    ];
    let mut transfers = Vec::new();
    for (count, direction, slow, size) in kinds {
        let transfer = Transfer {
            direction,
            slow,
            size,
        };
        transfers.extend(std::iter::repeat_n(transfer, count));
    }
    transfers
});

#[derive(Debug, Clone, Copy)]
pub(crate) struct Transfer {
    direction: Direction,
    slow: Slow,
    size: usize,
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Download,
    Upload,
}

/// The side of a transfer that is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slow {
    Reader,
    Writer,
    Neither,
}

/// A transfer that did not deliver its bytes.
pub(crate) struct Failure {
    pub(crate) client: Client,
    /// The index in [`TRANSFERS`].
    pub(crate) transfer: usize,
    reason: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transfer = TRANSFERS[self.transfer];
        write!(f, "{:?}, {transfer:?}: {}", self.client, self.reason)
    }
}

/// A directory that the server and the clients share. Each transfer copies a file within it.
pub(crate) struct Workload {
    directory: TempDir,
    /// The random bytes of each transfer.
    bodies: Vec<Vec<u8>>,
}

impl Workload {
    pub(crate) fn create() -> anyhow::Result<Workload> {
        let directory = tempfile::tempdir()?;
        // Apache's workers run as another user.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o1777))?;
        // Requests for this file show that a route is ready.
        fs::write(directory.path().join("empty"), "")?;
        let mut bodies = Vec::new();
        for (index, transfer) in TRANSFERS.iter().enumerate() {
            let mut body = vec![0; transfer.size];
            rand::fill(&mut body[..]);
            fs::write(directory.path().join(original_name(index)), &body)?;
            bodies.push(body);
        }
        Ok(Workload { directory, bodies })
    }

    pub(crate) fn served(&self) -> &Path {
        self.directory.path()
    }

    /// Runs all clients at once, and returns the transfers that failed.
    pub(crate) async fn run(&self, target: &Target) -> anyhow::Result<Vec<Failure>> {
        let runs = Client::ALL.map(|client| self.run_client(client, target));
        Ok(try_join_all(runs).await?.into_iter().flatten().collect())
    }

    async fn run_client(&self, client: Client, target: &Target) -> anyhow::Result<Vec<Failure>> {
        let plan = self.served().join(format!("{client:?}.plan"));
        let Some(command) = client.command(target, &plan) else {
            return Ok(Vec::new());
        };
        let lines = (0..TRANSFERS.len()).map(|index| self.plan_line(client, index));
        fs::write(&plan, lines.collect::<String>())?;
        let output = process::run(&command[0], &command[1..], CLIENT_TIMEOUT).await?;
        ensure!(output.code == Some(0), "{client:?}: {output:?}");

        let mut failures = Vec::new();
        for transfer in 0..TRANSFERS.len() {
            if let Err(error) = self.verify(client, transfer, &output.stdout) {
                failures.push(Failure {
                    client,
                    transfer,
                    reason: error.to_string(),
                });
            }
        }
        Ok(failures)
    }

    fn plan_line(&self, client: Client, index: usize) -> String {
        let transfer = TRANSFERS[index];
        let pace = |side| {
            if transfer.slow == side {
                "slow"
            } else {
                "fast"
            }
        };
        let reader = pace(Slow::Reader);
        let writer = pace(Slow::Writer);
        let file = self.client_file(client, index);
        let file = file.display();
        match transfer.direction {
            Direction::Download => {
                format!("GET /{writer}/{} {file} {reader}\n", original_name(index))
            }
            Direction::Upload => format!(
                "PUT /{reader}/{} {file} {writer}\n",
                copy_name(client, index)
            ),
        }
    }

    /// Returns the file that the client writes or reads, by which it reports the transfer.
    fn client_file(&self, client: Client, index: usize) -> PathBuf {
        self.served().join(match TRANSFERS[index].direction {
            Direction::Download => copy_name(client, index),
            Direction::Upload => original_name(index),
        })
    }

    /// Checks a transfer's status in the client's `report`, and its copy.
    fn verify(&self, client: Client, index: usize, report: &str) -> anyhow::Result<()> {
        let path = self.served().join(copy_name(client, index));
        let copy = fs::read(&path).unwrap_or_default();
        // The next run must not find it. A failed transfer may have left none.
        fs::remove_file(&path).ok();

        let prefix = format!("{} ", self.client_file(client, index).display());
        let status = report.lines().find_map(|line| line.strip_prefix(&prefix));
        let status = status.unwrap_or("no result").trim();
        let length = copy.len();
        ensure!(
            matches!(status, "200" | "201"),
            "{status}, after {length} bytes"
        );
        ensure!(copy == self.bodies[index], "the {length} bytes differ");
        Ok(())
    }
}

fn original_name(index: usize) -> String {
    format!("original-{index}")
}

fn copy_name(client: Client, index: usize) -> String {
    format!("{client:?}-{index}")
}
