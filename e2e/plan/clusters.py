"""The clusters on which changes are made for real: a lab, upstream's control plane, and a test cluster."""

import base64
import contextlib
import ctypes
import json
import signal
import socket
import subprocess
import time
import urllib.request

from api import Api, is_ready, until
from kubelets import Kubelets

ZONE = "topology.kubernetes.io/zone"


def run(*words):
    done = subprocess.run([str(it) for it in words], capture_output=True, text=True)
    assert done.returncode == 0, f"{words[:4]}: {done.stderr}"
    return done.stdout


class Cluster:
    """Three nodes, each in a zone of its own. Subclasses can silence a node and bring it back."""

    has_containers = False
    # The kubeconfig with which plans are made. By default it is that of the judge.
    planner = None
    # The address at which the API server reaches this process.
    own_address = "127.0.0.1"

    def wait_for_nodes(self):
        def are_up():
            nodes = self.api.list("/api/v1/nodes")
            return len(nodes) == len(self.nodes) and all(is_ready(it) and not it["spec"].get("taints") for it in nodes)

        until("the nodes are ready", are_up)

    def prepare(self):
        self.wait_for_nodes()
        for name, zone in zip(self.nodes, "abc"):
            self.api.send("PATCH", f"/api/v1/nodes/{name}", {"metadata": {"labels": {ZONE: zone}}})
        cpu = self.api.get(f"/api/v1/nodes/{self.nodes[0]}")["status"]["allocatable"]["cpu"]
        self.millicores = int(cpu[:-1]) if cpu.endswith("m") else 1000 * int(cpu)
        self.version = self.api.get("/version")["gitVersion"]


class Lab(Cluster):
    """Corten with real containers."""

    has_containers = True
    nodes = ["h1", "h2", "h3"]

    def __init__(self, directory, corten, image):
        self.command = [corten, "lab", "--dir", directory, "--name", "plan"]
        run(*self.command, "--members=1", "--nodes=3", "start")
        for host in self.nodes:
            run(*self.command, "exec", host, "--", corten, "image", "import", image)
        kubeconfig = directory / "kubeconfig"
        kubeconfig.write_text(run(*self.command, "kubectl", "--", "config", "view", "--raw", "--flatten"))
        # Threads and processes that start later inherit the namespace.
        with open("/run/netns/plan-net", "rb") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        self.api = Api(kubeconfig)
        with socket.create_connection(self.api.server.rsplit(":", 1)) as connection:
            self.own_address = connection.getsockname()[0]
        self.prepare()

    def silence(self, node):
        run(*self.command, "kill", node, "node-agent")

    def revive(self, node):
        run(*self.command, "start", node, "node-agent")

    def stop(self):
        run(*self.command, "delete")


