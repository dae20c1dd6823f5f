# Unit tests of the alert rules, for `promtool test rules`. Each alert stays quiet and fires. The
# tests query ALERTS, so that they need not repeat the annotations. `time()` starts at 0.
rule_files: [../../../../charts/maille/rules/maille-alerts.yaml]
evaluation_interval: 1m
tests:
  - name: one controller that knows the leader is enough
    interval: 1m
    input_series:
      - {series: 'maille_controller_raft_has_leader{pod="c1"}', values: '1x5 0x5'}
      - {series: 'maille_controller_raft_has_leader{pod="c2"}', values: '0x11'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleNoLeader"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleNoLeader"}
        eval_time: 7m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleNoLeader", alertstate="firing",
              severity="critical"}'

  - name: no controller is running
    interval: 1m
    input_series:
      - {series: 'maille_controller_raft_has_leader{pod="c1"}', values: '1x5 stale'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleNoLeader"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleNoLeader"}
        eval_time: 7m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleNoLeader", alertstate="firing",
              severity="critical"}'

  - name: one of three controllers stops
    interval: 1m
    input_series:
      - {series: 'maille_controller_members{pod="c1"}', values: '3x20'}
      - {series: 'maille_controller_members{pod="c2"}', values: '3x20'}
      - {series: 'maille_controller_members{pod="c3"}', values: '3x5 stale'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleControllerDown"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleControllerDown"}
        eval_time: 16m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleControllerDown", alertstate="firing",
              severity="warning"}'

  - name: a new mesh makes no backup
    interval: 1m
    input_series:
      - {series: 'maille_controller_backup_max_age_seconds{pod="c1"}', values: '1200x60'}
      - {series: 'maille_controller_backup_timestamp_seconds{pod="c1"}', values: '_x10 0x50'}
      - {series: 'maille_controller_mesh_incarnation{pod="c1"}', values: '_x10 600x50'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleBackupOverdue"}', eval_time: 29m, exp_samples: []}
      - expr: ALERTS{alertname="MailleBackupOverdue"}
        eval_time: 50m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleBackupOverdue", alertstate="firing",
              severity="warning"}'

  - name: backups are first not due, then current at one controller, and then stop
    interval: 1m
    input_series:
      - {series: 'maille_controller_backup_max_age_seconds{pod="c1"}', values: '600x60'}
      - {series: 'maille_controller_mesh_incarnation{pod="c2"}', values: '700x60'}
      - {series: 'maille_controller_backup_timestamp_seconds{pod="c1"}', values: '0x20 1260x40'}
      - {series: 'maille_controller_backup_timestamp_seconds{pod="c2"}', values: '0x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleBackupOverdue"}', eval_time: 20m, exp_samples: []}
      - {expr: 'ALERTS{alertname="MailleBackupOverdue"}', eval_time: 30m, exp_samples: []}
      - expr: ALERTS{alertname="MailleBackupOverdue"}
        eval_time: 50m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleBackupOverdue", alertstate="firing",
              severity="warning"}'

  - name: a controller resumes its statistics, which soon fill its memory again
    interval: 1m
    input_series:
      - {series: 'maille_controller_memory_pressure{pod="c1"}', values: '0x5 1x9 0x2 1x9'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleControllerMemoryLow"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleControllerMemoryLow"}
        eval_time: 17m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleControllerMemoryLow", alertstate="firing", pod="c1",
              severity="warning"}'

  - name: the leader loses a permission
    interval: 1m
    input_series:
      - {series: 'maille_controller_kubernetes_unwatched{pod="c1"}', values: '0x5 1x10'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MaillePoliciesUnwatched"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MaillePoliciesUnwatched"}
        eval_time: 12m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MaillePoliciesUnwatched", alertstate="firing",
              severity="warning"}'

  - name: a controller loses contact
    interval: 1m
    input_series:
      - {series: 'maille_controller_raft_silence_seconds{pod="c1"}', values: '0 60 120'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleControllerPartitioned"}', eval_time: 1m, exp_samples: []}
      - expr: ALERTS{alertname="MailleControllerPartitioned"}
        eval_time: 2m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleControllerPartitioned", alertstate="firing",
              severity="warning", pod="c1"}'

  - name: a controller diverges
    interval: 1m
    input_series:
      - {series: 'maille_controller_raft_differs{pod="c1"}', values: '0 0 1'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleStateDiverged"}', eval_time: 1m, exp_samples: []}
      - expr: ALERTS{alertname="MailleStateDiverged"}
        eval_time: 2m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleStateDiverged", alertstate="firing",
              severity="critical", pod="c1"}'

  - name: free space falls below twice the reserve
    interval: 1m
    input_series:
      - {series: 'maille_controller_disk_free_bytes{pod="c1"}', values: '200x5 199x5'}
      - {series: 'maille_controller_disk_reserved_bytes{pod="c1"}', values: '100x11'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleDiskFilling"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleDiskFilling"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleDiskFilling", alertstate="firing",
              severity="warning", pod="c1"}'

  - name: a controller is sealed
    interval: 1m
    input_series:
      - {series: 'maille_controller_authority_sealed{pod="c1"}', values: '0x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleCASealed"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleCASealed"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleCASealed", alertstate="firing",
              severity="warning", pod="c1"}'

  - name: the controllers refuse proxies
    interval: 1m
    input_series:
      - {series: 'maille_controller_refused_proxies{pod="c1"}', values: '0x5 2x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleProxiesRefused"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleProxiesRefused"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleProxiesRefused", alertstate="firing",
              severity="critical"}'

  - name: a listener's certificate expires soon
    interval: 1m
    input_series:
      - {series: 'maille_controller_gateway_expiring_listeners{pod="c1"}', values: '0x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleGatewayCertificateExpiring"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleGatewayCertificateExpiring"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleGatewayCertificateExpiring", alertstate="firing",
              severity="warning"}'

  - name: a listener is not served
    interval: 1m
    input_series:
      - {series: 'maille_controller_gateway_unserved_listeners{pod="c1"}', values: '0x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleGatewayListenerDown"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleGatewayListenerDown"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleGatewayListenerDown", alertstate="firing",
              severity="critical"}'

  - name: the root expires in 30 days and 5 minutes
    interval: 1m
    input_series:
      - {series: 'maille_controller_root_end_seconds{pod="c1"}', values: '2592300x6'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleRootExpiring"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleRootExpiring"}
        eval_time: 6m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleRootExpiring", alertstate="firing",
              severity="warning"}'

  - name: the automatic renewal of a short root becomes a day overdue
    interval: 1m
    input_series:
      - {series: 'maille_controller_root_end_seconds{pod="c1"}', values: '864000x6'}
      - {series: 'maille_controller_root_renewal_seconds{pod="c1"}', values: '-86070x6'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleRootExpiring"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleRootExpiring"}
        eval_time: 6m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleRootExpiring", alertstate="firing",
              severity="warning"}'

  - name: the external CA does not sign
    interval: 1m
    input_series:
      - {series: 'maille_controller_root_renewal_failing{pod="c1"}', values: '0x5 1x20'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleRootRenewalFailing"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleRootRenewalFailing"}
        eval_time: 22m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleRootRenewalFailing", alertstate="firing",
              severity="warning"}'

  - name: an issuer expires in a day and 5 minutes
    interval: 1m
    input_series:
      - {series: 'maille_controller_issuer_end_seconds{pod="c1"}', values: '86700x16'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleIssuerExpiring"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleIssuerExpiring"}
        eval_time: 16m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleIssuerExpiring", alertstate="firing",
              severity="warning", pod="c1"}'

  - name: a certificate expires in 4 hours and 5 minutes, and a new sidecar starts without one
    interval: 1m
    input_series:
      - {series: 'maille_certificate_expiration_timestamp_seconds{pod="web"}', values: '14700x11'}
      - series: 'maille_certificate_expiration_timestamp_seconds{pod="new"}'
        values: '_x10 0 86400'
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleCertificateExpiring"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleCertificateExpiring"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleCertificateExpiring", alertstate="firing",
              severity="critical", pod="web"}'

  - name: a client lags
    interval: 1m
    input_series:
      - {series: 'maille_controller_xds_behind_streams{pod="c1"}', values: '0x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleClientsLagging"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleClientsLagging"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleClientsLagging", alertstate="firing",
              severity="warning"}'

  - name: a client rejects its configuration
    interval: 1m
    input_series:
      - {series: 'maille_controller_xds_refusing_streams{pod="c1"}', values: '0x5 1x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleClientsRejectConfig"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleClientsRejectConfig"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleClientsRejectConfig", alertstate="firing",
              severity="warning"}'

  - name: a sidecar disconnects
    interval: 1m
    input_series:
      - {series: 'maille_control_plane_connected{pod="web"}', values: '1x5 0x5'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleProxyDisconnected"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="MailleProxyDisconnected"}
        eval_time: 11m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleProxyDisconnected", alertstate="firing",
              severity="warning", pod="web"}'

  - name: a sidecar receives its last message after 2 minutes
    interval: 1m
    input_series:
      - {series: 'maille_control_plane_last_contact_timestamp_seconds{pod="web"}', values: '0 60 120x7'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleProxyConfigStale"}', eval_time: 7m, exp_samples: []}
      - expr: ALERTS{alertname="MailleProxyConfigStale"}
        eval_time: 9m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleProxyConfigStale", alertstate="firing",
              severity="warning", pod="web"}'

  - name: HTTP failures rise from 3% to 10%; 4xx, nearly idle Services and servers do not count
    interval: 1m
    input_series:
      - series: 'maille_requests_total{direction="outbound", service="api", status="2xx"}'
        values: '0+600x30'
      - series: 'maille_requests_total{direction="outbound", service="api", status="4xx"}'
        values: '0+300x30'
      - series: 'maille_requests_total{direction="outbound", service="api", status="5xx"}'
        values: '0+30x10 400+100x19'
      - series: 'maille_requests_total{direction="outbound", service="idle", status="5xx"}'
        values: '0+1x30'
      - series: 'maille_requests_total{direction="inbound", service="api-1", status="5xx"}'
        values: '0+600x30'
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleHTTPFailureRateHigh"}', eval_time: 10m, exp_samples: []}
      - expr: ALERTS{alertname="MailleHTTPFailureRateHigh"}
        eval_time: 25m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleHTTPFailureRateHigh", alertstate="firing",
              severity="warning", service="api"}'

  - name: a peering loses a gateway, then one direction, and then its link
    interval: 1m
    input_series:
      - series: 'maille_controller_peering_gateway_up{peering="east", gateway="a:1"}'
        values: '1x4 0x4 1x4 0x4'
      - {series: 'maille_controller_peering_confirmed{peering="east"}', values: '1x9 0x9'}
      - {series: 'maille_controller_peering_connected{peering="east"}', values: '1x14 0x4'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MaillePeeringGatewayDown"}', eval_time: 4m, exp_samples: []}
      - {expr: 'ALERTS{alertname="MaillePeeringGatewayDown"}', eval_time: 17m, exp_samples: []}
      - expr: ALERTS{alertname="MaillePeeringGatewayDown"}
        eval_time: 7m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MaillePeeringGatewayDown", alertstate="firing",
              severity="warning", gateway="a:1", peering="east"}'
      - {expr: 'ALERTS{alertname="MaillePeeringOneWay"}', eval_time: 4m, exp_samples: []}
      - {expr: 'ALERTS{alertname="MaillePeeringOneWay"}', eval_time: 17m, exp_samples: []}
      - expr: ALERTS{alertname="MaillePeeringOneWay"}
        eval_time: 12m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MaillePeeringOneWay", alertstate="firing",
              severity="critical", peering="east"}'
      - {expr: 'ALERTS{alertname="MaillePeeringDown"}', eval_time: 4m, exp_samples: []}
      - expr: ALERTS{alertname="MaillePeeringDown"}
        eval_time: 17m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MaillePeeringDown", alertstate="firing",
              severity="critical", peering="east"}'

  - name: gRPC failures rise from 3% to 10%; NOT_FOUND, nearly idle Services and servers do not count
    interval: 1m
    input_series:
      - series: 'maille_grpc_responses_total{direction="outbound", service="api", grpc_status="0"}'
        values: '0+600x30'
      - series: 'maille_grpc_responses_total{direction="outbound", service="api", grpc_status="5"}'
        values: '0+300x30'
      - series: 'maille_grpc_responses_total{direction="outbound", service="api", grpc_status="14"}'
        values: '0+30x10 400+100x19'
      - series: 'maille_grpc_responses_total{direction="outbound", service="idle", grpc_status="14"}'
        values: '0+1x30'
      - series: 'maille_grpc_responses_total{direction="inbound", service="api-1", grpc_status="14"}'
        values: '0+600x30'
    promql_expr_test:
      - {expr: 'ALERTS{alertname="MailleGRPCFailureRateHigh"}', eval_time: 10m, exp_samples: []}
      - expr: ALERTS{alertname="MailleGRPCFailureRateHigh"}
        eval_time: 25m
        exp_samples:
          - value: 1
            labels: 'ALERTS{alertname="MailleGRPCFailureRateHigh", alertstate="firing",
              severity="warning", service="api"}'
