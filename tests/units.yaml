# Every test and check of Maille, in the units that tests/run runs and records.
#
# name     With its group, it is `GROUP/NAME`.
# tests    Test targets, modules or single tests. `*` stands for any number of modules, and `lib`
#          for the unit tests of all libraries. A test belongs to the FIRST unit that matches it.
# command  A shell script, instead of tests.
# tier     `ci`, the default, or `full` for a unit that only the qualification runs.
# class    `shared`, the default, runs one test more than there are processors. `exclusive` runs
#          one at a time, for tests that send at a fixed rate. `waiting` runs many.
# setup    Scripts that install or build what the unit needs. A group's apply to all its units.
# peers    The same for the programs of tests/peers/fetch.
# parts    Environment variables. The qualification runs the unit once with each set.
#
# Split a unit that takes over 20 minutes in `make qualify-status`.

- group: checks
  units:
    - {name: table, tier: full, setup: [make build-tests], command: tests/run check}
    - {name: lints, tier: full, command: make lint}
    - {name: docs, tier: full, command: make docs}
    - name: instruction-counts
      tier: full
      setup:
        - make setup-bench release PGO=0
        - cargo build --workspace --release --config .cargo/release-proxy.toml --bin bare-relay
        - cargo bench --workspace --bench proxies --no-run
      peers: [envoy, jose]
      command: CASES=counts tests/bench proxies
    # Otherwise, only `make dist` would notice that the training of PGO no longer runs.
    - {name: training, tier: full, setup: [make release PGO=0], command: tests/bench training}
    - name: failover-times
      tier: full
      setup: [make release PGO=0, cargo bench --workspace --bench writes --no-run]
      peers: [etcd]
      command: CLIENTS=1 ROUNDS=1 tests/bench writes

- group: release
  setup: [tests/setup system, make binaries]
  units:
    - name: packages
      tier: full
      setup: [tests/setup release]
      peers: [etcd, coredns, gateway-api, kubernetes]
      tests: [packages]
    - {name: h2spec, tier: full, peers: [h2spec], tests: [h2spec]}
    - name: upgrade-traffic
      tier: full
      class: exclusive
      peers: &upgrade-peers [released, envoy, grpc, grpc-go, etcd, coredns, gateway-api, kubernetes]
      tests: [upgrades::traffic]
    - {name: upgrade-guides, tier: full, class: exclusive, peers: *upgrade-peers, tests: [upgrades::guides]}
    - {name: rollback-hosts, tier: full, peers: *upgrade-peers, tests: [upgrades::rollback::hosts]}
    - {name: rollback-kubernetes, tier: full, peers: *upgrade-peers, tests: [upgrades::rollback::kubernetes]}
    - {name: upgrades, tier: full, peers: *upgrade-peers, tests: [upgrades]}
    - {name: flow, tier: full, class: exclusive, peers: [released], tests: [flow::released]}

- group: guest
  setup: [tests/setup guest, make binaries]
  peers: [guest]
  units:
    - {name: packages, tier: full, peers: [released], tests: [guest::packages]}
    - {name: node-mode, tier: full, peers: [etcd, coredns, kubernetes], tests: [guest::node_mode]}

- group: conformance
  setup: [tests/setup system, make binaries]
  peers: [etcd, coredns, gateway-api, kubernetes]
  units:
    - {name: gateway-api, tier: full, peers: [conformance], command: make conformance ARGS=}
    - {name: node-mode, tier: full, peers: [conformance], command: make conformance ARGS=--node-mode}
    - {name: multicluster, tier: full, peers: [multicluster], command: make conformance-multicluster ARGS=}

