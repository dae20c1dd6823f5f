# Prometheus alert rules for one Maille mesh. See docs/guides/prometheus.md.
groups:
  - name: maille-controllers
    rules:
      - alert: MailleNoLeader
        # `vector(0)` covers the case that no controller is running.
        expr: (max(maille_controller_raft_has_leader) or vector(0)) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The controllers have no leader, or Prometheus can scrape none of them.
          description: >-
            Without a leader, configuration cannot change and no certificates are issued. Traffic
            continues until certificates expire. Start a majority of the controllers, and check
            that they can reach each other. If their disks are lost, see
            docs/guides/disaster-recovery.md.
      - alert: MaillePoliciesUnwatched
        expr: max(maille_controller_kubernetes_unwatched) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader cannot watch a Kubernetes resource that policies depend on.
          description: >-
            New meshed pods and changes to Services wait meanwhile. `maille check` names the
            resource, and the leader's log has the error.
      - alert: MailleControllerDown
        expr: max(maille_controller_members) - count(maille_controller_members) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $value }} of the controllers.
          description: >-
            The mesh tolerates fewer failures while a controller is down. Find it with
            `maille members` and start it. If it is gone for good, remove it with
            `maille members remove`.
      - alert: MailleControllerPartitioned
        expr: maille_controller_raft_silence_seconds > 60
        labels: {severity: warning}
        annotations:
          summary: Controller {{ or $labels.pod $labels.instance }} cannot reach the others.
          description: >-
            The controller sends its clients to other controllers. Check that the others are
            running, and that the network allows the Raft port (4701) between them. See
            docs/concepts/failure-behaviour.md.
      - alert: MailleStateDiverged
        expr: maille_controller_raft_differs == 1
        labels: {severity: critical}
        annotations:
          summary: Controller {{ or $labels.pod $labels.instance }} has diverged from the leader.
          description: >-
            Its clients may receive different configuration from other clients. This is a bug in
            Maille. Save a snapshot from each controller for the report, then replace the diverged
            controller's data. See docs/guides/backup-and-restore.md.
      - alert: MailleBackupOverdue
        # Until the first backup, the age is the mesh's. Its incarnation is the time of its founding.
        expr: >-
          time()
          - max(maille_controller_backup_timestamp_seconds > 0 or maille_controller_mesh_incarnation)
          > min(maille_controller_backup_max_age_seconds > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The mesh has no backup that is newer than `backupMaxAge`.
          description: >-
            Run the CronJob or the systemd service `maille-backup`, and read its log. See
            docs/guides/backup-and-restore.md.
      - alert: MailleControllerMemoryLow
        expr: max_over_time(maille_controller_memory_pressure[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Controller {{ or $labels.pod $labels.instance }} is near its memory limit.
          description: >-
            It drops statistics{{ if gt $value 1.0 }} and rejects proxies{{ end }}. Raise the
            chart's `resources.limits.memory` or systemd's `MemoryMax`, or add controllers.
      - alert: MailleDiskFilling
        expr: maille_controller_disk_free_bytes < 2 * maille_controller_disk_reserved_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of controller {{ or $labels.pod $labels.instance }} is nearly full.
          description: >-
            Only {{ $value | humanize1024 }}B are free. A leader rejects writes when it reaches its
            reserve, and a controller that cannot write its Raft log exits. Free some space or
            enlarge the volume.

  - name: maille-certificates
    rules:
      - alert: MailleCASealed
        expr: maille_controller_authority_sealed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Controller {{ or $labels.pod $labels.instance }} cannot decrypt the CA key.
          description: >-
            The controller serves configuration but issues no certificates. Read the reason in its
            log, and give it the same key-encryption key as the other controllers. See
            docs/concepts/identity.md.
      - alert: MailleProxiesRefused
        expr: max(maille_controller_refused_proxies) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The controllers refuse {{ $value }} proxies.
          description: >-
            These proxies get no configuration. Their certificates are too old to renew, or the
            controllers' state is lost or outdated. Run `maille check`, which names each proxy with
            its remedy. See docs/guides/disaster-recovery.md.
      - alert: MailleRootExpiring
        # An external CA may grant only a few weeks at a time, and has a day to renew the root.
        expr: >-
          min(maille_controller_root_end_seconds) - time() < 30 * 86400
          unless min(maille_controller_root_renewal_seconds) + 86400 > time()
        labels: {severity: warning}
        annotations:
          summary: The root certificate expires within 30 days.
          description: >-
            All mesh traffic fails when the root expires. Rotate it with `maille ca rotate`, or
            check a rotation in progress with `maille ca rotation`. See docs/guides/certificates.md.
      - alert: MailleRootRenewalFailing
        expr: max(maille_controller_root_renewal_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The external CA has not signed the next root, or a controller cannot use it.
          description: >-
            The mesh keeps working until its root expires. `maille check` shows the cause. See
            docs/guides/external-ca.md.
      - alert: MailleIssuerExpiring
        # Renewal is due two days before expiry.
        expr: maille_controller_issuer_end_seconds - time() < 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The issuing certificate of controller {{ or $labels.pod $labels.instance }} expires
            within a day.
          description: >-
            The controller has failed to renew the certificate. Read the reason in its log, and run
            `maille check` to check the root certificate, the CA key and the clocks.
      - alert: MailleCertificateExpiring
        # The threshold assumes the default lifetime of 24 h. A sidecar reports 0 until it has its
        # first certificate, so `for` gives it time to start.
        expr: maille_certificate_expiration_timestamp_seconds - time() < 4 * 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The certificate of {{ or $labels.workload $labels.pod $labels.instance }} is missing or
            expires within four hours.
          description: >-
            The workload cannot get a new certificate, and has no mesh connectivity without a valid
            one. Read the reason in the sidecar's log, and run `maille check`. See
            docs/guides/certificates.md.
      - alert: MailleGatewayCertificateExpiring
        expr: max(maille_controller_gateway_expiring_listeners) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate of a Gateway's listener has expired, or expires soon.
          description: >-
            Clients reject an expired certificate. `maille check` names the listener and the Secret
            to renew. See docs/guides/gateway-tls.md.
      - alert: MailleGatewayListenerDown
        expr: max(maille_controller_gateway_unserved_listeners) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A Gateway's listener is not served.
          description: >-
            Its hosts are unreachable, for example because its Secret was deleted. `maille check`
            names the Gateway and the reason. See docs/reference/gateway.md.

  - name: maille-configuration
    rules:
      - alert: MailleClientsLagging
        expr: sum(maille_controller_xds_behind_streams) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Some proxies have not acknowledged a change for more than 30 s.
          description: >-
            These proxies may use outdated endpoints, routes and policies. List them with
            `maille proxies`, then check their logs and CPU limits.
      - alert: MailleClientsRejectConfig
        expr: sum(maille_controller_xds_refusing_streams) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Some proxies reject their configuration.
          description: >-
            These proxies keep their previous configuration. Read their errors with
            `maille proxies`, then correct or revert the change that they reject.
      - alert: MailleProxyDisconnected
        expr: maille_control_plane_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The sidecar of {{ or $labels.workload $labels.pod $labels.instance }} has no connection
            to a controller.
          description: >-
            Traffic continues with the cached configuration. Read the reason in the sidecar's log,
            and check that it can reach port 4700 of the controllers.
      - alert: MailleProxyConfigStale
        expr: time() - maille_control_plane_last_contact_timestamp_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            The sidecar of {{ or $labels.workload $labels.pod $labels.instance }} has received
            nothing from an up-to-date controller for five minutes.
          description: >-
            The sidecar is disconnected, or connected to a partitioned controller. Find its
            controller with `maille proxies`, and check the controllers with `maille check`.

  - name: maille-peerings
    rules:
      - alert: MaillePeeringDown
        expr: min by (peering) (maille_controller_peering_connected) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The link to the peered mesh {{ $labels.peering }} is down.
          description: >-
            Its endpoints and revocations no longer arrive, and a failover to it may not work.
            `maille check` shows the cause.
      - alert: MaillePeeringOneWay
        expr: |
          min by (peering) (maille_controller_peering_confirmed) == 0
            and min by (peering) (maille_controller_peering_connected) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The peered mesh {{ $labels.peering }} does not confirm that it reaches this one.
          description: >-
            It may lack this mesh's revocations, and root rotations wait for it. Run `maille check`,
            and make this mesh's gateways or controllers reachable from there.
      - alert: MaillePeeringGatewayDown
        expr: |
          min by (peering, gateway) (maille_controller_peering_gateway_up) == 0
            and on (peering) min by (peering) (maille_controller_peering_connected) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The gateway {{ $labels.gateway }} of {{ $labels.peering }} is unreachable.
          description: >-
            Traffic uses the remaining gateways. `maille check` names the address. Restore that
            gateway, or remove it from the Peering or from DNS.

  # Both rules ignore Services with less than one request in ten seconds, where a few failures
  # would exceed the threshold.
  - name: maille-traffic
    rules:
      - alert: MailleHTTPFailureRateHigh
        expr: |
          sum by (service) (
              rate(maille_requests_total{direction="outbound", status=~"5xx|none"}[5m]))
            / (sum by (service) (rate(maille_requests_total{direction="outbound"}[5m])) >= 0.1)
            > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the requests to {{ $labels.service }} fail.
          description: >-
            Clients get a 5xx status, or cancel before the response. Open the dashboard
            "Maille / Service". If it shows sidecar errors, look up their reason in
            docs/guides/troubleshooting.md. Otherwise, read the application's log.
      - alert: MailleGRPCFailureRateHigh
        # UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
        expr: |
          sum by (service) (rate(maille_grpc_responses_total{
              direction="outbound", grpc_status=~"2|4|12|13|14|15"}[5m]))
            / (sum by (service) (
              rate(maille_grpc_responses_total{direction="outbound"}[5m])) >= 0.1)
            > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the gRPC calls to {{ $labels.service }} fail.
          description: >-
            Clients get a gRPC status that indicates a server error. Open the dashboard
            "Maille / Service". If it shows sidecar errors, look up their reason in
            docs/guides/troubleshooting.md. Otherwise, read the application's log.
