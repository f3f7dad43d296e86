# The externalName of a Service is an IP address.
#
# in memory: apiserver
# ask: service/web
# cause: InvalidExternalName
# shows: externalName: 192.0.2.5
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: ExternalName
  externalName: 192.0.2.5
