//! The guard against registered addresses that lead each client to its own host or link. No IO.

use std::net::{IpAddr, SocketAddr};

use tonic::Status;

use controller_model::{Instance, State};

/// Rejects a loopback, link-local or similar address that no administrator has allowed. Any editor
/// can create a join token, so the certificate does not tell.
///
/// `source` is the caller's address, if that can show that it runs on a controller's host.
pub(super) fn check(
    state: &State,
    instance: &Instance,
    source: Option<IpAddr>,
) -> Result<(), Status> {
    let is_local = source.is_some_and(|source| is_controller_host(state, source));
    let needs_approval = |address: &IpAddr| !(is_local && address.to_canonical().is_loopback());
    let Some(address) = state
        .mesh()
        .unapproved_addresses(instance)
        .find(needs_approval)
    else {
        return Ok(());
    };
    Err(Status::permission_denied(format!(
        "{} may not register the address {address}, which would lead each client to its own host or link; set `workload.addresses` to the address at which other hosts reach it",
        instance.name
    )))
}

fn is_controller_host(state: &State, source: IpAddr) -> bool {
    let source = source.to_canonical();
    let is_source = |text: &String| text.parse().is_ok_and(|it: SocketAddr| it.ip() == source);
    source.is_loopback() || state.xds_addresses().iter().any(is_source)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, Member};
    use xds_api::node::LEVEL;

    #[test]
    fn only_an_administrator_can_allow_a_host_local_address() {
        let is_accepted = |log: &TestLog, address: &str, source: &str| {
            let mut instance = instance("web-1", 1);
            instance.addresses.push(address.to_owned());
            check(&log.state, &instance, source.parse().ok()).is_ok()
        };
        let mut log = TestLog::new();
        let member = Member {
            id: 1,
            name: "c1".to_owned(),
            xds_address: "10.0.0.1:4700".to_owned(),
            max_level: LEVEL,
            ..Member::default()
        };
        log.run(Command::PutMember(member)).into_result().unwrap();
        let workload = "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: web-1}, spec: {addresses: ['fe80::7']}}";
        log.put(workload).into_result().unwrap();
        for (address, source, expected) in [
            ("10.0.0.8", "10.0.0.7", true),
            ("127.0.0.1", "10.0.0.7", false),
            ("::ffff:127.0.0.1", "10.0.0.7", false),
            ("0.0.0.0", "10.0.0.7", false),
            ("127.0.0.1", "", false),
            ("127.0.0.1", "::ffff:127.0.0.1", true),
            ("::1", "10.0.0.1", true),
            ("169.254.7.7", "127.0.0.1", false),
            ("fe80::7", "10.0.0.7", true),
        ] {
            let found = is_accepted(&log, address, source);
            assert_eq!(found, expected, "{address} from {source}");
        }
    }
}
