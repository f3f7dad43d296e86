//! Hosts that do other things too: firewalls that drop by default, a DNS server on port 53, shared mounts, a small MTU,
//! and programs that remove what they did not make.

use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten::cluster::roles::Role;
use corten::dev::lab::Shape;
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::tools;
use corten_e2e::wait::{has, until};

const TIMEOUT: Duration = Duration::from_secs(90);
/// A shell script that sets up a strict host firewall. It drops forwarded packets, as Docker's policy does, and accepts
/// input only on the ports that the install runbook lists.
const FIREWALL: &str = "iptables -P FORWARD DROP; nft 'table inet host { chain input { type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; tcp dport { 6443, 10250 } accept; udp dport 8472 accept; }; }'";
const OBJECTS: &str = "apiVersion: v1
kind: Service
metadata: {name: far}
spec: {selector: {app: far}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: far, labels: {app: far}}
spec: {nodeName: h2, terminationGracePeriodSeconds: 1, containers: [{name: c, image: 'registry.test/tools:1'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: near}
spec:
  nodeName: h1
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: registry.test/tools:1
    ports: [{containerPort: 8080, hostPort: 18018}, {containerPort: 8080, hostPort: 18019, hostIP: 127.0.0.1}]
---
apiVersion: v1
kind: Pod
metadata: {name: inherits}
spec: {nodeName: h1, terminationGracePeriodSeconds: 1, dnsPolicy: Default, containers: [{name: c, image: 'registry.test/tools:1'}]}
";

#[test]
#[ignore = "takes minutes: make e2e SUITE=messy"]
fn pods_work_beside_firewalls_and_a_dns_server_or_the_node_says_why_not() {
    let cluster = Cluster::prepare(
        "messy",
        Shape {
            members: 1,
            nodes: 2,
            segments: 2,
        },
    )
    .expect("a lab");
    let _dnsmasq = mess_up(&cluster).expect("messy hosts");
    let cluster = cluster.run().expect("a cluster");
    for part in [traffic, names, repairs, not_ready, new_address, leaving] {
        part(&cluster).unwrap_or_else(|error| panic!("{error:#}"));
    }
}

fn shell(cluster: &Cluster, host: &str, script: &str) -> Result<String> {
    cluster.on(host, &["bash", "-euc", script])
}

fn eventually(what: &str, check: impl Fn() -> Result<String>, parts: &[&str]) -> Result<()> {
    until(what, TIMEOUT, || {
        check()
            .and_then(|it| has(&it, parts))
            .map_err(|error| error.to_string())
    })
}

fn mess_up(cluster: &Cluster) -> Result<Background> {
    for host in ["h1", "h2"] {
        shell(
            cluster,
            host,
            "ip link set u0 mtu 1280; cd $CORTEN_ROOT; mkdir -p var; mount --bind --make-shared var var",
        )?;
    }
    shell(cluster, "h1", FIREWALL)?;
    shell(
        cluster,
        "h2",
        "iptables-legacy -P FORWARD DROP; iptables -A FORWARD -j REJECT
         iptables-legacy -A INPUT ! -i br-h2 -j ACCEPT; iptables-legacy -A INPUT -j REJECT",
    )?;
    let file = cluster.dir().join("resolv.conf");
    std::fs::write(&file, "nameserver 127.0.0.9\nsearch .\n")?;
    for role in [Role::NodeAgent, Role::Proxy] {
        cluster
            .lab()
            .override_setting("h1", role, &format!("resolv_conf = {file:?}"))?;
    }
    let mut dnsmasq = cluster.lab().on_host("h1", "dnsmasq")?;
    dnsmasq.args("--no-daemon --conf-file=/dev/null --no-resolv --log-queries --local-ttl=600 --address=/test/192.0.2.7".split(' '));
    let dnsmasq = Background::spawn(dnsmasq, cluster.dir().join("dnsmasq.log"))?;
    dnsmasq.until_it_says("started")?;
    Ok(dnsmasq)
}

/// Checks that pod networking works: a DNS name, a Service, the VXLAN tunnel, and a host port, both from the pod itself
/// and from the host's loopback address.
fn works(cluster: &Cluster) -> Result<()> {
    let own = cluster.lab().plan().hosts[0].ip;
    eventually(
        "the pod's requests",
        || cluster.shell("near", &format!("curl -fsSm3 far {own}:18018")),
        &["far", "near"],
    )?;
    eventually(
        "the host's requests",
        || {
            shell(
                cluster,
                "h1",
                "curl --fail-early -fsSm3 127.0.0.1:1801{8,9}",
            )
        },
        &["near"],
    )
}

fn traffic(cluster: &Cluster) -> Result<()> {
    cluster.push(&tools("1"), "tools:1")?;
    cluster.apply(OBJECTS)?;
    cluster.ready(&["near", "far", "inherits"], TIMEOUT)?;
    works(cluster)?;
    has(
        &cluster.shell("near", "cat /sys/class/net/eth0/mtu")?,
        &["1230"],
    )?;
    step("the DNS address leads to no other port of the host");
    ensure!(cluster.shell("near", "nc -w1 10.96.0.10 6443").is_err());
    step("an ipBlock with a node's address admits that node through the tunnel");
    let own = cluster.lab().plan().hosts[0].ip;
    let far = cluster.field("pod", "far", "/status/podIP")?;
    cluster.apply(&format!(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: node}}
spec: {{podSelector: {{matchLabels: {{app: far}}}}, ingress: [{{from: [{{ipBlock: {{cidr: {own}/32}}}}]}}]}}"
    ))?;
    eventually(
        "the policy holds",
        || shell(cluster, "h2", "nft list map inet corten-policy ingress-ip"),
        &[&far],
    )?;
    cluster.answers("h1", &format!("http://{far}:8080"), TIMEOUT)?;
    cluster
        .kubectl(&[
            "patch",
            "networkpolicy",
            "node",
            "-p",
            r#"{"spec": {"ingress": [{}]}}"#,
        ])
        .map(drop)
}

