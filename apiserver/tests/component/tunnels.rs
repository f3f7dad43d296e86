//! The tunnels that nodes open to the API server, against nodes in this process that answer every connection with their
//! own name.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use corten_apiserver::Config;
use corten_apiserver::dial::TunnelUse;
use corten_apiserver::http::request::empty;
use corten_base::pki::{Authority, CertRequest};
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::TlsFiles;
use corten_tunnel::{Address, Cut, Request, Status, Target};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Api, request, until};

const PODS: &str = "/api/v1/namespaces/default/pods";
const TUNNELS: &str = "apiserver_node_tunnels";
const HOUR: Duration = Duration::from_secs(3600);

struct FakeNode {
    name: &'static str,
    server: SocketAddr,
}

impl corten_tunnel::Node for FakeNode {
    fn addresses(&self) -> BoxFuture<'_, Vec<Address>> {
        Box::pin(async { vec![self.server.into()] })
    }

    fn connect(self: Arc<Self>, request: Request, _: IpAddr) {
        let Target::Pod { name, .. } = request.target.clone() else {
            return request.refuse("only pods");
        };
        spawn("pod", TaskKind::Connection, async move {
            let mut stream = request.accept()?;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.ok()?);
            }
            let response = format!("HTTP/1.1 200 OK\r\n\r\n{name} on {}", self.name);
            stream.write_all(response.as_bytes()).await.ok()
        });
    }

    fn report(&self, _: Status) {}

    fn report_cut(&self, _: Cut) {}
}

/// Writes a new client certificate for `node` into the directory of `api`.
fn issue(api: &Api, node: &str, valid_for: Duration) -> TlsFiles {
    let files = TlsFiles {
        ca: api.dir().join("ca.crt"),
        cert: api.dir().join(format!("{node}.crt")),
        key: api.dir().join(format!("{node}.key")),
    };
    let request = CertRequest {
        common_name: format!("system:node:{node}"),
        organizations: vec!["system:nodes".to_owned()],
        valid_for,
        ..CertRequest::default()
    };
    let authority = Authority::load(api.dir(), "ca").expect("the CA");
    let issued = authority.issue_to_files(&request, &files.cert, &files.key);
    issued.expect("issued");
    files
}

fn hold(name: &'static str, server: SocketAddr, files: TlsFiles) -> AbortOnDropHandle<()> {
    let holding = corten_tunnel::hold(Arc::new(FakeNode { name, server }), name.to_owned(), files);
    AbortOnDropHandle::new(spawn("node", TaskKind::Background, holding))
}

async fn has_tunnels(api: &Api, count: u8) {
    let is_reached = async || (api.metric(TUNNELS).await == f64::from(count)).then_some(());
    until(&format!("{count} nodes have a tunnel"), is_reached).await;
}

async fn write(api: &Api, method: &str, path: &str, object: Value) -> Value {
    let reply = api.rest("admin", method, path, Some(&object)).await;
    assert!(reply.code < 300, "{}", reply.json());
    reply.json()
}

/// Creates the Node `node` and its pod `pod`. All such Nodes have one address, and all such pods have another.
async fn create_with_pod(api: &Api, node: &str, pod: &str) {
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
    let object = json!({"metadata": {"name": node}, "status": status});
    write(api, "POST", "/api/v1/nodes", object).await;
    let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i"}]});
    let object = json!({"metadata": {"name": pod}, "spec": spec});
    let mut object = write(api, "POST", PODS, object).await;
    object["status"]["podIP"] = "198.51.100.1".into();
    write(api, "PUT", &format!("{PODS}/{pod}/status"), object).await;
}

