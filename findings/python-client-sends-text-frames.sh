#!/usr/bin/env bash
# The official Kubernetes client for Python 35.0.0 types into `exec` and `attach` with WebSocket text messages.
#
# `v4.channel.k8s.io` is a binary protocol: a byte for the channel, then the data. kubectl and client-go send binary messages. The client for
# Python sends a str as a text message (opcode 1), with the channel as the character U+0000 before it. A server that takes binary messages only
# never sees what was typed, while output works. bytes are sent as binary messages.
#
# Seen: "opcode 1: 00 68 69" for "hi", "opcode 2: 00 68 69" for b"hi".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check kubernetes==35.0.0 websocket-client==1.9.0
cat > "$work/try.py" <<'PY'
import base64, hashlib, socket, struct, threading
from kubernetes import client, stream

seen = []

def read(conn, n):
    data = b""
    while len(data) < n:
        more = conn.recv(n - len(data))
        if not more:
            raise EOFError
        data += more
    return data

def serve(listener):
    conn, _ = listener.accept()
    request = b""
    while not request.endswith(b"\r\n\r\n"):
        request += read(conn, 1)
    headers = {}
    for line in request.decode().split("\r\n")[1:]:
        name, _, value = line.partition(": ")
        headers[name.lower()] = value
    accept = base64.b64encode(hashlib.sha1((headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").encode()).digest()).decode()
    conn.sendall(f"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: v4.channel.k8s.io\r\n\r\n".encode())
    for _ in range(2):
        first, length = struct.unpack("BB", read(conn, 2))
        mask = read(conn, 4)
        data = bytes(b ^ mask[i % 4] for i, b in enumerate(read(conn, length & 127)))
        seen.append(f"opcode {first & 15}: {data.hex(' ')}")
    conn.close()

listener = socket.create_server(("127.0.0.1", 0))
server = threading.Thread(target=serve, args=(listener,))
server.start()
config = client.Configuration(host=f"http://127.0.0.1:{listener.getsockname()[1]}")
config.no_proxy = "127.0.0.1"
api = client.CoreV1Api(client.ApiClient(config))
session = stream.stream(api.connect_get_namespaced_pod_exec, "p", "default", command=["cat"], stdin=True, stdout=True, _preload_content=False)
session.write_stdin("hi")
session.write_stdin(b"hi")
server.join(10)
print("\n".join(seen))
PY
got="$("$work/venv/bin/python" "$work/try.py")"
echo "$got"
[ "$got" = $'opcode 1: 00 68 69\nopcode 2: 00 68 69' ] || { echo "this has changed" >&2; exit 1; }
