"""A metrics adapter with fixed values. It answers only these exact paths and queries.

Usage: adapter.py ADDRESS PORT PEM_WITH_CERTIFICATE_AND_KEY
"""

import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

CUSTOM = "/apis/custom.metrics.k8s.io/v1beta2/namespaces/default"
EXTERNAL = "/apis/external.metrics.k8s.io/v1beta1/namespaces/default"
ITEMS = {
    f"{CUSTOM}/pods/*/sessions?labelSelector=run=worker&metricLabelSelector=": [
        {"describedObject": {"name": "worker"}, "value": "11"}
    ],
    f"{CUSTOM}/ingresses.networking.k8s.io/shop/requests?metricLabelSelector=verb=GET": [{"value": "12"}],
    f"{CUSTOM}/metrics/errors?metricLabelSelector=": [{"value": "13"}],
    f"{EXTERNAL}/backlog?labelSelector=queue=orders": [{"value": "10"}, {"value": "20"}],
    f"{EXTERNAL}/backlog?labelSelector=queue=returns": [{"value": "0"}],
    "/apis/metrics.k8s.io/v1beta1/nodes": [{"metadata": {"name": "from-the-adapter"}}],
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path = unquote(self.path)
        if path in ITEMS:
            document = {"items": ITEMS[path]}
        elif path.startswith("/apis/") and path.count("/") == 3:
            resource = {"name": "values", "kind": "MetricValueList", "namespaced": True, "verbs": ["get"]}
            document = {"kind": "APIResourceList", "groupVersion": path[len("/apis/") :], "resources": [resource]}
        else:
            return self.send_error(404)
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    def server_bind(self):
        # The base class also looks up the address in DNS, which the lab does not have.
        self.socket.bind(self.server_address)


server = Server((sys.argv[1], int(sys.argv[2])), Handler)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(sys.argv[3])
server.socket = tls.wrap_socket(server.socket, server_side=True)
print("listening", flush=True)
server.serve_forever()
