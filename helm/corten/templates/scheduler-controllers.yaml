{{- range $role, $port := dict "scheduler" 10259 "controllers" 10257 }}
{{- $component := list $ $role }}
{{- $values := get $.Values $role }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      {{- include "corten.selector" $component | nindent 6 }}
  template:
    metadata:
      {{- include "corten.podMetadata" $component | nindent 6 }}
    spec:
      {{- include "corten.podSpec" $component | nindent 6 }}
      containers:
        - {{ include "corten.container" $component | indent 10 | trim }}
          args:
            - hosted
            - {{ $role }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: {{ $port }}}
          {{- include "corten.probes" (list "metrics" "HTTP") | nindent 10 }}
          volumeMounts:
            - {name: pki, mountPath: /etc/corten/pki, readOnly: true}
      volumes:
        - {{ include "corten.pkiVolume" $component }}
{{- end }}
