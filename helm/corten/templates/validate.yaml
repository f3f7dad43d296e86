{{- /* Rules that span several values. The schema could state them, but not with a message that helps. */ -}}
{{- if and (eq .Values.service.type "NodePort") (not .Values.address) }}
{{- fail "service.type NodePort needs `address`: a DNS name or IP address that leads to nodes of this cluster" }}
{{- end }}
{{- if and (eq .Values.store.persistence.type "emptyDir") (eq (int .Values.store.replicas) 1) }}
{{- fail "one store member on emptyDir loses all data at the first upgrade: set store.replicas to 3, or use a claim" }}
{{- end }}
{{- with .Values.backup }}
{{- if and .enabled (not .to) }}
{{- fail "backup.enabled needs backup.to: s3://bucket/prefix, or /backups with backup.volume" }}
{{- end }}
{{- if and (or (hasPrefix "/" .to) (hasPrefix "/" .restoreFrom)) (not .volume) }}
{{- fail "a path in backup.to or backup.restoreFrom needs backup.volume" }}
{{- end }}
{{- end }}
