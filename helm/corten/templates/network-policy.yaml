{{- if .Values.networkPolicy.enabled }}
{{- $component := list $ "ingress" }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "corten.releaseSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 6443}]
    - from:
        - podSelector:
            matchLabels:
              {{- include "corten.releaseSelector" . | nindent 14 }}
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports: [{port: metrics}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
