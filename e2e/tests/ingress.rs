//! The built-in ingress on two dual-stack nodes: routes, TLS, status, events, permissions, policies, a rolling update,
//! restarts and the handover of its process, and the Gateway API with its real definitions.

mod access;
mod gateway;
mod grpc;
mod lifecycle;
mod settings;
mod traefik;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use corten::cluster::Stack;
use corten::dev::lab::Shape;
use corten_e2e::cluster::{Cluster, Network, step};
use corten_e2e::image::Recipe;
use corten_e2e::wait::until;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(90);
/// The time for the start of a pod whose image has another project's program, of over 100 MiB.
const LARGE_IMAGE_LIMIT: Duration = Duration::from_secs(300);
const HOST: &str = "shop.example.org";
/// A web server script that answers each of its paths with `$NAME`. After SIGTERM it keeps serving until no request has
/// come for 3 s.
const SERVE: &str = r#"#!/bin/sh
for page in index.html cart search; do echo $NAME > /srv/$page; done
served() { grep -c url: /srv/log; }
trap 'until [ "$before" = "$(served)" ]; do before=$(served); sleep 3; done; exit 0' TERM
httpd -f -vv -p 8080 -h /srv 2>> /srv/log &
while :; do sleep 60 & wait $!; done
"#;
/// A CGI script whose response goes on until the client disconnects.
const STREAM: &str = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\nwhile echo tick; do sleep 0.2; done\n";

struct Shop {
    cluster: Cluster,
    network: Network,
    /// The IPv4 addresses of `h1` and `h2`.
    nodes: [IpAddr; 2],
}

#[test]
fn ingresses_and_gateways_are_served_without_interruption() {
    serve("ingress", Network::BuiltIn);
}

#[test]
#[ignore = "make e2e SUITE=ingress"]
fn ingresses_and_gateways_are_served_on_cni() {
    serve("ingcni", Network::Cni);
}

#[test]
#[ignore = "make e2e SUITE=kubelet"]
fn ingresses_and_gateways_are_served_beside_a_kubelet() {
    serve("ingkube", Network::Kubelet);
}

fn serve(name: &str, network: Network) {
    let shape = Shape {
        members: 1,
        nodes: 2,
        segments: 1,
    };
    let cluster = Cluster::prepare_stack(name, shape, Stack::Dual)
        .and_then(|cluster| {
            // Make the IPv6 firewall drop forwarded packets by default, as Docker does. The suite `messy` tests
            // firewalls only for IPv4. With CNI, the firewall is left to the network provider.
            if network != Network::Cni {
                cluster.on("h1", &["ip6tables-legacy", "-P", "FORWARD", "DROP"])?;
                cluster.on("h2", &["ip6tables", "-P", "FORWARD", "DROP"])?;
            }
            cluster.run_on(network)
        })
        .expect("cluster");
    let shop = Shop::on(cluster, network).expect("image");
    let scenarios: [fn(&Shop) -> Result<()>; 10] = [
        three_services_share_a_host,
        certificates_rotate_and_faults_are_events,
        grpc::calls_streams_and_statuses_pass,
        lifecycle::no_request_fails,
        access::policies_hold_on_every_node,
        settings::users_proxies_and_the_log_follow_their_objects,
        gateway::routes_follow_their_grants,
        access::only_ingress_nodes_read_only_certificates,
        access::an_installed_controller_wins,
        lifecycle::ports_are_held_only_while_needed,
    ];
    for scenario in scenarios {
        scenario(&shop).unwrap_or_else(|error| panic!("{error:#}"));
    }
}

fn three_services_share_a_host(shop: &Shop) -> Result<()> {
    step("three Services under one host with TLS, on both nodes and in both IP families");
    let apps = [
        app("web", "h2", "IPv4"),
        app("cart", "h1", "IPv4"),
        app("search", "h2", "IPv6"),
    ];
    shop.cluster.apply(&apps.join("---\n"))?;
    shop.issue("default", "shop-cert")?;
    ensure!(
        shop.processes("h1")?.is_empty(),
        "a process runs without an Ingress"
    );
    shop.kubectl(&format!(
        "create ingress shop --rule={HOST}/*=web:80,tls=shop-cert --rule={HOST}/cart*=cart:80 --rule={HOST}/search=search:80"
    ))?;
    let published = "get ingress shop -o jsonpath={.status.loadBalancer.ingress[*].ip}";
    expect("4", || {
        Ok(shop.kubectl(published)?.split(' ').count().to_string())
    })?;
    for address in shop.kubectl(published)?.split(' ') {
        for (path, name) in [("/", "web"), ("/cart", "cart"), ("/search", "search")] {
            expect(name, || shop.fetch(address.parse()?, 443, path))?;
        }
    }
    expect(&format!("https://{HOST}/cart"), || {
        shop.fetch(shop.nodes[0], 80, "/cart")
    })
}

