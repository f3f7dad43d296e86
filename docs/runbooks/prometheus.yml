# Scrapes hosts set up by `corten init` and `join`: see monitoring.md. Paths are relative to this file.
global:
  scrape_interval: 30s
  evaluation_interval: 30s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: corten-etcd
    metrics_path: /metrics/store
    scheme: https
    tls_config: &tls {ca_file: node-ca.crt, cert_file: monitoring.pem, key_file: monitoring.pem}
    file_sd_configs: [{files: [servers.yml]}]
  - job_name: apiserver
    metrics_path: /metrics/apiserver
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml]}]
  - job_name: kube-scheduler
    metrics_path: /metrics/scheduler
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml]}]
  - job_name: kube-controller-manager
    metrics_path: /metrics/controllers
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml]}]
  - job_name: kubelet
    metrics_path: /metrics/node-agent
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml, workers.yml]}]
    # kube-prometheus selects the kubelet's series by this label.
    relabel_configs: [{target_label: metrics_path, replacement: /metrics}]
  # Container usage comes from the node agent's own port.
  - job_name: cadvisor
    metrics_path: /metrics/cadvisor
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml, workers.yml]}]
    relabel_configs:
      - {source_labels: [__address__], regex: '(.*):10262', target_label: __address__, replacement: '$1:10250'}
  - job_name: kube-proxy
    metrics_path: /metrics/proxy
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml, workers.yml]}]
  - job_name: corten-host
    metrics_path: /metrics/host
    scheme: https
    tls_config: *tls
    file_sd_configs: [{files: [servers.yml, workers.yml]}]