#[tokio::test]
async fn nodes_with_the_same_addresses_get_only_the_traffic_of_their_own_pods() {
    let api = Api::start(|config| config.node_tunnels = Some(TunnelUse::Always)).await;
    let account = json!({"metadata": {"name": "default"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    write(&api, "POST", accounts, account).await;
    let mut nodes = Vec::new();
    for (node, pod) in [("victim", "a"), ("thief", "b")] {
        create_with_pod(&api, node, pod).await;
        nodes.push(hold(node, api.address, issue(&api, node, HOUR)));
    }
    create_with_pod(&api, "absent", "c").await;
    has_tunnels(&api, 2).await;
    let get = async |path: &str| {
        let reply = api.rest("jane", "GET", path, None).await;
        String::from_utf8_lossy(&reply.body).into_owned()
    };
    assert_eq!(get(&format!("{PODS}/a/proxy/")).await, "a on victim");
    assert_eq!(get(&format!("{PODS}/b/proxy/")).await, "b on thief");
    let refused = get("/api/v1/nodes/victim:22/proxy/").await;
    assert!(
        refused.contains("does not forward to it: only pods"),
        "{refused}"
    );

    // While a node has no tunnel, its pods' traffic goes nowhere else.
    drop(nodes.remove(0));
    has_tunnels(&api, 1).await;
    for (pod, expected) in [
        ("a", "victim has no tunnel to this API server (it ended "),
        ("c", "absent has no tunnel to this API server"),
    ] {
        let failure = get(&format!("{PODS}/{pod}/proxy/")).await;
        assert!(failure.contains(expected), "{failure}");
    }
}

#[tokio::test]
async fn only_the_certificate_of_a_node_opens_its_tunnel() {
    let api = Api::start(|_| {}).await;
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", corten_tunnel::PROTOCOL),
    ];
    let as_node = [
        ("impersonate-user", "system:node:n1"),
        ("impersonate-group", "system:nodes"),
    ];
    let impersonated = [upgrade, as_node].concat();
    for (user, node, headers, code) in [
        ("node", "n1", &upgrade[..], 101),
        ("node", "n1", &[], 400),
        ("node", "n2", &upgrade, 403),
        ("admin", "n1", &upgrade, 403),
        ("admin", "n1", &impersonated, 403),
    ] {
        let path = format!("/api/v1/nodes/{node}/tunnel");
        let mut request = request("POST", &path, "application/json", empty());
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        assert_eq!(
            api.send(user, request).await.code,
            code,
            "{user} {headers:?}"
        );
    }
}

#[tokio::test]
async fn a_tunnel_ends_with_its_certificate_and_follows_each_renewal() {
    let api = Api::start(|_| {}).await;
    let _node = hold(
        "n2",
        api.address,
        issue(&api, "n2", Duration::from_secs(10)),
    );
    has_tunnels(&api, 1).await;
    has_tunnels(&api, 0).await;
    issue(&api, "n2", HOUR);
    has_tunnels(&api, 1).await;
    issue(&api, "n2", HOUR);
    until("a third tunnel has replaced the second", async || {
        assert_eq!(api.metric(TUNNELS).await, 1.0);
        let log = std::fs::read_to_string(api.dir().join("audit.log")).ok()?;
        let is_tunnel = |line: &&str| line.contains("/tunnel") && line.contains(r#""code":101"#);
        (log.lines().filter(is_tunnel).count() == 3).then_some(())
    })
    .await;
}

/// Passes each connection to the next of `servers` in turn.
async fn balance(listener: TcpListener, servers: Arc<parking_lot::Mutex<Vec<SocketAddr>>>) {
    while let Ok((mut client, _)) = listener.accept().await {
        servers.lock().rotate_left(1);
        let server = servers.lock()[0];
        spawn("balanced", TaskKind::Connection, async move {
            let mut server = TcpStream::connect(server).await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await
        });
    }
}

#[tokio::test]
async fn behind_one_load_balancer_a_node_reaches_every_server_and_those_that_come_later() {
    let store = corten_store_services::memory::channel();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let balancer = listener.local_addr().unwrap();
    let advertised = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(advertised.path(), balancer.to_string()).unwrap();
    let advertise =
        |config: &mut Config| config.advertise_file = Some(advertised.path().to_owned());
    let first = Api::build(advertise, Some(store.clone())).await;
    first.ready().await;
    let another = async || {
        let settings = |config: &mut Config| {
            advertise(config);
            config.client_ca_file = Some(first.dir().join("ca.crt"));
            config.tls_cert_file = Some(first.dir().join("apiserver.crt"));
            config.tls_private_key_file = Some(first.dir().join("apiserver.key"));
        };
        Api::build(settings, Some(store.clone())).await
    };
    let second = another().await;
    let servers = Arc::new(parking_lot::Mutex::new(vec![first.address, second.address]));
    let balancing = balance(listener, Arc::clone(&servers));
    let _balancer = AbortOnDropHandle::new(spawn("balancer", TaskKind::Background, balancing));
    let _node = hold("n2", balancer, issue(&first, "n2", HOUR));
    has_tunnels(&first, 1).await;
    has_tunnels(&second, 1).await;

    let third = another().await;
    *servers.lock() = vec![first.address, third.address];
    second.shutdown.trigger();
    has_tunnels(&third, 1).await;
    has_tunnels(&second, 0).await;
}
