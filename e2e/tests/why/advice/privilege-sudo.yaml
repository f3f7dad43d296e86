# The program calls sudo, which cannot work without privilege escalation. The script checks what sudo checks.
#
# ask: deployment/web
# cause: MissingPrivilege
# says: uses sudo
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          grep -q 'NoNewPrivs:.0' /proc/self/status || { echo 'sudo: The "no new privileges" flag is set'; exit 1; }
          exec demo
        securityContext: {runAsUser: 1001, allowPrivilegeEscalation: false}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