fn names(cluster: &Cluster) -> Result<()> {
    let resolves = |pod, name, ip: &str| {
        eventually(
            name,
            || cluster.shell(pod, &format!("nslookup -type=a {name}. | tail -n +3")),
            &[ip],
        )
    };
    resolves(
        "near",
        "kube-dns.kube-system.svc.cluster.local",
        "10.96.0.10",
    )?;
    ensure!(cluster.shell("inherits", "cat /etc/resolv.conf")?.trim() == "nameserver 10.96.0.10");
    step("the host's resolvers are followed, and their answers cached");
    let file = cluster.dir().join("resolv.conf");
    std::fs::write(&file, "nameserver 127.0.0.1\n")?;
    resolves("inherits", "outside.test", "192.0.2.7")?;
    cluster.shell(
        "near",
        "for i in 1 2 3 4; do nslookup -type=a often.test.; done",
    )?;
    let log = std::fs::read_to_string(cluster.dir().join("dnsmasq.log"))?;
    ensure!(log.matches("query[A] often.test").count() == 1, "{log}");
    std::fs::write(&file, "")?;
    eventually(
        "no resolver",
        || cluster.shell("near", "nslookup -type=a $RANDOM.test. || true"),
        &["SERVFAIL"],
    )?;
    step("stub domains, fixed hosts and rewrites; invalid settings change nothing");
    let set = |data: &str| {
        cluster.apply(&format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: kube-dns, namespace: kube-system}}\ndata: {{{data}}}"))
    };
    set(
        r#"stubDomains: '{"corp.test": ["127.0.0.1"]}', hosts: 192.0.2.8 nas.example,
  rewrites: '{"*.apps.example": "*.default.svc.cluster.local", old.example: new.corp.test}'"#,
    )?;
    resolves("near", "a.corp.test", "192.0.2.7")?;
    resolves("far", "NAS.example", "192.0.2.8")?;
    set("stubDomains: 'corp.test: [10.96.0.10]'")?;
    cluster.shows(
        &["get", "events", "-n", "kube-system"],
        &["stubDomains: 10.96.0.10 is cluster DNS itself"],
    )?;
    resolves("near", "old.example", "192.0.2.7")?;
    resolves(
        "far",
        "far.apps.example",
        &cluster.field("service", "far", "/spec/clusterIP")?,
    )
}

