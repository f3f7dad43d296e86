# It appends a line to its volume at each start, and serves the volume at a host port.
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  securityContext: {runAsUser: 999, fsGroup: 999}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: corten/demo:1
    command: [sh, -c, 'echo start >> /d/log; exec httpd -f -p 8080 -h /d']
    ports: [{containerPort: 8080, hostPort: 8088}]
    volumeMounts: [{name: data, mountPath: /d}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: privileged}
spec:
  volumes: [{name: logs, hostPath: {path: /var/log/pods}}]
  containers:
  - name: c
    image: corten/demo:1
    command: [sh, -c, 'mkdir /m && mount -t tmpfs none /m && ls /logs && exec sleep 1d']
    resources: {limits: {cpu: 100m, memory: 32Mi}}
    securityContext: {privileged: true}
    volumeMounts: [{name: logs, mountPath: /logs, readOnly: true}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: demo}
spec:
  defaultBackend: {service: {name: demo, port: {number: 80}}}
---
apiVersion: v1
kind: Service
metadata: {name: balanced}
spec:
  type: LoadBalancer
  selector: {app: demo}
  ports: [{port: 9090, targetPort: 8080, nodePort: 30090}]
