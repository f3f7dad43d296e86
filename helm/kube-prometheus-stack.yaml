# Values for the chart prometheus-community/kube-prometheus-stack, on hosts of `corten init` and `join`.
# See docs/runbooks/monitoring.md.

# These are no pods here. Their rules and dashboards stay, and the jobs below feed them.
kubeControllerManager: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeEtcd: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeProxy: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeScheduler: {service: {enabled: false}, serviceMonitor: {enabled: false}}
# DNS is a part of the proxy.
coreDns: {enabled: false}

prometheus:
  prometheusSpec:
    additionalScrapeConfigs:
      - job_name: corten-etcd
        metrics_path: /metrics/store
        scheme: https
        authorization: &token {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
        # As the chart does for kubelets: pods do not get the CA of the nodes' certificates.
        tls_config: &tls {insecure_skip_verify: true}
        kubernetes_sd_configs: [{role: node}]
        relabel_configs:
          - &servers {action: keep, source_labels: [__meta_kubernetes_node_labelpresent_node_role_kubernetes_io_control_plane], regex: "true"}
          - &port {source_labels: [__address__], regex: "(.*):[0-9]+", target_label: __address__, replacement: "$1:10262"}
      - job_name: kube-scheduler
        metrics_path: /metrics/scheduler
        scheme: https
        authorization: *token
        tls_config: *tls
        kubernetes_sd_configs: [{role: node}]
        relabel_configs: [*servers, *port]
      - job_name: kube-controller-manager
        metrics_path: /metrics/controllers
        scheme: https
        authorization: *token
        tls_config: *tls
        kubernetes_sd_configs: [{role: node}]
        relabel_configs: [*servers, *port]
      - job_name: kube-proxy
        metrics_path: /metrics/proxy
        scheme: https
        authorization: *token
        tls_config: *tls
        kubernetes_sd_configs: [{role: node}]
        relabel_configs: [*port]
      - job_name: corten-host
        metrics_path: /metrics/host
        scheme: https
        authorization: *token
        tls_config: *tls
        kubernetes_sd_configs: [{role: node}]
        relabel_configs: [*port]
