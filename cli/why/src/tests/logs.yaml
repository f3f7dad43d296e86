# The format is in ../tests.rs. A pod's field `log` is what its container has printed.

# ask: pod/web
# says: the ServiceAccount bot may not list pods in namespace shop
# says: allows that to bot in namespace default, but the pod runs in shop
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, serviceAccountName: bot, containers: [{name: a}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: 'err="pods is forbidden: User \"system:serviceaccount:shop:bot\" cannot list resource \"pods\" in API group \"\" in the namespace \"shop\""'
- {kind: Role, metadata: {name: reader}, rules: [{apiGroups: [""], resources: [pods], verbs: [list]}]}
- kind: RoleBinding
  metadata: {name: reader}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
  subjects: [{kind: ServiceAccount, name: bot, namespace: default}]

# What a pod claims to need outside its namespace is never granted by a suggested command.
# ask: pod/web
# says: may not list secrets in the whole cluster
# never says: create
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: 'User "system:serviceaccount:shop:default" cannot list resource "secrets" in API group "" at the cluster scope'

# A warning is not taken for the cause.
# ask: pod/web
# says: exits with code 1
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a, securityContext: {readOnlyRootFilesystem: true}}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "start.sh: info: can not modify /etc/app.conf (read-only file system?)\nunknown directive"

# A URL with a password is not printed in a fix.
# ask: pod/web
# says: the Service db has no port 5433
# never says: hunter2
- {kind: Service, metadata: {name: db}, spec: {clusterIP: 10.96.0.7, ports: [{port: 5432}]}}
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a, env: [{name: URL, value: "postgres://app:hunter2@db:5433/app"}]}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "dial tcp 10.96.0.7:5433: i/o timeout"

# ask: pod/web
# says: a gets the text $(HOST), and not the variable's value
# says: Move HOST up.
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a, env: [{name: URL, value: "http://$(HOST)/"}, {name: HOST, value: db}]}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "invalid URL http://$(HOST)/"

# ask: pod/web
# says: a pod in the host's network uses the host's DNS
- {kind: Service, metadata: {name: db}, spec: {clusterIP: 10.96.0.7}}
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, hostNetwork: true, containers: [{name: a}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "dial tcp: lookup db on 192.0.2.53:53: no such host"

# A name outside the cluster is left to the user.
# ask: pod/web
# says: exits with code 1
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "Error: getaddrinfo ENOTFOUND api.example.com"

# A user who owns the files needs no group to read them.
# ask: pod/web
# says: Set defaultMode to 0400
# never says: fsGroup
- kind: Pod
  metadata: {name: web}
  spec:
    nodeName: h1
    restartPolicy: Never
    volumes: [{name: k, secret: {secretName: keys, defaultUser: 1000}}]
    containers: [{name: a, securityContext: {runAsUser: 1000}, volumeMounts: [{name: k, mountPath: /keys}]}]
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "Permissions 0644 for '/keys/id' are too open."

# ask: pod/web
# says: the files of the volume data at /data belong to root
- kind: Pod
  metadata: {name: web}
  spec:
    nodeName: h1
    restartPolicy: Never
    volumes: [{name: data, emptyDir: {mode: 448}}]
    containers: [{name: a, securityContext: {runAsUser: 1000}, volumeMounts: [{name: data, mountPath: /data}]}]
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
  log: "open /data/state: permission denied"
