# The program accepts only requests for its own host name.
#
# ask: deployment/web
# cause: ReadinessProbeFails
# says: address as its Host
# fill: HOST=shop.example.com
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
          cat > /tmp/www/cgi-bin/health <<'END'
          #!/bin/sh
          [ "$HTTP_HOST" = shop.example.com ] && echo "Status: 200 OK" || echo "Status: 400 Bad Request"
          echo
          END
          chmod +x /tmp/www/cgi-bin/health
          exec demo
        readinessProbe: {httpGet: {path: /cgi-bin/health, port: 8080}, periodSeconds: 2}
