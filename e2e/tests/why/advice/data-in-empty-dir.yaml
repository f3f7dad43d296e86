# The program keeps its data in an emptyDir.
#
# after: kubectl rollout status deployment/web
# ask: deployment/web
# cause: DataOutsideVolume
# severity: Suspect
# shows: emptyDir: {}
# shows: mountPath: /data
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, emptyDir: {}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'touch /data/orders; exec demo']
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
