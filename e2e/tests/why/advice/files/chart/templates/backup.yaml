{{- if .Values.backup }}
apiVersion: v1
kind: Pod
metadata: {name: backup, annotations: {helm.sh/hook: pre-delete}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: backup, image: "corten/demo:1"}]
{{- end }}
