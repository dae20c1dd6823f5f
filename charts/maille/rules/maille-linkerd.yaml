# Records Maille's traffic under Linkerd's metric names. See docs/reference/linkerd-metrics.md.
#
# No rule aggregates or subtracts counters. A recorded counter therefore falls only when its source
# is reset, and disappears with it, as rate() expects. The rules depend on their order.
groups:
  - name: maille-linkerd
    rules:
      # Each pod's owner, from the target's labels or else from the pod's name. Kubernetes generates
      # hashes and suffixes from these alphabets, and truncates the hash of a long name.
      - record: maille:linkerd_pod:info
        expr: |
          topk by (namespace, pod) (1, group by (namespace, pod, deployment) (
            maille_request_duration_seconds_count{deployment!=""}))
          or on (namespace, pod)
          label_replace(label_replace(label_replace(label_replace(label_replace(
            group by (namespace, pod) (maille_request_duration_seconds_count),
            "statefulset", "$1", "pod", "(.+)-[0-9]{1,4}"),
            "daemonset", "$1", "pod", "(.+)-[b-df-hj-np-tv-xz24-9]{5}"),
            "deployment", "$1", "pod", "(.{47,57})-[4-9bcdf]{0,10}[b-df-hj-np-tv-xz24-9]{5}"),
            "deployment", "$1", "pod", "(.+)-[4-9bcdf]{6,10}-[b-df-hj-np-tv-xz24-9]{5}"),
            "daemonset", "", "deployment", ".+")
      # The labels that all of Linkerd's metrics share. Prometheus 3 stores a scraped le="500" as
      # "500.0", and `le_suffix` gives the recorded buckets the same spelling.
      - record: maille:linkerd_flow:info
        expr: |
          (
            label_replace(label_replace(label_replace(label_replace(label_replace(label_replace(
            label_replace(
              group by (job, namespace, pod, direction, service, backend) (
                {__name__=~"maille_(requests_total|responses_total|request_duration_seconds_count)",
                  direction="outbound"}),
              "dst_namespace", "$1", "service", "([^/]+)/[^/:]+:[0-9]+"),
              "dst_namespace", "$1", "backend", "([^/]+)/[^/:]+:[0-9]+"),
              "dst_service", "$1", "service", "[^/]+/([^/:]+):[0-9]+"),
              "dst_service", "$1", "backend", "[^/]+/([^/:]+):[0-9]+"),
              "dst_deployment", "$1", "dst_service", "(.+)"),
              "authority", "$2.$1.svc.cluster.local$3",
                "service", "([^/]+)/([^/:]+)(?::80|(:[0-9]+))"),
              "maille_job", "$1", "job", "(.+)")
            or
            label_replace(label_replace(
              group by (job, namespace, pod, direction, service, backend) (
                {__name__=~"maille_(requests_total|responses_total|request_duration_seconds_count)",
                  direction="inbound"}),
              "target_port", "$1", "service", ".+:([0-9]+)"),
              "maille_job", "$1", "job", "(.+)")
          )
          * on (namespace, pod) group_left (deployment, statefulset, daemonset)
            maille:linkerd_pod:info
          * on () group_left (le_suffix) (
            label_replace(group(count_over_time(prometheus_build_info{version!~"2.*|"}[1h])),
              "le_suffix", ".0", "", "")
            or on () vector(1))

      # Envoy reports only the class of a status.
      - record: request_total
        labels: {job: linkerd-proxy}
        expr: |
          label_replace(label_replace(label_replace(label_replace(
            maille_responses_total or on (job, instance)
              label_replace(maille_requests_total, "http_status", "$1", "status", "(.+)"),
            "tls", "true", "tls", "mesh"),
            "tls", "no_identity", "tls", "none"),
            "tls", "true", "peer", "spiffe:.+"),
            "client_id", "$2.$1.serviceaccount.identity.linkerd.cluster.local",
              "peer", "spiffe://[^/]+/ns/([^/]+)/sa/([^/]+)")
          * on (job, namespace, pod, direction, service, backend) group_left (
            maille_job, deployment, statefulset, daemonset, target_port,
            authority, dst_namespace, dst_service, dst_deployment
          ) maille:linkerd_flow:info
      # A cancelled request has no response, but a gRPC call that exceeds its deadline has failed.
      - record: response_total
        expr: |
          label_replace(label_replace(label_replace(label_replace(
            request_total{maille_job!="", http_status!~"0|none"}
              or request_total{maille_job!="", grpc_status="4"},
            "status_code", "$1", "http_status", "(.+)"),
            "classification", "success", "", ""),
            "classification", "failure", "status_code", "5.."),
            "classification", "failure", "grpc_status", "2|4|7|13|14|15")

      - record: response_latency_ms_count
        labels: {job: linkerd-proxy}
        expr: |
          maille_request_duration_seconds_count
          * on (job, namespace, pod, direction, service, backend) group_left (
            maille_job, deployment, statefulset, daemonset, target_port,
            authority, dst_namespace, dst_service, dst_deployment
          ) maille:linkerd_flow:info
      - record: response_latency_ms_sum
        labels: {job: linkerd-proxy}
        expr: |
          1000 * maille_request_duration_seconds_sum
          * on (job, namespace, pod, direction, service, backend) group_left (
            maille_job, deployment, statefulset, daemonset, target_port,
            authority, dst_namespace, dst_service, dst_deployment
          ) maille:linkerd_flow:info
      - record: maille:linkerd:le
        expr: |
          maille_request_duration_seconds_bucket
          * on (job, namespace, pod, direction, service, backend) group_left (
            maille_job, deployment, statefulset, daemonset, target_port,
            authority, dst_namespace, dst_service, dst_deployment, le_suffix
          ) maille:linkerd_flow:info
      # A sum over both meshes is a histogram only if they have the same bounds. Those that Maille
      # lacks are interpolated linearly, as histogram_quantile() does, so quantiles do not change.
      - record: response_latency_ms_bucket
        labels: {job: linkerd-proxy, le_suffix: ""}
        expr: |
          label_replace(maille:linkerd:le{le="0.001"}, "le", "1$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.002"}, "le", "2$1", "le_suffix", "(.*)")
          or label_replace((2 * maille:linkerd:le{le="0.002"} + ignoring (le)
            1 * maille:linkerd:le{le="0.005"}) / 3, "le", "3$1", "le_suffix", "(.*)")
          or label_replace((1 * maille:linkerd:le{le="0.002"} + ignoring (le)
            2 * maille:linkerd:le{le="0.005"}) / 3, "le", "4$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.005"}, "le", "5$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.01"}, "le", "10$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.02"}, "le", "20$1", "le_suffix", "(.*)")
          or label_replace((2 * maille:linkerd:le{le="0.02"} + ignoring (le)
            1 * maille:linkerd:le{le="0.05"}) / 3, "le", "30$1", "le_suffix", "(.*)")
          or label_replace((1 * maille:linkerd:le{le="0.02"} + ignoring (le)
            2 * maille:linkerd:le{le="0.05"}) / 3, "le", "40$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.05"}, "le", "50$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.1"}, "le", "100$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.2"}, "le", "200$1", "le_suffix", "(.*)")
          or label_replace((2 * maille:linkerd:le{le="0.2"} + ignoring (le)
            1 * maille:linkerd:le{le="0.5"}) / 3, "le", "300$1", "le_suffix", "(.*)")
          or label_replace((1 * maille:linkerd:le{le="0.2"} + ignoring (le)
            2 * maille:linkerd:le{le="0.5"}) / 3, "le", "400$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le="0.5"}, "le", "500$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"1(.0)?"}, "le", "1000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"2(.0)?"}, "le", "2000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"3(.0)?"}, "le", "3000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"4(.0)?"}, "le", "4000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"5(.0)?"}, "le", "5000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"10(.0)?"}, "le", "10000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"20(.0)?"}, "le", "20000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"30(.0)?"}, "le", "30000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"30(.0)?"}, "le", "40000$1", "le_suffix", "(.*)")
          or label_replace(maille:linkerd:le{le=~"30(.0)?"}, "le", "50000$1", "le_suffix", "(.*)")
          or maille:linkerd:le{le="+Inf"}
