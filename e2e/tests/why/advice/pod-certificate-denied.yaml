# The signer denies the pod's certificate.
#
# after: for try in $(seq 120); do kubectl get podcertificaterequests -o name | grep . > request && break; sleep 1; done
# after: kubectl patch $(cat request) --subresource status --type merge -p '{"status":{"conditions":[{"type":"Denied","status":"True","reason":"NotRegistered","message":"unknown workload","lastTransitionTime":"2026-01-01T00:00:00Z"}]}}'
# ask: deployment/web
# cause: CertificateRefused
# shows: type: Denied
# shows: reason: NotRegistered
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes:
      - name: tls
        projected:
          sources:
          - podCertificate: {signerName: example.com/pods, keyType: ED25519, credentialBundlePath: bundle.pem}
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: tls, mountPath: /tls}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
