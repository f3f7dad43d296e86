# The password ends with a line feed, and the program keeps trying it.
#
# ask: deployment/web
# cause: TrailingLineFeed
# works: kubectl logs deployment/web | grep 'logged in'
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: "example\n"}
---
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
          until [ "$PASSWORD" = "$(printf 'exam%s' ple)" ]; do echo authentication failed; sleep 1; done
          echo logged in; exec demo
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
