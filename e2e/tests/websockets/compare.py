"""Opens the same WebSockets on Corten and on upstream, and compares the handshakes and the first messages.

It runs on the server of a lab where the pod `ours` is on Corten's node agent and the pod `theirs` on a kubelet. It starts a
kube-apiserver that has copies of the second pod and of its node, so that upstream's side has no program of Corten in its path.
"""

import base64
import contextlib
import dataclasses
import http.client
import json
import socket
import ssl
import subprocess
import sys
import time
import tomllib
from pathlib import Path

TIMEOUT_SECONDS = 180
OUR_PORT = 6443
THEIR_PORT = 7443
NAMESPACE = "/api/v1/namespaces/default"
TEXT, BINARY, CLOSE, PING = 1, 2, 8, 9

# Accepted differences: the case, then upstream's status and Corten's.
KNOWN = {
    # Corten names the first. The subprotocol of a watch has no meaning, so no client is misled.
    "watch offering one, two": (400, 101),
    # Upstream accepts any origin, so the header protects nothing.
    "watch without an origin": (403, 101),
}


@dataclasses.dataclass
class Case:
    name: str
    path: str
    offered: str = ""
    # How many messages are read, unless the server closes before.
    messages: int = 10
    # A value of None removes a header.
    headers: dict = dataclasses.field(default_factory=dict)


def offering(name, path, offers, **more):
    return [Case(f"{name} offering {offered or 'nothing'}", path, offered, **more) for offered in offers]


def cases(token):
    watch = "configmaps?watch=1&labelSelector=watched&timeoutSeconds=2"
    log = "pods/POD/log"
    run = "pods/POD/exec?command=sh&command=-c&command="
    forward = "pods/POD/portforward?ports=8080"
    v1, v4, v5 = "channel.k8s.io", "v4.channel.k8s.io", "v5.channel.k8s.io"
    binary, letters = "binary.k8s.io", "base64.binary.k8s.io"
    tunnel = "SPDY/3.1+portforward.k8s.io"
    channels = ["", v1, v4, v5, f"base64.{v1}", f"v4.base64.{v1}", f"{v1}, {v4}", f"{v4}, {v1}", f"{v1}, {v5}", f"other, {v4}", "other"]

    yield from offering("watch", watch, ["", letters, "other", "one, two"])
    yield from offering("protobuf watch", watch, ["", letters], headers={"Accept": "application/vnd.kubernetes.protobuf"})
    yield Case("watch of tables", watch, headers={"Accept": "application/json;as=Table;g=meta.k8s.io;v=v1"})
    yield Case("watch without an origin", watch, headers={"Origin": None})
    yield Case("watch with an invalid selector", "configmaps?watch=1&labelSelector=%21")
    yield from offering("log", log, ["", binary, letters, f"{letters}, {binary}", f"{binary}, {letters}", f"other, {letters}"])
    yield from offering("silent log", f"{log}?follow=1&tailLines=0", [binary, letters], messages=1)
    yield Case("log of an absent container", f"{log}?container=absent")
    yield from offering("exec", f"{run}echo+out&stdout=1&stderr=1", channels)
    yield from offering("exec with only stderr", f"{run}echo+err%3E%262&stderr=1", [v1, v4, v5])
    yield from offering("exec that fails", f"{run}exit+3&stdout=1", [v4, v5])
    yield from offering("exec on a terminal", f"{run}sleep+5&stdin=1&stdout=1&stderr=1&tty=1", [v4, v5], messages=1)
    yield from offering("attach", "pods/POD/attach?stdout=1&stderr=1", channels, messages=1)
    yield from offering("attach with only stdin", "pods/POD/attach?stdin=1", [v4, v5], messages=1)
    yield from offering("port-forward", forward, ["", v1, v4, v5, f"v4.base64.{v1}, {v4}", f"{v4}, v4.base64.{v1}"], messages=2)
    yield Case("port-forward of two ports", f"{forward},8081", v4, messages=4)
    yield from offering("port-forward", forward, [tunnel, f"{v4}, {tunnel}"], messages=0)
    bearer = "base64url.bearer.authorization.k8s.io." + base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")
    for name, path, offered in [("watch", watch, letters), ("log", log, letters), ("exec", f"{run}true&stdout=1", v4)]:
        yield Case(f"{name} with the token as a subprotocol", path, f"{bearer}, {offered}", headers={"Authorization": None})


def sh(script, stdin=None):
    return subprocess.run(script, shell=True, check=True, text=True, input=stdin, stdout=subprocess.PIPE).stdout.strip()


def read_frame(stream):
    head, length = stream.read(2)
    if length >= 126:
        length = int.from_bytes(stream.read(2 if length == 126 else 8), "big")
    return head & 0x0F, stream.read(length)


