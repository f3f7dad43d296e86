{{/* Helpers about one component take (list $ "component"); the others take the root context. */}}

{{/* Not truncated: two releases that differ only at the end would share their Secrets. */}}
{{- define "corten.fullname" -}}
{{- $name := default .Release.Name .Values.fullnameOverride -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot prefix Service names: set fullnameOverride to a DNS label of at most 40 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "corten.image" -}}
{{- $image := .Values.image -}}
{{- $registry := default $image.registry (.Values.global).imageRegistry -}}
{{- required "set image.registry to the registry that you pushed Corten's image to" $registry }}/{{ $image.repository }}
{{- if $image.digest }}@{{ $image.digest }}
{{- else if kindIs "float64" $image.tag }}:{{ int64 $image.tag }}
{{- else }}:{{ default .Chart.AppVersion $image.tag }}
{{- end -}}
{{- end -}}

{{- define "corten.releaseSelector" -}}
app.kubernetes.io/name: {{ default "corten" .Values.nameOverride | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* No versions here: selectors and claim templates are immutable. */}}
{{- define "corten.selector" -}}
{{ include "corten.releaseSelector" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "corten.labels" -}}
{{- $root := first . -}}
{{ include "corten.selector" . }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | replace "+" "_" | quote }}
app.kubernetes.io/part-of: corten
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* Labels come last, so that a caller can append more. */}}
{{- define "corten.metadata" -}}
name: {{ include "corten.fullname" (first .) }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "corten.labels" . | nindent 2 }}
{{- end -}}

{{- define "corten.podMetadata" -}}
labels:
  {{- include "corten.selector" . | nindent 2 }}
{{- with (get (first .).Values (last .)).podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Security and placement. The test pod has no values of its own and uses the keeper's. */}}
{{- define "corten.podSpec" -}}
{{- $root := first . -}}
{{- $values := get $root.Values (last .) | default $root.Values.keeper -}}
automountServiceAccountToken: {{ eq (last .) "keeper" }}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
  {{- range $key, $id := $root.Values.podSecurityContext }}
  {{- if $id }}
  {{ $key }}: {{ int64 $id }}
  {{- end }}
  {{- end }}
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $values $key }}
{{ toYaml (dict $key .) }}
{{- end }}
{{- end }}
affinity:
  {{- if $values.affinity }}
  {{- toYaml $values.affinity | nindent 2 }}
  {{- else }}
  podAntiAffinity:
    {{- if eq (get $values "antiAffinity") "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "corten.selector" . | nindent 12 }}
    {{- end }}
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - weight: 100
        podAffinityTerm:
          topologyKey: {{ . }}
          labelSelector:
            matchLabels:
              {{- include "corten.selector" $ | nindent 14 }}
      {{- end }}
  {{- end }}
{{- end -}}

{{/* The variables are the flags of corten/src/hosted.rs. */}}
{{- define "corten.container" -}}
{{- $root := first . -}}
{{- $values := get $root.Values (last .) | default $root.Values.keeper -}}
name: {{ last . }}
image: {{ include "corten.image" $root | quote }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with $values.resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
env:
  - {name: CORTEN_LOG_FORMAT, value: json}
  - {name: CORTEN_HOSTED_NAME, value: {{ include "corten.fullname" $root | quote }}}
  - {name: CORTEN_HOSTED_NAMESPACE, value: {{ $root.Release.Namespace | quote }}}
  - {name: CORTEN_HOSTED_CLUSTER_DOMAIN, value: {{ quote $root.Values.clusterDomain }}}
  - {name: CORTEN_HOSTED_POD_CIDR, value: {{ quote $root.Values.networks.pods }}}
  - {name: CORTEN_HOSTED_SERVICE_CIDR, value: {{ quote $root.Values.networks.services }}}
  {{- if eq (toString $root.Values.networks.plugin) "cni" }}
  - {name: CORTEN_HOSTED_NETWORK_PLUGIN, value: cni}
  {{- end }}
  {{- with $root.Values.networks.disable }}
  - {name: CORTEN_HOSTED_DISABLE, value: {{ join "," . | quote }}}
  {{- end }}
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
{{- end -}}

{{/* Takes (list "port name" "scheme"). /livez never depends on the store, so a lost quorum restarts nothing. */}}
{{- define "corten.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: {{ first . }}, scheme: {{ last . }}}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 150
readinessProbe:
  httpGet: {path: /readyz, port: {{ first . }}, scheme: {{ last . }}}
  periodSeconds: 2
  timeoutSeconds: 2
livenessProbe:
  httpGet: {path: /livez, port: {{ first . }}, scheme: {{ last . }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
{{- end -}}

{{/* The keeper writes this Secret; the pod waits for it. Never mount it by subPath, which would hide renewals. */}}
{{- define "corten.pkiVolume" -}}
{name: pki, secret: {secretName: {{ include "corten.fullname" (first .) }}-{{ last . }}, defaultMode: 288}}
{{- end -}}

{{- define "corten.storeEndpoints" -}}
{{- $store := printf "%s-store" (include "corten.fullname" .) -}}
{{- range $ordinal := until (int .Values.store.replicas) -}}
{{ if $ordinal }},{{ end }}https://{{ $store }}-{{ $ordinal }}.{{ $store }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}:2379
{{- end -}}
{{- end -}}
