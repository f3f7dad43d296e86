# The program needs longer than the HTTPRoute waits.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 5); do curl -fsS -m 5 -H Host:route-timeout.example.com 127.0.0.1/cgi-bin/app || :; sleep 1; done
# ask: httproute/web
# cause: BackendTimeout
# says: raise the timeouts
# shows: request: 1s
# fix: kubectl patch httproute/web --type json -p '[{"op": "replace", "path": "/spec/rules/0/timeouts/request", "value": "8s"}]'
# works: curl -fsS -m 5 -H Host:route-timeout.example.com 127.0.0.1/cgi-bin/app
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
          mkdir -p /tmp/www/cgi-bin
          cat > /tmp/www/cgi-bin/app <<'END'
          #!/bin/sh
          sleep 2
          printf 'Content-Type: text/plain\r\n\r\nok\n'
          END
          chmod +x /tmp/www/cgi-bin/app
          exec demo
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: corten
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: route-timeout.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route-timeout.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
    timeouts: {request: 1s}
