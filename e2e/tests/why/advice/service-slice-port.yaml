# The port of a Service without a selector has another name than that of its EndpointSlice.
#
# in memory: apiserver
# ask: service/web
# cause: UnknownPortName
# says: "postgres"
# shows: name: sql
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  ports: [{name: sql, port: 5432}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: postgres, port: 5432}]
endpoints: [{addresses: [192.0.2.5]}]