fn repairs(cluster: &Cluster) -> Result<()> {
    let service = cluster.field("service", "far", "/spec/clusterIP")?;
    for damage in [
        &format!("nft flush ruleset; {FIREWALL}"),
        "iptables-save | iptables-restore",
        "ip route flush root 10.244.0.0/16",
        "ip link delete corten-vxlan",
        "ip link delete br-h1",
        "ip link set br-h1 down",
        "ip route delete local 10.96.0.10 dev lo; sysctl -qw net.ipv4.ip_forward=0",
    ] {
        shell(cluster, "h1", damage)?;
        let begin = Instant::now();
        eventually(
            damage,
            || {
                shell(
                    cluster,
                    "h1",
                    &format!(
                        "curl --fail-early -fsS --connect-timeout 0.2 -m 5 {service} 127.0.0.1:18018"
                    ),
                )
            },
            &[],
        )?;
        step(&format!(
            "{damage:.40}: the host's requests work after {:.1?}",
            begin.elapsed()
        ));
        // The repair must take less than 25 s. That is enough for an immediate repair even on a busy machine, and too
        // short to rely on the periodic resync, which runs every minute.
        ensure!(begin.elapsed() < Duration::from_secs(25), "{damage}");
        works(cluster)?;
    }
    let rules = shell(cluster, "h1", "iptables -S FORWARD")?;
    ensure!(rules.matches("corten-pods").count() == 2, "{rules}");
    Ok(())
}

fn not_ready(cluster: &Cluster) -> Result<()> {
    let says = |node, parts: &[&str]| {
        eventually(
            node,
            || {
                cluster.kubectl(&[
                    "get",
                    "node",
                    node,
                    "-o",
                    "jsonpath={.status.conditions[?(@.type=='Ready')]}",
                ])
            },
            parts,
        )
    };
    step("an administrator's rule against pods stays, and so does a stopped proxy");
    shell(
        cluster,
        "h1",
        "iptables -I FORWARD -s 10.0.0.0/8 -m conntrack --ctstate NEW -j DROP",
    )?;
    // Replace Corten's nftables table by one with the flag `owner`. Only the owning process can change such a table,
    // until that process ends.
    let mut owner = cluster
        .lab()
        .on_host("h1", "nft")?
        .arg("-i")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    writeln!(
        owner.stdin.as_ref().context("a pipe")?,
        "delete table ip corten; add table ip corten {{ flags owner; }}"
    )?;
    has(
        &cluster.corten("h2", &["check"])?,
        &["iptables-legacy -I INPUT"],
    )?;
    cluster.lab().kill_host("h2", Some(Role::Proxy))?;
    says("h1", &["False", "a firewall of this host drops"])?;
    has(
        &cluster.corten_fails("h1", &["check"])?,
        &["firewall of this host drops", "insert rule inet host input"],
    )?;
    shell(cluster, "h1", "iptables -D FORWARD 1")?;
    says("h1", &["False", "proxy cannot write"])?;
    owner.wait()?;
    says("h2", &["False", "proxy does not answer"])?;
    step(
        "without the proxy a query goes unanswered, so that the client repeats it; an ICMP error would end it",
    );
    let ask = r#"perl -MIO::Socket::INET -e '$s = IO::Socket::INET->new(PeerAddr => "10.96.0.10:53", Proto => "udp"); $s->send("x") or die $! for 1..3'"#;
    shell(cluster, "h2", ask)?;
    cluster.lab().start_host("h2", Some(Role::Proxy))?;
    ["h1", "h2"]
        .into_iter()
        .try_for_each(|node| says(node, &["True"]))
}

fn new_address(cluster: &Cluster) -> Result<()> {
    step("a worker follows its new address, and its pod keeps running");
    let new = cluster.change_address("h2")?;
    eventually(
        "the Node",
        || cluster.field("node", "h2", "/status/addresses/0/address"),
        &[&new],
    )?;
    works(cluster)?;
    eventually(
        "the node's certificate",
        || cluster.shell("far", "true"),
        &[],
    )?;
    ensure!(cluster.get("pod", "far")?["status"]["containerStatuses"][0]["restartCount"] == 0);
    Ok(())
}

fn leaving(cluster: &Cluster) -> Result<()> {
    for host in ["h2", "h1"] {
        has(
            &cluster.corten(host, &["reset", "--force"])?,
            &["pods    stopped"],
        )?;
        let rules = shell(
            cluster,
            host,
            "nft list ruleset; iptables -S; iptables-legacy -S; ip link",
        )?;
        ensure!(
            !rules.contains("corten") && rules.contains("-P FORWARD DROP"),
            "{rules}"
        );
    }
    Ok(())
}