class Upstream(Cluster):
    """etcd, kube-apiserver, kube-controller-manager and kube-scheduler, with simulated nodes."""

    nodes = ["n1", "n2", "n3"]

    def __init__(self, directory, programs):
        self.processes = []
        self.directory = directory
        client, peer, port = [free_port() for _ in range(3)]
        key = directory / "sa.key"
        run("openssl", "genrsa", "-out", key, "2048")
        (directory / "tokens").write_text("judge,judge,1,system:masters\nplanner,planner,2,system:masters\n")
        policy = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata", "users": ["planner"]}]}
        (directory / "policy").write_text(json.dumps(policy))
        store = self.store = f"http://127.0.0.1:{client}"
        self.start(programs / "etcd-3.6", f"--data-dir={directory}/etcd", f"--listen-client-urls={store}", "--unsafe-no-fsync",
                   f"--advertise-client-urls={store}", f"--listen-peer-urls=http://127.0.0.1:{peer}")
        self.start(programs / "kube-apiserver", f"--etcd-servers={store}", f"--cert-dir={directory}", f"--secure-port={port}",
                   "--bind-address=127.0.0.1", "--advertise-address=192.0.2.1", "--service-cluster-ip-range=10.96.0.0/16",
                   f"--token-auth-file={directory}/tokens", "--authorization-mode=RBAC", "--service-account-issuer=https://judge",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
                   f"--audit-policy-file={directory}/policy", f"--audit-log-path={directory}/audit.log")
        self.api = Api(self.write_kubeconfig("judge", port))
        self.planner = self.write_kubeconfig("planner", port)
        until("the API server is ready", lambda: self.api.get("/api/v1/namespaces/kube-system"))
        common = [f"--kubeconfig={self.api.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self.start(programs / "kube-controller-manager", *common, f"--root-ca-file={directory}/apiserver.crt",
                   f"--service-account-private-key-file={key}", "--kube-api-qps=200", "--kube-api-burst=400")
        self.start(programs / "kube-scheduler", *common)
        self.kubelets = Kubelets(self.api, self.nodes)
        self.prepare()

    def start(self, program, *flags):
        with open(self.directory / f"{program.name}.log", "w") as log:
            self.processes.append(subprocess.Popen([program, *flags], stdout=log, stderr=log))

    def write_kubeconfig(self, user, port):
        path = self.directory / f"{user}.kubeconfig"
        path.write_text(json.dumps({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "c", "cluster": {"server": f"https://127.0.0.1:{port}", "insecure-skip-tls-verify": True}}],
            "users": [{"name": user, "user": {"token": user}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": user}}],
            "current-context": "c",
        }))
        return str(path)

    def silence(self, node):
        self.kubelets.silent.add(node)

    def revive(self, node):
        self.kubelets.silent.discard(node)

    def call_etcd(self, method, **fields):
        """Calls etcd's JSON gateway for all keys of Kubernetes. A watch wraps its fields in `create_request`."""
        request = {"key": base64.b64encode(b"/").decode(), "range_end": base64.b64encode(b"0").decode(), **fields}
        body = {"create_request": request} if method == "watch" else request
        return urllib.request.urlopen(f"{self.store}/v3/{method}", json.dumps(body).encode(), timeout=60)

    def revision(self):
        with self.call_etcd("kv/range", count_only=True) as response:
            return int(json.load(response)["header"]["revision"])

    def keys_written_since(self, revision):
        """The key of each put and each deletion in etcd after `revision`."""
        keys = []
        last = self.revision()
        with self.call_etcd("watch", start_revision=revision + 1) as response:
            while revision < last:
                for event in json.loads(response.readline())["result"].get("events", []):
                    keys.append(base64.b64decode(event["kv"]["key"]).decode())
                    revision = int(event["kv"]["mod_revision"])
        return keys

    @contextlib.contextmanager
    def paused(self):
        """Stops the controllers, the scheduler and the nodes, so that only the API server still writes by itself."""
        clients = self.processes[2:]
        self.kubelets.silent.update(self.nodes)
        for process in clients:
            process.send_signal(signal.SIGSTOP)
        # Requests that were in flight are still carried out.
        time.sleep(1)
        try:
            yield
        finally:
            self.kubelets.silent.clear()
            for process in clients:
                process.send_signal(signal.SIGCONT)

    def audited(self):
        """The verb and the URI of each request that the plans have sent."""
        events = [json.loads(line) for line in (self.directory / "audit.log").read_text().splitlines()]
        return [(it["verb"], it["requestURI"]) for it in events if it["stage"] == "RequestReceived"]

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()


class TestCluster(Cluster):
    """A cluster of `corten test`, which starts in a moment."""

    nodes = ["node-1", "node-2", "node-3"]

    def __init__(self, client):
        self.client = client
        self.api = Api(run(client, "test", "start", "--with", "nodes=3").strip())
        self.prepare()

    def silence(self, node):
        # Without its label, a node is no longer simulated.
        self.api.send("PATCH", f"/api/v1/nodes/{node}", {"metadata": {"labels": {"simulation.corten.dev/node": None}}})

    def revive(self, node):
        self.api.send("PATCH", f"/api/v1/nodes/{node}", {"metadata": {"labels": {"simulation.corten.dev/node": "true"}}})

    def stop(self):
        run("env", f"KUBECONFIG={self.api.kubeconfig}", self.client, "test", "stop")


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]
