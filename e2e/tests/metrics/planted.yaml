# Secrets in the places where people put them. The shell computes two of them, so that the test can tell when a
# container's output has reached an event or a status.
apiVersion: v1
kind: Secret
metadata: {name: planted, annotations: {note: hush-hush-secret-annotation}}
stringData: {password: hush-hush-secret}
---
apiVersion: v1
kind: Secret
metadata: {name: pull}
type: kubernetes.io/dockerconfigjson
stringData:
  .dockerconfigjson: '{"auths": {"other.test": {"username": "user", "password": "hush-hush-registry"}}}'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: planted}
data: {url: "postgres://user:hush-hush-config@db"}
---
apiVersion: v1
kind: Service
metadata: {name: planted, annotations: {note: hush-hush-service}, labels: {note: hush-hush-service-label}}
spec: {selector: {app: planted}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: planted, annotations: {kubernetes.io/change-cause: hush-hush-change-cause}}
spec:
  selector: {matchLabels: {app: planted}}
  template:
    metadata:
      labels: {app: planted, note: hush-hush-pod-label}
      annotations: {note: hush-hush-pod-annotation}
    spec:
      imagePullSecrets: [{name: pull}]
      volumes: [{name: secret, secret: {secretName: planted}}]
      initContainers:
        - {name: init, image: "registry.test/web:1", command: [echo, hush-hush-init]}
      containers:
        - name: main
          image: registry.test/web:1
          command: [sh, -c, "env; echo hush-hush-stderr >&2; sleep 3600; true"]
          args: [hush-hush-argument]
          env: [{name: TOKEN, value: hush-hush-environment}]
          envFrom: [{secretRef: {name: planted}}, {configMapRef: {name: planted}}]
          volumeMounts: [{name: secret, mountPath: /secret}]
          readinessProbe:
            exec: {command: [sh, -c, "echo hush-hush-probe-`expr 1`; false"]}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet:
              port: 80
              path: /?key=hush-hush-query
              httpHeaders: [{name: Authorization, value: hush-hush-header}]
            failureThreshold: 1000
---
apiVersion: batch/v1
kind: Job
metadata: {name: fails}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: registry.test/web:1
          command: [sh, -c, "echo hush-hush-message-`expr 2` > /dev/termination-log; false"]
---
apiVersion: v1
kind: Pod
metadata: {name: hook}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: registry.test/web:1
      lifecycle: {postStart: {exec: {command: [sh, -c, "echo hush-hush-hook; echo hush-hush-second-line; false"]}}}
