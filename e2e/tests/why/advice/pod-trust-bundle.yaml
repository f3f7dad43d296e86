# The volume selects ClusterTrustBundles by a label that they do not have.
#
# before: openssl req -x509 -newkey ed25519 -noenc -keyout key -subj /CN=roots -addext basicConstraints=critical,CA:true -out root
# before: printf 'apiVersion: certificates.k8s.io/v1\nkind: ClusterTrustBundle\nmetadata: {name: "example.com:roots:1", labels: {stage: live}}\nspec:\n  signerName: example.com/roots\n  trustBundle: |\n%s\n' "$(sed 's/^/    /' root)" | kubectl create -f -
# ask: deployment/web
# cause: MissingTrustBundle
# shows: example.com/roots
# shows: stage=live
# fix: kubectl label clustertrustbundle example.com:roots:1 --overwrite stage=production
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
          - clusterTrustBundle: {signerName: example.com/roots, labelSelector: {matchLabels: {stage: production}}, path: roots.pem}
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: tls, mountPath: /tls}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
