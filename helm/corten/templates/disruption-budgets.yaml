{{- range list "store" "apiserver" "scheduler" "controllers" }}
{{- $component := list $ . }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "corten.selector" $component | nindent 6 }}
{{- end }}
