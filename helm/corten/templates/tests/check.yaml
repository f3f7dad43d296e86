{{- $component := list $ "test" }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
  annotations:
    helm.sh/hook: test
    # A pod that failed stays, with the reason in its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "corten.podSpec" $component | nindent 2 }}
  restartPolicy: Never
  containers:
    - {{ include "corten.container" $component | indent 6 | trim }}
      args: [hosted, check]
      volumeMounts:
        - {name: pki, mountPath: /etc/corten/pki, readOnly: true}
  volumes:
    - {{ include "corten.pkiVolume" (list $ "kubeconfig") }}