# Comparisons with an oracle, on generated input.
- group: generated
  setup: [tests/setup system, make binaries]
  peers: [envoy]
  units:
    - name: meshes
      tests: [mesh::generated]
      parts:
        - MAILLE_MESHES: 0..250
        - MAILLE_MESHES: 250..500
        - MAILLE_MESHES: 500..750
        - MAILLE_MESHES: 750..1000
        - MAILLE_MESHES: 1000..1250
        - MAILLE_MESHES: 1250..1500
        - MAILLE_MESHES: 1500..1750
        - MAILLE_MESHES: 1750..2000
    # In CI, core/libraries runs a sample.
    - name: balancer
      tier: full
      setup: [cargo unit -p maille-proxy-data-path --no-run]
      command: INCIDENTS=0..500 cargo unit -p maille-proxy-data-path no_generated_incident
    - name: life-cycles
      tier: full
      tests: [mesh::policies::lifecycle::full_tier::policies_hold_in_random_life_cycles]
      # Each part starts at a random seed.
      parts: [&quarter {LIFECYCLE_SEQUENCES: "50"}, *quarter, *quarter, *quarter]
    # Each test runs four meshes, which need a core.
    - {name: life-cycle-variants, tier: full, class: exclusive, tests: [mesh::policies::lifecycle::full_tier]}
    - {name: accidents, tier: full, class: waiting, tests: [mesh::accidents::drill::full_tier]}
    # In CI, interop/gateway compares fixed Ingresses with nginx.
    - {name: ingresses, tier: full, tests: [mesh::gateway::nginx::generated]}
    - {name: linkerd, tier: full, tests: [mesh::security::linkerd::full_tier::sidecars_agree_on_300_sets]}
    - {name: linkerd-variants, tier: full, tests: [mesh::security::linkerd::full_tier]}

- group: kubernetes
  setup: [tests/setup system, make binaries]
  peers: [envoy, etcd, coredns, gateway-api, helm, kubernetes]
  units:
    - {name: all-faults, tier: full, tests: [kubernetes::calls::faults::full_tier]}
    # In CI, several-nodes covers the node mode, and kubernetes::ingress a gateway.
    - {name: node-mode, tier: full, class: exclusive, tests: [kubernetes::calls::node_mode]}
    - name: gateways
      tier: full
      class: exclusive
      peers: [cert-manager]
      tests: [kubernetes::calls::gateway, kubernetes::gateway_pods, kubernetes::cert_manager]
    - {name: more-calls, tier: full, class: exclusive, tests: [kubernetes::calls::*::full_tier]}
    - {name: network-policies, tier: full, peers: [network-policies], tests: [kubernetes::network_policies]}
    - {name: flagger, tier: full, class: exclusive, peers: [flagger, prometheus], tests: [kubernetes::delivery::flagger]}
    - {name: delivery, tier: full, class: exclusive, peers: [prometheus], tests: [kubernetes::delivery]}
    - {name: external-ca, tier: full, class: exclusive, peers: [cert-manager, spiffe, vault], tests: [kubernetes::external_ca]}
    - {name: check, tier: full, peers: [multicluster], tests: [kubernetes::check::*::full_tier]}
    - {name: everyday, tier: full, tests: [kubernetes::check::everyday]}
    - {name: review, tier: full, tests: [kubernetes::review]}
    - {name: repairs, tier: full, tests: [kubernetes::install::repair, kubernetes::install::uninstall]}
    - {name: lost-state, tier: full, tests: [kubernetes::install::lost_state]}
    - {name: cni, tier: full, tests: [kubernetes::cni::full_tier]}
    - {name: life-cycles, tier: full, tests: [kubernetes::lifecycle::full_tier]}
    # In CI, calls installs with the CLI, and replaces the controllers.
    - name: operations
      tier: full
      tests:
        - kubernetes::cli::the_cli_installs_upgrades_and_uninstalls_the_mesh
        - kubernetes::cli::the_daemons_take_their_values_from_the_installation
        - kubernetes::install::*::full_tier
        - kubernetes::members
    # In CI, core/routing sends these requests, and routes checks statuses.
    - {name: requests, tier: full, tests: [kubernetes::routes::requests_follow_the_routes_and_each_status_matches]}
    # In CI, kubernetes::injection admits pods without a quorum.
    - {name: outage, tier: full, tests: [kubernetes::outage]}
    # In CI, core/telemetry and core/hosts cover these on hosts.
    - {name: platform, tier: full, tests: [kubernetes::platform]}
    - {name: older-crds, tier: full, tests: [kubernetes::routes::an_older_gateway_api_is_read_and_its_upgrade_is_detected]}
    - {name: others, tier: full, tests: [kubernetes::*::full_tier]}

    - {name: several-nodes, class: exclusive, peers: [network-policies], tests: [kubernetes::calls::several_nodes]}
    - {name: calls, class: exclusive, tests: [kubernetes::calls]}
    - name: install
      tests: [kubernetes::check, kubernetes::cli, kubernetes::cni, kubernetes::injection, kubernetes::install]
    - name: discovery
      tests: [kubernetes::endpoints, kubernetes::hosts, kubernetes::peering, kubernetes::sidecars, kubernetes::sync]
    - {name: routes, tests: [kubernetes::ingress, kubernetes::routes]}
    - {name: security, tests: [kubernetes::identity, kubernetes::lifecycle, kubernetes::rbac]}

