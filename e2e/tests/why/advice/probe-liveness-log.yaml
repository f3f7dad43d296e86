# The program breaks after its start, and only the log of the killed container says how.
#
# after: kubectl wait pod -l app=web --for create --timeout 120s; kubectl wait pod -l app=web --for jsonpath={.status.containerStatuses[0].restartCount}=1 --timeout 200s
# ask: deployment/web
# cause: LivenessProbeFails
# shows: the queue is stuck
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: state, emptyDir: {}}]
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          mkdir -p /tmp/www/cgi-bin
          printf '#!/bin/sh\necho "Status: 500 Stuck"; echo\n' > /tmp/www/cgi-bin/health
          chmod +x /tmp/www/cgi-bin/health
          # Only the first run gets as far as the fault. The second is still starting.
          if mkdir /state/ran 2> /dev/null; then echo the queue is stuck; else exec sleep infinity; fi
          exec demo
        volumeMounts: [{name: state, mountPath: /state}]
        startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 600}
        livenessProbe: {httpGet: {path: /cgi-bin/health, port: 8080}, periodSeconds: 1}
