//! The arguments of `maille peering`.

use clap::{Args, Subcommand};
use cli_core::args::duration;

use super::operate::parse_address;

/// `maille peering`
#[derive(Args, Debug)]
pub struct Peering {
    #[command(subcommand)]
    pub action: PeeringAction,
}

/// The subcommands of `maille peering`.
#[derive(Subcommand, Debug)]
pub enum PeeringAction {
    /// Print a single-use invitation, with which another mesh can peer with this one.
    Invite {
        #[command(flatten)]
        options: PeeringOptions,
        /// How long the invitation is valid, such as 10m or 1d. 0 uses the default of one hour.
        #[arg(long, default_value_t = 0, value_name = "DURATION", value_parser = duration::seconds)]
        lifetime: u32,
    },
    /// Accept another mesh's invitation, and wait until both meshes reach each other.
    Accept {
        /// The invitation, or - to read it from standard input.
        invitation: String,
        #[command(flatten)]
        options: PeeringOptions,
    },
    /// Print the Peering that another mesh must apply to peer with this one. It has no secret, so
    /// it can be kept in Git. This mesh then needs that of the other.
    Manifest(OwnAddresses),
    /// List the Peerings, with the state of each link.
    List,
    /// Remove a Peering, with its imports and its trust. Open connections to that mesh close.
    Remove {
        /// The name of the Peering.
        name: String,
    },
}

/// This mesh's side of a new peering.
#[derive(Args, Debug)]
pub struct PeeringOptions {
    /// The name of the new Peering in this mesh [default: the other mesh's trust domain]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Export only the ServiceExports of these namespaces. Can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub export_namespace: Vec<String>,
    /// Import only into these namespaces. Can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub import_namespace: Vec<String>,
    #[command(flatten)]
    pub addresses: OwnAddresses,
}

/// The addresses at which the other mesh reaches this one.
#[derive(Args, Debug)]
pub struct OwnAddresses {
    /// On a flat network: the address at which the other mesh can reach this mesh's controllers.
    /// Can be repeated [default: the addresses that they advertise]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub at: Vec<String>,
    /// Between separate networks: the address of this mesh's `maille.dev/peering` listener. Can be
    /// repeated.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address, conflicts_with = "at")]
    pub gateway: Vec<String>,
}