# Tests on hosts that need other programs.
- group: interop
  setup: [tests/setup system, make binaries]
  peers: [envoy, grpc, grpc-go, jose]
  units:
    - {name: grpc-java-js, tier: full, peers: [grpc-java, grpc-js], tests: [mesh::grpc::full_tier]}
    - {name: applications, tier: full, peers: [dask, mongodb], tests: [mesh::hosts::full_tier]}
    - {name: http-stacks, tier: full, class: exclusive, peers: [http-stacks], tests: [stacks]}
    - {name: overload, tier: full, class: exclusive, tests: [mesh::controllers::overload]}
    # In CI, security rotates a root under traffic, and tests the other steps of these features.
    - name: rotations
      tier: full
      peers: [spiffe, spiffe-java, spiffe-python, vault]
      tests:
        - mesh::security::rotation::*::full_tier
        - mesh::security::rotation::by_hand::a_running_mesh_moves_under_a_company_ca_and_renews_without_a_failed_request
        - mesh::security::rotation::cluster_secrets::a_crash_at_each_step_loses_no_request_write_or_snapshot
        - mesh::security::rotation::spiffe::go_spiffe_keeps_its_mtls_and_its_bundle_through_renewals_and_a_rotation
    # It waits for two minutes. In CI, core/hosts joins with tokens, and security rotates a root.
    - {name: old-tokens, tier: full, class: waiting, tests: [mesh::fleet::joining::a_token_survives_two_root_rotations]}
    # In CI, telemetry follows the dashboard to two failures in a browser.
    - name: dashboard-incident
      tier: full
      peers: [browser]
      tests: [mesh::traffic::browser::every_page_stays_true_during_an_incident]
    # In CI, core/controllers and partitions inject these faults.
    - {name: versions, tier: full, tests: [mesh::controllers::monotonic_versions]}
    # In CI, grpc runs these routes with grpc-go, and core/hosts switches the ports of native proxies.
    - name: repetitions
      tier: full
      tests:
        - mesh::grpc::routes::c_core
        - mesh::hosts::application_ports::an_envoy_client_switches_ports_without_a_failure
        - mesh::hosts::application_ports::an_envoy_server_switches_ports_without_a_failure
    - name: others
      tier: full
      peers: [browser, helm, node, oauth2-proxy, otel-collector]
      tests: [mesh::*::full_tier]

    - name: envoy
      tests:
        - mesh::*::envoy
        - mesh::check::workloads::an_envoy_is_listed_once
        - mesh::gateway::auth::envoy_sends_the_checks_of_a_native_sidecar
        - mesh::hosts::application_ports::a_policy_requires_mtls_on_one_port_of_envoy
        - mesh::hosts::application_ports::the_mesh_port_stays_closed_if_envoy_restarts_without_its_watcher
        - mesh::peering::trust_domain::envoy_follows_a_change
        - mesh::peering::faults::apply_warns_that_envoy_and_an_unexported_backend_cannot_fail_over
        - mesh::policies::envoy_parity
        - mesh::routing::locality::an_envoy_prefers_its_zone_only_if_the_service_asks
        - mesh::routing::services::an_envoy_uses_only_healthy_endpoints_however_few_they_are
        - mesh::traffic::egress::envoy_reaches_only_listed_hosts
        - mesh::traffic::egress::envoy_serves_the_mesh_while_its_name_server_is_silent
        - mesh::traffic::egress::gateway::generated::envoy_fails_closed_as_apply_and_why_say
    - {name: envoy-transparency, tests: [mesh::clients::envoy_transparency]}
    - name: clients
      tests:
        - mesh::clients::abusive_xds_clients::rebalance
        - mesh::clients::agents
        - mesh::clients::convergence::an_envoy_nack_fails_the_wait_with_its_message
        - mesh::clients::csds::the_acks_and_nacks_of_native_and_envoy_clients_are_reported
        - mesh::clients::proxy_status::lagging_rejecting_or_absent_native_envoy_and_grpc_clients_are_named
        - mesh::clients::rollouts::a_change_that_one_envoy_nacks_never_reaches_the_other
        - mesh::clients::rollouts::a_diff_predicts_the_pushes_to_native_envoy_and_grpc_clients
        - mesh::clients::xds_conformance::wildcard
        - mesh::fleet::agents
        - mesh::fleet::joining::a_jwt_admits_only_the_group_of_its_rule
    - name: grpc
      tests:
        - mesh::grpc
        - mesh::check::enforcement::a_proxyless_server_ignores_a_rate_limit_and_denies_for_a_jwt_policy
        - mesh::hosts::combinations
    - {name: gateway, peers: [node], tests: [mesh::gateway::nginx, mesh::gateway::openid]}
    - {name: frameworks, peers: [django, go-mux, node], tests: [mesh::gateway::frameworks]}
    - name: renewals
      class: waiting
      tests:
        - mesh::check::breakages
        - mesh::gateway::acme
        - mesh::security::expired_certificates
    - {name: security, peers: [spiffe], tests: [mesh::security::jwt_native_and_envoy, mesh::security::rotation]}
    - name: telemetry
      peers: [browser]
      tests:
        - mesh::prometheus
        - mesh::telemetry::access_log
        - mesh::telemetry::load_reports
        - mesh::telemetry::metrics::envoy_counts_copies_against_the_mirror
        - mesh::traffic::browser
    - {name: demo, tests: [demo]}
    - {name: partitions, peers: [porcupine], tests: [partitions]}

