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
    error::{EXIT_REFUSED, Failure},
    firewall::Firewalls,
    plan::Family,
    system,
};
use request::{Pod, Refusal, Request};

/// The variable by which a container runtime says what it wants.
pub const COMMAND: &str = "CNI_COMMAND";

/// Does what the runtime wants. `variable` is of its environment, `input` the network's configuration.
pub fn answer(
    command: &str,
    variable: impl Fn(&str) -> Option<String>,
    mut input: impl Read,
) -> Outcome {
    let mut network = String::new();
    let read = input.read_to_string(&mut network).map_err(Refusal::unread);
    let request = read.and_then(|_| Request::read(command, variable, &network));
    let done = request.and_then(|request| {
        request.pod.as_ref().map_or(Ok(()), serve)?;
        Ok(request.answer)
    });
    match done {
        Ok(answer) => Outcome {
            data: answer.map_or_else(String::new, |answer| format!("{answer}\n")),
            ..Outcome::default()
        },
        Err(refusal) => Outcome {
            code: EXIT_REFUSED,
            data: format!("{}\n", refusal.written(&network)),
            ..Outcome::default()
        },
    }
}

/// Redirects or checks one pod. The node's programs run in the pod's network namespace.
fn serve(pod: &Pod) -> Result<(), Refusal> {
    namespace::enter(&pod.network).map_err(|source| Failure::Io {
        what: format!(
            "cannot enter the network namespace {}",
            pod.network.display()
        ),
        source,
    })?;
    if pod.is_there {
        // The rules are not compared: another version of this program may have installed them.
        let firewalls = Firewalls::find(pod.args.backend, pod.args.iptables, Family::V4)?;
        return firewalls
            .has_rules()
            .then_some(())
            .ok_or_else(Refusal::undone);
    }
    // Its own plugin may still be at it: some runtimes call both at once.
    system::raise_loopback()?;
    apply::run(&pod.args)?;
    Ok(())
}
