{{- if .Values.backup.enabled }}
{{- $component := list $ "backup" }}
{{- $values := .Values.backup }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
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
            - backup
            - {{ printf "--to=%s" $values.to | quote }}
            - --every={{ $values.every }}
            - --keep={{ int $values.keep }}
            - --endpoints={{ include "corten.storeEndpoints" . }}
            - --cacert=/etc/corten/pki/store-ca.crt
            - --cert=/etc/corten/pki/backup.crt
            - --key=/etc/corten/pki/backup.key
            - --listen-metrics=0.0.0.0:10263
            {{- with $values.s3Endpoint }}
            - {{ printf "--s3-endpoint=%s" . | quote }}
            {{- end }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $values.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 10263}
          {{- include "corten.probes" (list "metrics" "HTTP") | nindent 10 }}
          volumeMounts:
            - {name: pki, mountPath: /etc/corten/pki, readOnly: true}
            - {name: scratch, mountPath: /var/tmp}
            {{- if $values.volume }}
            - {name: backups, mountPath: /backups}
            {{- end }}
      volumes:
        - {{ include "corten.pkiVolume" $component }}
        - {name: scratch, emptyDir: {}}
        {{- with $values.volume }}
        - name: backups
          {{- toYaml . | nindent 10 }}
        {{- end }}
{{- end }}
