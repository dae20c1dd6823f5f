//! The same redirection, set by a pod's node: `maille-init` as a chained plugin of the container runtime's (CNI specification, up to 1.1.0).
//!
//! Nobody is asked what a pod wants: it stands in an annotation that the injector writes and the runtime passes on.

mod conflist;
mod namespace;
pub mod installer;
mod request;

use std::io::Read;

use crate::{
    apply::{self, Outcome},
    error::{EXIT_FAILURE, InitError},
    firewall::Firewalls,
    plan::Family,
    system,
};
use request::{CniError, CniRequest, Pod};

/// The variable by which a container runtime says what it wants.
pub const COMMAND: &str = "CNI_COMMAND";

/// Does what the runtime wants. `variable` is of its environment, `input` the network's configuration.
pub fn handle(
    command: &str,
    env_var: impl Fn(&str) -> Option<String>,
    mut input: impl Read,
) -> Outcome {
    let mut network = String::new();
    let read = input
        .read_to_string(&mut network)
        .map_err(CniError::read_failed);
    let request = read.and_then(|_| CniRequest::parse(command, env_var, &network));
    let result = request.and_then(|request| {
        request.pod.as_ref().map_or(Ok(()), configure_pod)?;
        Ok(request.response)
    });
    match result {
        Ok(response) => Outcome {
            stdout: response.map_or_else(String::new, |response| format!("{response}\n")),
            ..Outcome::default()
        },
        Err(error) => Outcome {
            code: EXIT_FAILURE,
            stdout: format!("{}\n", error.to_json(&network)),
            ..Outcome::default()
        },
    }
}

/// Redirects or checks one pod. The node's programs run in the pod's network namespace.
fn configure_pod(pod: &Pod) -> Result<(), CniError> {
    namespace::enter(&pod.network).map_err(|source| InitError::Io {
        context: format!(
            "cannot enter the network namespace {}",
            pod.network.display()
        ),
        source,
    })?;
    if pod.is_check {
        // The rules are not compared: another version of this program may have installed them.
        let firewalls = Firewalls::find(pod.args.backend, pod.args.iptables, Family::V4)?;
        return firewalls
            .has_rules()
            .then_some(())
            .ok_or_else(CniError::not_redirected);
    }
    // Its own plugin may still be at it: some runtimes call both at once.
    system::set_loopback_up()?;
    apply::run(&pod.args)?;
    Ok(())
}
