//! Streams complete, and windows fill, while only one of two proxies is upgraded.

use maille_tests::binaries::{Binaries, Release};
use maille_tests::tier;

use crate::application::Protocol;
use crate::testbed::{Entry, Setup, test_entries};
use crate::{MIB, distance, mix};

/// The proxy that runs the last release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Old {
    Client,
    Server,
}

/// These tests need the release's binaries. In CI, `mix` and `stalls` cover current proxies.
mod full_tier {
    use super::*;

    test_entries!(
        streams_complete_with_an_old_client,
        check_streams(Old::Client)
    );
    test_entries!(
        streams_complete_with_an_old_server,
        check_streams(Old::Server)
    );
    test_entries!(windows_fill_with_an_old_client, on_hosts check_distance(Old::Client));
    test_entries!(windows_fill_with_an_old_server, on_hosts check_distance(Old::Server));
}

fn setup(entry: Entry, old: Old) -> Setup {
    let mut setup = Setup::new(entry);
    let launcher = match old {
        Old::Client => &mut setup.client,
        Old::Server => &mut setup.server,
    };
    launcher.binary = Binaries::released(Release::LAST).proxy();
    setup
}

async fn check_streams(entry: Entry, old: Old) -> anyhow::Result<()> {
    let testbed = setup(entry, old).start().await?;
    mix::run(&testbed.client, tier::seed("FLOW_SEED")).await
}

async fn check_distance(entry: Entry, old: Old) -> anyhow::Result<()> {
    distance::check_in_flight(setup(entry, old), Protocol::Tcp, 2 * MIB).await
}