fn certificates_rotate_and_faults_are_events(shop: &Shop) -> Result<()> {
    step("a new certificate is served, a broken one is not, and faults become events");
    // OpenSSL 3.0 makes an X.509 v1 certificate from a signing request. ingress-nginx serves such a certificate, even
    // from an Opaque Secret, so Corten's ingress must too.
    shop.cluster.on(
        "h1",
        &[
            "sh",
            "-ec",
            &format!(
        "cd {}; openssl req -newkey rsa:2048 -noenc -keyout shop.key -subj /CN={HOST} -out shop.csr
         openssl req -x509v1 -in shop.csr -key shop.key -out shop.crt -config /dev/null ||
             openssl x509 -req -in shop.csr -key shop.key -out shop.crt
         openssl x509 -in shop.crt -text | grep 'Version: 1'", shop.cluster.dir().display()),
        ],
    )?;
    shop.kubectl("delete secret shop-cert")?;
    shop.kubectl(&format!(
        "create secret generic shop-cert --from-file=tls.crt={0}/shop.crt,tls.key={0}/shop.key",
        shop.cluster.dir().display()
    ))?;
    expect("web", || shop.fetch(shop.nodes[0], 443, "/"))?;
    shop.kubectl("delete secret shop-cert")?;
    shop.issue("default", "shop-cert")?;
    for node in shop.nodes {
        expect("web", || shop.fetch(node, 443, "/"))?;
    }
    shop.kubectl(r#"patch secret shop-cert -p {"stringData":{"tls.key":"none"}}"#)?;
    shop.kubectl(&format!(
        "create ingress typo --rule={HOST}/cart*=web:80 --rule={HOST}/x=absent:80 --annotation=nginx.ingress.kubernetes.io/proxy-buffering=true"
    ))?;
    for part in [
        "Secret default/shop-cert",
        "older Ingress default/shop",
        "Service default/absent",
        "proxy-buffering",
    ] {
        shop.wait_for_event(part)?;
    }
    expect("cart", || shop.fetch(shop.nodes[0], 443, "/cart"))?;
    expect("503 Service Unavailable", || {
        shop.fetch(shop.nodes[0], 443, "/x")
    })?;
    shop.kubectl("delete ingress typo")?;
    shop.issue("default", "shop-cert")
}

impl Shop {
    /// Pushes the image of the shop's web servers to a cluster with two nodes.
    fn on(cluster: Cluster, network: Network) -> Result<Self> {
        let files = [("bin/serve", SERVE), ("srv/cgi-bin/stream", STREAM)]
            .map(|(path, text)| (path.to_owned(), text.to_owned()));
        let recipe = Recipe {
            files: files.into(),
            command: vec!["/bin/serve".to_owned()],
            ..Recipe::default()
        };
        cluster.push(&recipe, "shop:1")?;
        Ok(Self {
            nodes: [0, 1].map(|index| cluster.lab().plan().hosts[index].ip),
            cluster,
            network,
        })
    }

    /// Starts a cluster of two IPv4 nodes, with the Service `web` and its pod on `h2`.
    fn with_web(name: &str) -> Result<Self> {
        let shop = Self::on(Cluster::start(name, 1, 2)?, Network::BuiltIn)?;
        shop.cluster.apply(&app("web", "h2", "IPv4"))?;
        shop.cluster.rolled_out("deployment/web", LIMIT)?;
        Ok(shop)
    }

    /// Runs kubectl with the arguments in `line`, which is split at spaces.
    fn kubectl(&self, line: &str) -> Result<String> {
        self.cluster.kubectl(&Vec::from_iter(line.split(' ')))
    }

    /// Writes a new self-signed certificate to a TLS Secret. From then on, the test's clients trust only that
    /// certificate.
    fn issue(&self, namespace: &str, name: &str) -> Result<()> {
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()])?;
        std::fs::write(self.cluster.dir().join("shop.crt"), made.cert.pem())?;
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": namespace, "name": name}, "type": "kubernetes.io/tls",
            "stringData": {"tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem()},
        });
        self.cluster.apply(&secret.to_string()).map(drop)
    }

    /// curl's arguments for a request to a node. All ports but 80 have TLS.
    fn request(&self, node: IpAddr, port: u16, path: &str) -> String {
        let scheme = if port == 80 { "http" } else { "https" };
        let address = SocketAddr::new(node, port);
        let dir = self.cluster.dir().display();
        format!(
            "--noproxy {HOST} --cacert {dir}/shop.crt --connect-to ::{address} {scheme}://{HOST}{path}"
        )
    }

    /// Requests `path` from the ingress on a node. Returns the body or the redirect's URL, or curl's exit status if the
    /// request fails.
    fn fetch(&self, node: IpAddr, port: u16, path: &str) -> Result<String> {
        let mut curl = self.cluster.lab().beside("curl");
        let output = curl
            .args(["-s", "-m", "20", "-w", "%{redirect_url}"])
            .args(self.request(node, port, path).split(' '))
            .output()?;
        Ok(match output.status.code() {
            Some(0) => String::from_utf8(output.stdout)?.trim().to_owned(),
            Some(7) => "refused".to_owned(),
            _ => output.status.to_string(),
        })
    }

    /// The IDs of the host's ingress processes.
    fn processes(&self, host: &str) -> Result<Vec<String>> {
        let command = format!(
            "^corten-proxy ingress {}/",
            self.cluster.layout(host)?.run_dir().display()
        );
        let found = std::process::Command::new("pgrep")
            .args(["-f", &command])
            .output()?;
        Ok(String::from_utf8(found.stdout)?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    fn wait_for_event(&self, part: &str) -> Result<()> {
        expect(part, || {
            let events = self.kubectl("get events --field-selector type=Warning")?;
            Ok(if events.contains(part) {
                part.to_owned()
            } else {
                events
            })
        })
    }
}

#[track_caller]
fn expect(wanted: &str, ask: impl Fn() -> Result<String>) -> Result<()> {
    until(
        &format!("{wanted:?} at {}", std::panic::Location::caller()),
        LIMIT,
        || match ask() {
            Ok(found) if found == wanted => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )
}

fn app(name: &str, node: &str, family: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      nodeSelector: {{kubernetes.io/hostname: {node}}}
      containers:
      - name: app
        image: registry.test/shop:1
        env: [{{name: NAME, value: {name}}}]
        readinessProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 1, timeoutSeconds: 10}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec:
  selector: {{app: {name}}}
  ipFamilies: [{family}]
  ports: [{{port: 80, targetPort: 8080}}]
"
    )
}
