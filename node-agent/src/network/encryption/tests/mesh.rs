//! Three nodes in network namespaces, each with a pod and the real route reconciler. A cache stands for the API.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use corten_base::shutdown::Shutdown;
use corten_client::cache::CacheOptions;
use parking_lot::Mutex;

use super::kernel::Namespace;
use super::*;
use crate::config::Overlay;
use crate::network::{NetworkConfig, RouteReconciler};

pub(super) const MARKER: &str = "in-the-clear";
const TIMEOUT: Duration = Duration::from_secs(240);
const PAUSE: Duration = Duration::from_millis(300);

/// What the proxy does on a node: a Service and a node port that lead to the pod of `n2`.
const PROXY_RULES: &str = "nft 'add table ip proxy
    add chain ip proxy pre { type nat hook prerouting priority -100; }
    add chain ip proxy post { type nat hook postrouting priority 100; }
    add rule ip proxy pre ip daddr 10.96.0.5 dnat to 10.244.2.5
    add rule ip proxy pre tcp dport 30900 meta mark set 0x4000 dnat to 10.244.2.5:9000
    add rule ip proxy post meta mark 0x4000 masquerade fully-random'";

/// Waits until `holds` returns true.
pub(super) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < TIMEOUT, "not in time: {what}");
        std::thread::sleep(PAUSE);
    }
    eprintln!("{what}: after {:.1} s", begin.elapsed().as_secs_f64());
}

/// The node `n<number>`.
pub(super) struct Host {
    pub(super) node: Namespace,
    pub(super) pod: Namespace,
    pub(super) ip: IpAddr,
    pub(super) directory: tempfile::TempDir,
    agent: Option<(Shutdown, JoinHandle<()>)>,
    report: Arc<Mutex<Report>>,
    rounds: Arc<AtomicU64>,
}

pub(super) struct Mesh {
    /// The namespace with the bridge `lan` between the hosts, which is also their default gateway.
    pub(super) router: Namespace,
    hosts: Vec<Host>,
    nodes: Cache<Node>,
    /// Held while a Node is read, changed and put back.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Mesh {
    /// Makes the nodes, whose pods have both IP families. The hosts have both too, and `is_ipv6` says which comes first.
    pub(super) fn new(is_ipv6: bool) -> Self {
        let router = Namespace::new();
        let forward = "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv4.conf.all.rp_filter=1\n";
        router.sh(&format!(
            "ip link add lan up type bridge\n{}{forward}",
            addresses("lan", "192.0.2.254", "fd00::254")
        ));
        let mut hosts = Vec::new();
        let mut nodes = Vec::new();
        for number in 1..=3 {
            let [node, pod] = [(); 2].map(|()| Namespace::new());
            let link = format!("u{number}");
            let mut ips = [format!("192.0.2.{number}"), format!("fd00::{number}")];
            router.connect(&link, &node);
            router.sh(&format!("ip link set {link} master lan"));
            node.connect("eth0", &pod);
            let [bridge4, bridge6] = [
                format!("10.244.{number}.1"),
                format!("fd01:0:0:{number}::1"),
            ];
            node.sh(&[
                "ip link add br0 up type bridge; ip link set eth0 master br0\n",
                &addresses(&link, &ips[0], &ips[1]),
                &addresses("br0", &bridge4, &bridge6),
                &gateways("192.0.2.254", "fd00::254"),
                forward,
                PROXY_RULES,
            ]
            .concat());
            let own = addresses(
                "eth0",
                &format!("10.244.{number}.5"),
                &format!("fd01:0:0:{number}::5"),
            );
            pod.sh(&(own + &gateways(&bridge4, &bridge6)));
            ips.rotate_left(usize::from(is_ipv6));
            let listed = ips
                .iter()
                .map(|ip| json!({"type": "InternalIP", "address": ip}));
            let mut object = with_addresses(super::node(number, None), listed.collect());
            let cidrs = object
                .spec
                .get_or_insert_default()
                .pod_cidrs
                .get_or_insert_default();
            cidrs.push(format!("fd01:0:0:{number}::/64"));
            nodes.push(object);
            let directory = tempfile::tempdir().expect("a directory");
            let ip = ips[0].parse().expect("an address");
            hosts.push(Host {
                node,
                pod,
                ip,
                directory,
                agent: None,
                report: Arc::default(),
                rounds: Arc::default(),
            });
        }
        let nodes = Cache::fixed(nodes, CacheOptions::all());
        Self {
            router,
            hosts,
            nodes,
            writing: Arc::default(),
        }
    }

