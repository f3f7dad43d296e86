{{- $component := list $ "store" }}
{{- $persistence := .Values.store.persistence }}
{{- $restore := ternary .Values.backup dict (not (empty .Values.backup.restoreFrom)) }}
apiVersion: v1
kind: Service
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "corten.selector" $component | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  # No `replicas`: the keeper owns that field, because members must leave the cluster before their pods are deleted.
  serviceName: {{ include "corten.fullname" . }}-store
  # With OrderedReady, a pod that a bad update broke would block the rollback.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.store.minReadySeconds }}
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
            - store
            {{- with $restore.restoreFrom }}
            - {{ printf "--restore-from=%s" . | quote }}
            {{- end }}
            {{- with $restore.s3Endpoint }}
            - {{ printf "--s3-endpoint=%s" . | quote }}
            {{- end }}
            {{- range .Values.store.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $restore.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- include "corten.probes" (list "metrics" "HTTP") | nindent 10 }}
          volumeMounts:
            - {name: pki, mountPath: /etc/corten/pki, readOnly: true}
            - {name: data, mountPath: /var/lib/corten}
            - {name: scratch, mountPath: /var/tmp}
            {{- if $restore.volume }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
      volumes:
        - {{ include "corten.pkiVolume" $component }}
        - {name: scratch, emptyDir: {}}
        {{- with $restore.volume }}
        - name: backups
          {{- toYaml . | nindent 10 }}
        {{- end }}
  {{- if eq $persistence.type "emptyDir" }}
        - {name: data, emptyDir: {}}
  {{- else if eq $persistence.type "hostPath" }}
        - {name: data, hostPath: {path: {{ quote $persistence.hostPath }}, type: Directory}}
  {{- else }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- include "corten.selector" $component | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $persistence.size }}}
  {{- end }}
