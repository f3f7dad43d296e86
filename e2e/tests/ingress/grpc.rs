//! gRPC through the ingress, with grpc-go on both ends: etcdctl outside, and etcd in a pod.

use anyhow::Result;
use corten_e2e::background::Background;
use corten_e2e::cluster::step;
use corten_e2e::image::Recipe;
use corten_e2e::machine::{output, sh};

use super::{Shop, expect};

pub(crate) fn calls_streams_and_statuses_pass(shop: &Shop) -> Result<()> {
    step("gRPC: a call, a stream and an error status");
    let recipe = Recipe {
        binaries: vec![("etcd".to_owned(), sh("command -v etcd-3.6")?.trim().into())],
        ..Recipe::default()
    };
    shop.cluster.push(&recipe, "etcd:1")?;
    shop.kubectl(
        "run etcd --image=registry.test/etcd:1 --port=2379 --expose -- /etcd --data-dir=/tmp/etcd \
         --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://etcd:2379",
    )?;
    shop.kubectl("create ingress etcd --rule=/*=etcd:2379 --annotation=nginx.ingress.kubernetes.io/backend-protocol=GRPC")?;
    let etcdctl = |line: &str| {
        let mut command = shop.cluster.lab().beside("etcdctl-3.6");
        command
            .arg(format!("--endpoints=https://{}:443", shop.nodes[0]))
            .args(["--insecure-skip-tls-verify", "--insecure-transport=false"])
            .args(line.split(' '));
        command
    };
    expect("OK\n", || output(&mut etcdctl("put key first")))?;
    let log = shop.cluster.dir().join("watch.out");
    let mut watch = Background::spawn(etcdctl("watch --rev=1 key"), log)?;
    watch.until_it_says("first")?;
    output(&mut etcdctl("put key second"))?;
    watch.until_it_says("second")?;
    watch.end()?;
    let refused = format!("{:?}", output(&mut etcdctl("get --rev=1000 key")));
    anyhow::ensure!(refused.contains("future revision"), "{refused}");
    shop.kubectl("delete ingress/etcd service/etcd pod/etcd --wait=false")
        .map(drop)
}
