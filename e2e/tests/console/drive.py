"""Uses `corten console` as a person would. Usage: drive.py SCREENSHOTS. The kubeconfig's namespace must be `shop`, and empty."""

import base64
import contextlib
import http.server
import json
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.parse
from pathlib import Path

from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait

TIMEOUT_SECONDS = 180
SCREENSHOTS = Path(sys.argv[1])
# Harmless markup, which shows if a page takes it for its own. A name may not have a slash.
MARKUP = "\"'><b id=markup>x"


def sh(script, stdin=None):
    return subprocess.run(script, shell=True, check=True, text=True, input=stdin, stdout=subprocess.PIPE).stdout


def start_browser():
    options = webdriver.ChromeOptions()
    for argument in ["--headless=new", "--no-sandbox", "--no-proxy-server", "--disable-dev-shm-usage", "--disable-gpu", "--hide-scrollbars"]:
        options.add_argument(argument)
    options.accept_insecure_certs = True
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    return webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options)


class Console:
    """A running console, logged in with the browser."""

    def __init__(self, flags=""):
        self.process = subprocess.Popen(f"exec corten console {flags}", shell=True, text=True, stdout=subprocess.PIPE)
        self.login = self.process.stdout.readline().split()[-1]
        browser.get(self.login)
        shows("Overview")
        self.root = browser.current_url

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()

    def open(self, path, *parts):
        browser.get(self.root + path)
        shows(*parts)


class Link:
    """A TCP connection to the API server that can be cut, and a kubeconfig that uses it."""

    def __init__(self):
        config = json.loads(sh("kubectl config view --raw --minify --flatten -o json"))
        cluster = config["clusters"][0]["cluster"]
        self.server = urllib.parse.urlsplit(cluster["server"])
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.sockets, self.is_cut = [], False
        cluster["server"] = f"https://127.0.0.1:{self.listener.getsockname()[1]}"
        self.kubeconfig = tempfile.NamedTemporaryFile("w")
        json.dump(config, self.kubeconfig)
        self.kubeconfig.flush()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while client := self.listener.accept()[0]:
            if self.is_cut:
                client.close()
                continue
            server = socket.create_connection((self.server.hostname, self.server.port))
            self.sockets += [client, server]
            for ends in [(client, server), (server, client)]:
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, sink):
        with contextlib.suppress(OSError):
            while (data := source.recv(65536)) and not self.is_cut:
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    def cut(self):
        self.is_cut = True
        for it in self.sockets:
            with contextlib.suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)


def text():
    return browser.execute_script("return document.body?.innerText ?? ''")


def until(what, holds):
    WebDriverWait(browser, TIMEOUT_SECONDS, 0.2, [StaleElementReferenceException]).until(lambda _: holds(), what)


def shows(*parts):
    until(f"the page shows {parts}", lambda: all(part.lower() in text().lower() for part in parts))


def click(label):
    """Clicks the first link or button of the content with this text."""
    path = f"//main//*[self::a or self::button][normalize-space()='{label}']"
    until(f"{label} can be clicked", lambda: browser.find_element(By.XPATH, path).click() or True)


def without_reload(change):
    browser.execute_script("window.same = true")
    change()
    assert browser.execute_script("return window.same"), "the page was loaded again"