    pub(super) fn host(&self, number: usize) -> &Host {
        &self.hosts[number - 1]
    }

    /// What the agent of a node has last reported.
    pub(super) fn report(&self, number: usize) -> Report {
        self.host(number).report.lock().clone()
    }

    /// How many rounds the agent of a node has reported.
    pub(super) fn rounds(&self, number: usize) -> u64 {
        self.host(number).rounds.load(Ordering::Relaxed)
    }

    pub(super) fn state(&self, number: usize) -> Option<State> {
        self.report(number).state()
    }

    /// Changes a Node, or deletes it if `change` returns false.
    pub(super) fn edit(&self, number: usize, change: impl FnOnce(&mut Node) -> bool) {
        let name = format!("n{number}");
        runtime().block_on(edit(&self.nodes, &self.writing, &name, change));
    }

    pub(super) fn stop_agent(&mut self, number: usize) {
        if let Some((stop, thread)) = self.hosts[number - 1].agent.take() {
            stop.trigger();
            thread.join().expect("no panic");
        }
    }

    /// Starts or restarts the part of a node's agent that routes and encrypts.
    pub(super) fn start_agent(&mut self, number: usize, is_on: bool) {
        self.stop_agent(number);
        let host = self.host(number);
        let name = format!("n{number}");
        let ips =
            corten_api::rules::node::host_addresses(&self.nodes.get("", &name).expect("the Node"));
        let pods: PerFamily<IpNet> = "10.244.0.0/16,fd01::/48".parse().expect("networks");
        let routes = RouteReconciler {
            node: name.clone(),
            hosts: PerFamily::single(ips[0]).with(Some(ips[1])),
            vxlan: VXLAN.to_owned(),
            mtu: 1420,
            overlay: Overlay::Auto,
            cluster_cidr: Some(pods),
            nodes: self.nodes.clone(),
        };
        let settings = EncryptionConfig {
            is_on,
            node: name.clone(),
            hosts: routes.hosts,
            pods: pods.to_vec(),
            mtu: routes.mtu,
            ..config(host.directory.path())
        };
        let network = Arc::new(BridgeNetwork::new(NetworkConfig {
            state_dir: host.directory.path().to_owned(),
            bridge: "br0".to_owned(),
            table: "test".to_owned(),
            mtu: routes.mtu,
        }));
        let stop = Shutdown::new();
        let agent = Agent {
            routes,
            stop: stop.clone(),
            report: Arc::clone(&host.report),
            rounds: Arc::clone(&host.rounds),
            writing: Arc::clone(&self.writing),
        };
        let path = host.node.path();
        let thread = std::thread::spawn(move || {
            let run = || {
                let encryption = Encryption::start(settings, network, agent.routes.nodes.clone());
                runtime().block_on(Box::pin(agent.run(encryption)));
            };
            corten_net::namespace::within(&path, run).expect("entered");
        });
        self.hosts[number - 1].agent = Some((stop, thread));
    }

    /// Starts tcpdump on the hosts' network. It leaves out what a client outside exchanges with the node port.
    pub(super) fn capture(&self) -> Capture {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let mut command = Command::new("tcpdump");
        command
            .args(["-i", "any", "-U", "--immediate-mode", "-Z", "root", "-w"])
            .arg(file.path());
        command.arg("not tcp port 30900").stderr(Stdio::null());
        let process = self.router.run(|| command.spawn()).expect("tcpdump");
        let capture = Capture { process, file };
        until("tcpdump has packets", || capture.bytes().len() > 1000);
        capture
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        for (stop, _) in self.hosts.iter().filter_map(|host| host.agent.as_ref()) {
            stop.trigger();
        }
    }
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().expect("a runtime")
}

async fn edit(
    nodes: &Cache<Node>,
    writing: &tokio::sync::Mutex<()>,
    name: &str,
    change: impl FnOnce(&mut Node) -> bool,
) {
    let _alone = writing.lock().await;
    let Some(old) = nodes.get("", name) else {
        return;
    };
    let mut node = Node::clone(&old);
    if !change(&mut node) {
        nodes.remove_for_test("", name).await;
    } else if node != *old {
        nodes.put_for_test(node).await;
    }
}