# The units of `make test`, which need only cargo.
- group: core
  setup: [make binaries]
  units:
    - name: timeouts
      tier: full
      class: waiting
      tests:
        - mesh::clients::abusive_xds_clients::stalled_clients
        - mesh::hosts::application_ports::a_new_firewall_rule_reaches_a_pooled_connection
    # These prove that the crash test, which CI runs, detects a controller that loses writes.
    - name: injected-losses
      tier: full
      tests: [kills::loss_by_a_diverged_log_is_detected, kills::loss_by_early_flush_is_detected]
    # In CI, the demo in peering fails over, and routing splits requests.
    - name: repetitions
      tier: full
      tests:
        - mesh::peering::failover::no_request_fails_across_a_failover_leaders_gateways_and_rotations
        - mesh::routing::weights::native_sidecars_split_connections
    # In CI, generated/meshes sends requests from a peered mesh under random policies.
    - {name: peering-policies, tier: full, tests: [mesh::peering::policy_matrix]}
    # In CI, flow-load runs these through sidecars.
    - {name: gateway-flow-load, tier: full, class: exclusive, tests: [flow::mix::*::gateway, flow::stalls::*::gateway]}
    - {name: more-flow, tier: full, class: exclusive, tests: [flow::*::full_tier]}

    - {name: libraries, tests: [lib]}
    - {name: xds-api, tests: [against_envoy, delta, generated, sotw, stderr, testing]}
    - {name: init, tests: [goldens, netns, plan]}
    - {name: durability, tests: [heap, kills, power_cut, table_memory]}
    - {name: repository, tests: [docs, features, runner, structure]}
    - {name: compatibility, tests: [release]}
    - {name: cli, tests: [mesh::check, mesh::cli, mesh::input, mesh::settings]}
    - {name: controllers, tests: [mesh::clients, mesh::clocks, mesh::controllers]}
    - {name: accidents, tests: [mesh::accidents]}
    - {name: gateway, tests: [mesh::gateway]}
    - {name: hosts, tests: [mesh::fleet, mesh::hosts, mesh::redirected, mesh::resource_limits, mesh::shared_host]}
    - {name: peering, tests: [mesh::peering]}
    - {name: routing, tests: [mesh::routing]}
    - {name: releases, class: exclusive, tests: [mesh::policies::lifecycle::no_permitted_request_fails_in_a_release]}
    - {name: security, tests: [mesh::policies, mesh::security]}
    - {name: telemetry, tests: [mesh::telemetry, mesh::traffic]}
    - {name: flow-load, class: exclusive, tests: [flow::memory, flow::mix, flow::stalls]}
    - {name: flow, tests: [flow::departures, flow::distance, flow::foreign, flow::pauses, flow::resets]}