def screenshots(name):
    """Light and dark, and on a telephone, where nothing may be wider than the screen."""
    for suffix, scheme, width in [("narrow", "light", 400), ("dark", "dark", 1240), ("light", "light", 1240)]:
        browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]})
        size = {"width": width, "height": 300, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        size["height"] = min(browser.execute_script("return document.documentElement.scrollHeight"), 2400)
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        browser.save_screenshot(str(SCREENSHOTS / f"{name}-{suffix}.png"))
        assert browser.execute_script("return document.documentElement.scrollWidth") <= width, f"{name} is too wide for {width} px"


def break_and_undo(console):
    print("== a change breaks a workload; the overview follows, and offers the undo")
    shows("No problem was found", "leader", "valid for", "requested of")

    def breaks():
        sh("kubectl --as deployer set resources deploy/checkout --requests cpu=200; kubectl annotate deploy checkout note=later")
        shows("1 problem", "by deployer", "cpu: 200m -> 200", "gives 503")

    without_reload(breaks)
    screenshots("overview")
    click("shop")
    shows("shop.example.com", "3 of 3 ready", "0 of 2 ready", "32Mi")
    rows = [row.text for row in browser.find_elements(By.CSS_SELECTOR, ".flow:not(.headings)")]
    assert len(rows) == 4 and "pay.example.com" in rows[0] and any("StatefulSet" in it and "data-db-0" in it for it in rows), rows
    assert len(browser.find_elements(By.CSS_SELECTOR, ".dot.bad")) == 2
    screenshots("namespace")
    console.open("object/deployments.apps/shop/checkout", "Conditions", "ScalingReplicaSet", "cpu: 200m", "YAML")
    screenshots("object")
    until("the finding's undo can be clicked", lambda: browser.find_element(By.CSS_SELECTOR, ".change a").click() or True)
    shows("corten undo deployment/checkout -n shop --change", "Take back what deployer changed")
    screenshots("undo")
    click("Undo")
    shows("2/2", "History")
    console.open("timeline", "cpu: 200 -> 200m", "FailedScheduling")
    screenshots("timeline")


def pod(console):
    print("== a pod's log and usage")
    console.open("object/pods/shop/db-0", "checkpoint 1", "limit 16 MiB")
    lines = text().count("checkpoint")
    without_reload(lambda: until("new lines and samples", lambda: text().count("checkpoint") > lines + 11))
    assert len(browser.find_elements(By.CSS_SELECTOR, ".plot svg")) == 2
    screenshots("pod")
    click("previous run")
    shows("previous terminated container")


def actions(console):
    print("== scale, restart, delete and the trash; each is confirmed first")
    console.open("object/deployments.apps/shop/web", "3/3")
    browser.find_element(By.NAME, "replicas").send_keys(Keys.BACKSPACE, Keys.DELETE, "2", Keys.ENTER)
    shows("kubectl scale deployment/web -n shop --replicas=2", "from 3 to 2")
    assert sh("kubectl get deploy web -o jsonpath={.spec.replicas}") == "3"
    click("Scale")
    shows("2/2")
    click("Restart…")
    shows("kubectl rollout restart deployment/web -n shop")
    click("Restart")
    shows("restartedAt")

    console.open("object/secrets/shop/login", "History")
    assert "Y29ycmVjdC1ob3JzZQ" not in browser.page_source and "correct-horse" not in browser.page_source
    click("Delete…")
    shows("kubectl delete secret/login -n shop")
    sh("kubectl get secret login -o json | kubectl replace --force -f -")
    click("Delete")
    shows("changed meanwhile")
    click("Delete")
    shows("It does not exist")
    console.open("trash", "secret/login")
    screenshots("trash")
    click("Undo…")
    click("Undo")
    shows("Opaque")


def search(console):
    print("== search and lists, from the keyboard")
    console.open("", "Namespaces")
    webdriver.ActionChains(browser).send_keys("/", "app=db", Keys.ENTER).perform()
    shows("db-0", "data-db-0", "found")
    screenshots("search")
    webdriver.ActionChains(browser).send_keys(Keys.DOWN, Keys.UP, Keys.ENTER).perform()
    until("the first result opens", lambda: browser.current_url.endswith("/pods/shop/db-0"))
    console.open("list/pods?namespace=shop", "Restarts", "db-0")
    screenshots("list")
    console.open("list/pdos", "Did you mean pod")
    console.open("nothing", "no such page")


def hostile_text(console):
    print("== names, annotations, events and log lines stay text")
    command = ["sh", "-c", 'printf "%s \\033[31mred\\n" "$0"; exit 1', MARKUP]
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": MARKUP}}
    loud = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "loud", "annotations": {"a": MARKUP}}}
    loud["spec"] = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "corten/demo:1", "command": command}]}
    sh("kubectl create -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": [role, loud]}))
    for path in ["object/pods/shop/loud", "", "timeline", "list/roles?namespace=shop", "search?q=markup"]:
        console.open(path, MARKUP)
        assert not browser.find_elements(By.ID, "markup"), path
    browser.find_element(By.CSS_SELECTOR, "a.result").click()
    shows(MARKUP, "History")
    click("Delete…")
    shows("kubectl delete 'role/")
    assert not browser.find_elements(By.ID, "markup")
    console.open("object/pods/shop/loud", MARKUP + " red")


def other_origins(console):
    print("== another page on this machine, and a used token, get nothing")
    cookies = []

    class Other(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            cookies.append(self.headers["Cookie"])
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(form.encode())

        def log_message(self, *_):
            pass

    uid = sh("kubectl get deploy web -o jsonpath={.metadata.uid}")
    form = f'<form method=post action="{console.root}delete/deployments.apps/shop/web"><button name=identity value="{uid} 0">Go</button></form>'
    other = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Other)
    threading.Thread(target=other.serve_forever, daemon=True).start()
    browser.get(f"http://127.0.0.1:{other.server_port}/")
    read = "fetch(arguments[0], {credentials: 'include'}).then(() => 'read', () => 'refused').then(arguments[1])"
    assert browser.execute_async_script(read, console.root) == "refused"
    browser.find_element(By.TAG_NAME, "button").click()
    shows("another origin")
    sh("kubectl get deploy web")
    assert cookies and not any(cookies), cookies
    browser.get(console.login)
    shows("Each works once")


