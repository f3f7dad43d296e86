//! NFS volumes against Debian's `nfs-kernel-server`, with versions 3 and 4. The server of the cluster is `h1`. The
//! workers `h2` and `h3` and the NFS server `h4` are virtual machines with Debian's kernel.

mod outage;
mod shares;

use std::time::Duration;

use anyhow::{Context, Result};
use corten_e2e::Cluster;
use corten_e2e::cluster::step;
use corten_e2e::guest::Guest;
use corten_e2e::image::web;
use corten_e2e::wait::{has, until};
use serde_json::{Value, json};

/// How long one step may take on emulated hosts.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The lab's host that is the NFS server, and no node.
const NAS: &str = "h4";
/// The IPv6 address of the NFS server. The workers have addresses in the same subnet.
const NAS_IPV6: &str = "fd00:4e::4";

/// Makes the server's directories and exports. Only the group 2000 may enter `team`, and root is nobody there.
const MAKE_EXPORTS: &str = "mkdir -p /srv/data /srv/team /srv/private /srv/flaky
    chmod 777 /srv/data /srv/flaky; chown 1:2000 /srv/team; chmod 2770 /srv/team
    echo precious > /srv/data/kept
    cat > /etc/exports <<END
/srv/data *(rw,sync,no_subtree_check,no_root_squash)
/srv/flaky *(rw,sync,no_subtree_check,no_root_squash)
/srv/team *(rw,sync,no_subtree_check,root_squash)
/srv/private 192.0.2.1(rw,sync,no_subtree_check)
END
    sync";

/// Starts the NFS server as its systemd units would, but with a short grace period after a restart.
const START_SERVER: &str = "exec > /dev/null 2>&1 < /dev/null
    modprobe nfsd; mount -t nfsd nfsd /proc/fs/nfsd
    mkdir -p /run/rpc_pipefs /run/rpcbind; mount -t rpc_pipefs none /run/rpc_pipefs
    rpcbind -w; rpc.statd; nfsdcld; exportfs -r; rpc.mountd
    rpc.nfsd --grace-time 15 --lease-time 15 4";

/// A cluster with two workers, and an NFS server beside it. The guests come first, so that they are dropped first.
struct Site {
    /// The guests `h2`, `h3` and `h4`.
    guests: [Guest; 3],
    cluster: Cluster,
    /// The IPv4 address of the NFS server.
    server: String,
}

impl Site {
    fn start(name: &str) -> Result<Self> {
        let cluster = Cluster::bare(name, 4)?;
        let mut guests = [
            Guest::create(&cluster, "h2")?,
            Guest::create(&cluster, "h3")?,
            Guest::create(&cluster, NAS)?,
        ];
        guests.iter_mut().try_for_each(Guest::power_on)?;
        cluster.init("h1", &[])?;
        let mut image = web("1");
        image.programs.push("/usr/bin/flock");
        cluster.push(&image, "web:1")?;
        guests.iter_mut().try_for_each(Guest::wait_until_up)?;
        let server = address_of(&cluster, NAS)?;
        let site = Self {
            guests,
            cluster,
            server,
        };
        site.sh(NAS, MAKE_EXPORTS)?;
        site.start_server()?;
        std::thread::scope(|scope| {
            let other = scope.spawn(|| site.join("h3"));
            site.join("h2")?;
            other.join().expect("no panic")
        })?;
        Ok(site)
    }

    fn join(&self, worker: &str) -> Result<()> {
        self.prepare_worker(worker)?;
        let token = self.cluster.token("h1", "node")?;
        self.cluster.join(worker, &token, &[])?;
        step(&format!("{worker} has joined"));
        Ok(())
    }

    fn start_server(&self) -> Result<()> {
        self.sh(NAS, &format!("ip address add {NAS_IPV6}/64 dev u0"))?;
        self.sh(NAS, START_SERVER).map(drop)
    }

    /// Does what a worker's system does at each boot: it starts rpcbind, and learns its addresses and the server's name.
    fn prepare_worker(&self, worker: &str) -> Result<()> {
        let server = &self.server;
        let number = &worker[1..];
        let script = format!(
            "echo {server} nas.test >> /etc/hosts; ip address add fd00:4e::{number}/64 dev u0
            mkdir -p /run/rpcbind; rpcbind > /dev/null 2>&1 < /dev/null"
        );
        self.sh(worker, &script).map(drop)
    }