def describe(case, protocol, opcode, data):
    """A message without what differs between any two servers: uids, versions, and the wording of an error."""
    if opcode == CLOSE:
        return "close", int.from_bytes(data[:2], "big")
    kind = "text" if opcode == TEXT else "binary"
    if "watch=1" in case.path:
        if opcode == BINARY:
            # The event's type, the tag of its object, and the number of objects.
            return kind, data[:8], data.count(b"k8s\0")
        event = json.loads(data)
        return kind, event["type"], event["object"]["kind"], data[-1:]
    if "/exec" in case.path and data[:1] in (b"\3", b"3") and data[1:]:
        status = json.loads(base64.b64decode(data[1:]) if "base64" in protocol else data[1:])
        status.pop("message", None)
        return kind, data[:1], status
    return kind, data


def observe(case, port, pod, token):
    """Returns the status of the handshake and, after an upgrade, the subprotocol and the messages."""
    headers = {
        "Host": "localhost",
        "Origin": "https://localhost",
        "Authorization": f"Bearer {token}",
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": base64.b64encode(bytes(16)).decode(),
        "Sec-WebSocket-Protocol": case.offered,
    } | case.headers
    lines = [f"GET {NAMESPACE}/{case.path.replace('POD', pod)} HTTP/1.1"] + [f"{name}: {value}" for name, value in headers.items() if value]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=20)) as connection, connection.makefile("rb") as stream:
        connection.sendall("\r\n".join(lines + ["", ""]).encode())
        status = int(stream.readline().split()[1])
        if status != 101:
            return [status]
        protocol = http.client.parse_headers(stream).get("Sec-WebSocket-Protocol", "")
        messages = []
        opcode = None
        with contextlib.suppress(TimeoutError):
            while len(messages) < case.messages and opcode != CLOSE:
                opcode, data = read_frame(stream)
                if opcode != PING:
                    messages.append(describe(case, protocol, opcode, data))
        return [status, protocol, *messages]


@contextlib.contextmanager
def running(command):
    with open(f"{command.split()[0]}.log", "w") as log, subprocess.Popen(command.split(), stdout=log, stderr=log) as process:
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def upstream(token):
    """Runs a kube-apiserver that accepts the token and has our API server's certificate for kubelets. Yields its kubectl."""
    ours = tomllib.loads(sh("corten host config apiserver"))
    Path("tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    sh("openssl ecparam -name prime256v1 -genkey -noout -out accounts.key")
    store = "http://127.0.0.1:7379"
    etcd = f"etcd-3.6 --listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls=http://127.0.0.1:7380"
    server = f"""kube-apiserver --etcd-servers={store} --secure-port={THEIR_PORT} --bind-address=127.0.0.1 --cert-dir=certificates
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --token-auth-file=tokens.csv
        --service-account-issuer=test --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
        --disable-admission-plugins=ServiceAccount --kubelet-preferred-address-types=InternalIP
        --kubelet-client-certificate={ours["kubelet_client_certificate"]} --kubelet-client-key={ours["kubelet_client_key"]}"""
    kubectl = f"kubectl --kubeconfig=/dev/null --server=https://127.0.0.1:{THEIR_PORT} --insecure-skip-tls-verify --token={token}"
    with running(etcd), running(server):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while subprocess.run(f"{kubectl} get --raw {NAMESPACE}", shell=True, capture_output=True).returncode:
            assert time.monotonic() < deadline, Path("kube-apiserver.log").read_text()
            time.sleep(1)
        yield kubectl


def main():
    sh("kubectl create clusterrolebinding sockets --clusterrole=cluster-admin --serviceaccount=default:default")
    token = sh("kubectl -n default create token default")
    different = 0
    with upstream(token) as their_kubectl:
        for name in ["node/h2", "pod/theirs"]:
            sh(f"kubectl -n default get {name} -o json | {their_kubectl} create --validate=false -f -")
        for kubectl in ["kubectl", their_kubectl]:
            for name in ["first", "second"]:
                sh(f"{kubectl} create --raw {NAMESPACE}/configmaps -f -", json.dumps({"metadata": {"name": name, "labels": {"watched": ""}}}))
        for case in cases(token):
            theirs = observe(case, THEIR_PORT, "theirs", token)
            ours = observe(case, OUR_PORT, "ours", token)
            is_expected = (theirs[0], ours[0]) == KNOWN[case.name] if case.name in KNOWN else theirs == ours
            print(f"{case.name}: {theirs}", flush=True)
            if not is_expected:
                different += 1
                print(f"    DIFFERENT on Corten: {ours}")
    print(f"{different} of {len(list(cases(token)))} cases have an unlisted difference")
    sys.exit(different > 0)


if __name__ == "__main__":
    main()
