{{- $component := list $ "keeper" }}
{{- $name := include "corten.fullname" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
rules:
  # RBAC cannot limit `create` by name.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, update]
    resourceNames:
      {{- range list "pki" "state" "store" "apiserver" "scheduler" "controllers" "backup" "monitoring" "kubeconfig" "join" }}
      - {{ $name }}-{{ . }}
      {{- end }}
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
    resourceNames:
      {{- range until 5 }}
      - {{ $name }}-store-{{ . }}
      {{- end }}
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
    resourceNames: [{{ $name }}-api]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get]
    resourceNames: [{{ $name }}-apiserver]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames: [{{ $name }}-store]
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    verbs: [patch]
    resourceNames: [{{ $name }}-store]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-keeper}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-keeper, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "corten.metadata" $component | nindent 2 }}
spec:
  replicas: 1
  # Two keepers with different member counts would undo each other's changes.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "corten.selector" $component | nindent 6 }}
  template:
    metadata:
      {{- include "corten.podMetadata" $component | nindent 6 }}
    spec:
      {{- include "corten.podSpec" $component | nindent 6 }}
      serviceAccountName: {{ $name }}-keeper
      containers:
        - {{ include "corten.container" $component | indent 10 | trim }}
          args:
            - keeper
            - --members={{ int .Values.store.replicas }}
            - --soak={{ .Values.keeper.soak }}
            {{- with .Values.address }}
            - --address={{ . }}
            {{- end }}
            {{- if eq .Values.store.persistence.type "emptyDir" }}
            - --ephemeral
            {{- end }}
            {{- range .Values.keeper.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 10262}
          {{- include "corten.probes" (list "metrics" "HTTP") | nindent 10 }}
          volumeMounts:
            - {name: pki, mountPath: /etc/corten}
      volumes:
        # A working copy of the Secret with the CAs, kept off the node's disk.
        - {name: pki, emptyDir: {medium: Memory, sizeLimit: 4Mi}}