struct Agent {
    routes: RouteReconciler,
    stop: Shutdown,
    report: Arc<Mutex<Report>>,
    rounds: Arc<AtomicU64>,
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Agent {
    /// Runs the route reconciler, and puts the annotations of its reports into the cache.
    async fn run(self, encryption: Encryption) {
        let mut reports = encryption.reports.subscribe();
        let publish = async {
            while reports.changed().await.is_ok() {
                let report = reports.borrow().clone().unwrap_or_default();
                let apply = |node: &mut Node| {
                    let patch = report.patch(node, jiff::Timestamp::UNIX_EPOCH);
                    let annotations = node.metadata.annotations.get_or_insert_default();
                    for (key, value) in patch["metadata"]["annotations"]
                        .as_object()
                        .expect("annotations")
                    {
                        match value.as_str() {
                            Some(text) => annotations.insert(key.clone(), text.to_owned()),
                            None => annotations.remove(key),
                        };
                    }
                    true
                };
                edit(&self.routes.nodes, &self.writing, &self.routes.node, apply).await;
                *self.report.lock() = report;
                self.rounds.fetch_add(1, Ordering::Relaxed);
            }
        };
        tokio::join!(
            self.routes.clone().run(encryption, self.stop.clone()),
            publish
        );
    }
}

pub(super) struct Capture {
    process: Child,
    file: tempfile::NamedTempFile,
}

impl Capture {
    fn bytes(&self) -> Vec<u8> {
        std::fs::read(self.file.path()).expect("the capture")
    }

    pub(super) fn wait_for_marker(&self) {
        until("the capture has plain traffic", || self.has_marker());
    }

    pub(super) fn has_marker(&self) -> bool {
        String::from_utf8_lossy(&self.bytes()).contains(MARKER)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Threads that keep sending the marker to the pod of `n2`.
#[derive(Default)]
pub(super) struct Traffic {
    is_over: Arc<AtomicBool>,
    /// Each TCP connection's name, its number of echoes so far, and its thread, which ends if the connection does.
    streams: Vec<(String, Arc<AtomicU64>, JoinHandle<()>)>,
}

impl Traffic {
    /// Sends datagrams from `sender` to each of `addresses`, whether or not they arrive.
    pub(super) fn flood(&self, sender: &Namespace, addresses: &'static [&'static str]) {
        let socket = sender.run(|| UdpSocket::bind("[::]:0")).expect("a socket");
        let is_over = Arc::clone(&self.is_over);
        std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                for address in addresses {
                    let _ = socket.send_to(MARKER.as_bytes(), address);
                }
                std::thread::sleep(PAUSE);
            }
        });
    }

    /// Connects from `client` to `address`, which must lead to `listener`, and keeps both directions busy.
    pub(super) fn connect(&mut self, client: &Namespace, address: &str, listener: &TcpListener) {
        let mut near = client.run(|| TcpStream::connect(address)).expect(address);
        let (mut far, source) = listener.accept().expect("the other end");
        let echoes = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&echoes);
        let is_over = Arc::clone(&self.is_over);
        let send = |from: &mut TcpStream, to: &mut TcpStream| {
            // It is shorter than the wait for echoes, whose failure could not name the connection.
            to.set_read_timeout(Some(TIMEOUT / 2))?;
            from.write_all(MARKER.as_bytes())?;
            to.read_exact(&mut [0; MARKER.len()])
        };
        let thread = std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed)
                && send(&mut near, &mut far).is_ok()
                && send(&mut far, &mut near).is_ok()
            {
                count.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(PAUSE);
            }
        });
        self.streams
            .push((format!("{source} to {address}"), echoes, thread));
    }

    /// Waits until every connection has had two more echoes. Fails at once if one has ended.
    pub(super) fn is_alive(&self) {
        let count = |echoes: &AtomicU64| echoes.load(Ordering::Relaxed);
        let before: Vec<u64> = self
            .streams
            .iter()
            .map(|(_, echoes, _)| count(echoes))
            .collect();
        until("all connections get echoes", || {
            let mut streams = self.streams.iter().zip(&before);
            streams.all(|((name, echoes, thread), before)| {
                assert!(
                    !thread.is_finished(),
                    "the connection from {name} has ended"
                );
                count(echoes) > before + 1
            })
        });
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// The commands that give `link` an address of each IP family.
fn addresses(link: &str, v4: &str, v6: &str) -> String {
    format!("ip address add {v4}/24 dev {link}; ip address add {v6}/64 dev {link} nodad\n")
}

/// The commands that set the default route of each IP family.
fn gateways(v4: &str, v6: &str) -> String {
    format!("ip route add default via {v4}; ip route add default via {v6}\n")
}
