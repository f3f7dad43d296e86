# No signer runs for the certificate that the pod asks for.
#
# ask: deployment/web
# cause: CertificatePending
# shows: example.com/pods
# shows: Pending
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