def upgrade(console):
    print("== an upgrade that has halted; e2e/tests/upgrade.rs reads the page during a real one")
    report = json.loads(sh("kubectl get node h1 -o json"))["metadata"]["annotations"]["corten.dev/host-report"]
    version = json.loads(report)["units"]["host"]
    status = {"requested": version, "from": "0.0.1", "to": version, "phase": "Halted", "failure": "proxy on h2 keeps exiting"}
    record = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "corten-upgrade"}, "data": {"status": json.dumps(status)}}
    console.open("", "Release")
    sh("kubectl create -n kube-system -f -", json.dumps(record))
    shows("Halted", "units run", "keeps exiting")
    screenshots("upgrade")
    sh("kubectl delete -n kube-system configmap corten-upgrade")


def outage():
    print("== without the API server a page says that it is stale; afterwards page and log go on")
    link = Link()
    with Console(f"--kubeconfig {link.kubeconfig.name}") as console:
        console.open("object/pods/shop/db-0", "checkpoint", "Live")

        def cut_and_heal():
            link.cut()
            shows("Stale")
            last = sh("kubectl logs db-0 --tail 1").split("checkpoint ")[1].split()[0]
            link.is_cut = False
            shows("Live", f"checkpoint {int(last) + 2}")

        without_reload(cut_and_heal)


def few_rights():
    print("== a viewer of one namespace")
    with Console("--as viewer") as console:
        shows("pods are ready in shop", "Could not check")
        console.open("timeline", "deployment/web", "Could not check")
        assert "secret/login" not in text()
        console.open("delete/deployments.apps/shop/web", "--as=viewer")
        click("Delete")
        shows('User "viewer" cannot delete')


def api_websockets():
    """Dashboards such as Headlamp call the API from the page. A browser checks a handshake more strictly than any library."""
    print("== a watch, a log and an exec over the API's WebSockets")
    sh("kubectl create rolebinding browser --clusterrole=edit --serviceaccount=shop:default")
    sh("kubectl run sockets --image=corten/demo:1 --command -- sh -c 'echo started; sleep 1d'")
    sh(f"kubectl wait --for=condition=Ready pod/sockets --timeout={TIMEOUT_SECONDS}s")
    token = base64.urlsafe_b64encode(sh("kubectl create token default").strip().encode()).decode().rstrip("=")
    server = sh("kubectl config view --minify -o jsonpath={.clusters[0].cluster.server}")
    browser.get(f"{server}/version")
    browser.set_script_timeout(TIMEOUT_SECONDS)

    def first_messages(count, path, protocol):
        script = """
            const [url, protocols, count, done] = arguments;
            const socket = new WebSocket(url, protocols);
            const messages = [];
            socket.binaryType = "arraybuffer";
            socket.onclose = () => done(messages);
            socket.onmessage = ({data}) => {
                messages.push(typeof data == "string" ? data : new TextDecoder().decode(data));
                if (messages.length == count) done(messages);
            };"""
        url = f"{server.replace('https', 'wss')}/api/v1/namespaces/shop/pods{path}"
        return browser.execute_async_script(script, url, [f"base64url.bearer.authorization.k8s.io.{token}", protocol], count)[:count]

    events = first_messages(1, "?watch=1&fieldSelector=metadata.name%3Dsockets", "base64.binary.k8s.io")
    assert [json.loads(event)["type"] for event in events] == ["ADDED"], events
    log = first_messages(2, "/sockets/log?follow=1", "base64.binary.k8s.io")
    assert [base64.b64decode(chunk) for chunk in log] == [b"", b"started\n"], log
    output = first_messages(2, "/sockets/exec?command=echo&command=hello&stdout=1", "v4.channel.k8s.io")
    assert output == ["\x01", "\x01hello\n"], output


SCREENSHOTS.mkdir(parents=True, exist_ok=True)
sh(f"kubectl apply -f {Path(__file__).with_name('shop.yaml')}")
sh("kubectl create rolebinding deployer --clusterrole=edit --user=deployer; kubectl create rolebinding viewer --clusterrole=view --user=viewer")
sh(f"for it in deploy/web deploy/checkout sts/db; do kubectl rollout status $it --timeout={TIMEOUT_SECONDS}s; done")
with start_browser() as browser:
    try:
        with Console() as first:
            for part in [break_and_undo, pod, actions, search, upgrade, hostile_text]:
                part(first)
            # An error page has the code 400, and so has the log of a run that there has not been.
            errors = [it for it in browser.get_log("browser") if it["level"] == "SEVERE" and it["source"] != "network"]
            assert not errors, errors
            other_origins(first)
        outage()
        few_rights()
        api_websockets()
    except Exception:
        browser.save_screenshot(str(SCREENSHOTS / "failure.png"))
        print(browser.current_url, text(), sep="\n")
        raise