    fn sh(&self, host: &str, script: &str) -> Result<String> {
        self.cluster.on(host, &["sh", "-ec", script])
    }

    /// The inline volume for the server's export `/srv/<name>`.
    fn share(&self, name: &str) -> Value {
        json!({"nfs": {"server": self.server, "path": format!("/srv/{name}")}})
    }

    fn create(&self, objects: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        let arguments = ["create", "--validate=false", "-f", "-"];
        let created = self.cluster.kubectl_with(&arguments, &list.to_string());
        created.map(drop)
    }

    /// Deletes objects, such as `pod/a pvc/b`, and waits until they are gone.
    fn delete(&self, objects: &str) -> Result<()> {
        let line = format!("delete --timeout={}s {objects}", TIMEOUT.as_secs());
        let arguments = Vec::from_iter(line.split(' '));
        self.cluster.kubectl(&arguments).map(drop)
    }

    /// Waits until the events of the object `name` have `text`.
    fn event(&self, name: &str, text: &str) -> Result<()> {
        let of_object = format!("--field-selector=involvedObject.name={name}");
        eventually(&format!("{name} has an event"), || {
            has(
                &self.cluster.kubectl(&["get", "events", &of_object])?,
                &[text],
            )
        })
    }

    /// Waits until `corten why` says each of `parts` about the pod `name`, and prints its answer.
    fn why(&self, name: &str, parts: &[&str]) -> Result<()> {
        let question = ["why", &format!("pod/{name}")];
        let answer = eventually(&format!("corten why explains {name}"), || {
            let output = self.cluster.corten_command("h1", &question)?.output()?;
            let answer = String::from_utf8(output.stdout)?;
            has(&answer, parts).map(|()| answer)
        })?;
        step(&answer);
        Ok(())
    }
}

fn address_of(cluster: &Cluster, host: &str) -> Result<String> {
    let plan = cluster.lab().plan();
    let found = plan.hosts.iter().find(|it| it.name == host);
    let addresses = plan.addresses(found.context("the lab has no such host")?);
    let first = addresses.iter().next().context("the host has no address")?;
    Ok(first.addr().to_string())
}

fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    until(what, TIMEOUT, || {
        attempt().map_err(|error| {
            // Each attempt takes CPU time from the emulated hosts, so the attempts are rarer than in other tests.
            std::thread::sleep(Duration::from_secs(2));
            format!("{error:#}")
        })
    })
}

/// A pod on `node` that has the volumes `sources` at `/0`, `/1` and so on.
fn pod(name: &str, node: &str, sources: &[Value]) -> Value {
    let mut volumes = sources.to_vec();
    let mut mounts = Vec::new();
    for (index, volume) in volumes.iter_mut().enumerate() {
        volume["name"] = json!(format!("v{index}"));
        mounts.push(json!({"name": volume["name"], "mountPath": format!("/{index}")}));
    }
    let command = ["sh", "-c", "trap exit TERM; sleep 3600 & wait"];
    let container = json!({"name": "c", "image": "registry.test/web:1", "command": command, "volumeMounts": mounts});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "nodeName": node, "terminationGracePeriodSeconds": 2, "automountServiceAccountToken": false,
        "volumes": volumes, "containers": [container]}})
}

/// A PersistentVolume for the inline volume `source`, and the only claim that can bind to it. Both are called `name`.
fn claim(name: &str, source: Value, mount_options: &[&str]) -> [Value; 2] {
    let mut spec = source;
    spec["mountOptions"] = json!(mount_options);
    spec["storageClassName"] = json!(name);
    spec["accessModes"] = json!(["ReadWriteMany"]);
    spec["capacity"] = json!({"storage": "1Mi"});
    let request = json!({"storageClassName": name, "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": "1Mi"}}});
    [
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": request}),
    ]
}

fn uses(claim: &str) -> Value {
    json!({"persistentVolumeClaim": {"claimName": claim}})
}
