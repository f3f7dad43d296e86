{{- $name := include "corten.fullname" . }}
{{- if .Values.metrics.podMonitor.enabled }}
{{- /* The job names that files/alerts.yaml, kubernetes-mixin and etcd-mixin select. */}}
{{- $jobs := dict "store" "corten-etcd" "apiserver" "apiserver" "scheduler" "kube-scheduler" "controllers" "kube-controller-manager" }}
{{- range $role, $job := merge $jobs (dict "keeper" "corten-keeper" "backup" "corten-backup") }}
{{- $component := list $ $role }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
    {{- with $.Values.metrics.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "corten.selector" $component | nindent 6 }}
  podMetricsEndpoints:
    - relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: cluster, replacement: "{{ $.Release.Namespace }}/{{ $name }}"}
      {{- if eq $role "apiserver" }}
      port: https
      scheme: https
      tlsConfig:
        serverName: kubernetes
        ca: {secret: {name: {{ $name }}-monitoring, key: ca.crt}}
        cert: {secret: {name: {{ $name }}-monitoring, key: monitoring.crt}}
        keySecret: {name: {{ $name }}-monitoring, key: monitoring.key}
      {{- else }}
      port: metrics
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.metrics.prometheusRule.enabled }}
{{- $component := list $ "alerts" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
    {{- with $.Values.metrics.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.metrics.dashboard.enabled }}
{{- $component := list $ "dashboard" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
    {{- with $.Values.metrics.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  corten.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
