//! Published or measured figures of other xDS servers. They come from other machines and other work
//! per push, so they show only the order of magnitude.

pub(crate) const REFERENCE_FIGURES: &str = "
Reference figures (other machines and workloads; none covers ACK latency above 5,000 streams or a
reconnect storm):
  tonic alone, no TLS, 2,000 streams of 1.2 KB here   16 µs per push, p50 34 ms, p99 95 ms, 23 to 32 KiB per stream
  Consul, 5,000 streams on 2 cores                    250 updates per second is considered safe
  istiod, 500 sidecars on 10 cores                    convergence p90 2.9 s, p99 4.3 s (cache on); 0.9 s, 2.4 s (off)
  istiod on AKS, 25,000 sidecars on 16 cores          about 1.3 MB per sidecar, 15 cores
  istiod, 5,000 sidecars connecting at once           some waited 3 min for their first response, before connection rate limiting
  go-control-plane, 190 Envoys                        10 GB with a snapshot for each node";
