//! Installs the chart into a cluster without any part of Corten: etcd, upstream's control plane, kubelet and kube-proxy
//! with the certificates of kubeadm, containerd, the CNI plugin `bridge`, and CoreDNS. All of them run on the host h2.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use corten_base::pki::write_public;
use corten_e2e::background::Background;
use corten_e2e::cluster::{Cluster, tool};
use corten_e2e::wait::eventually;
use serde_json::json;

use super::release::Release;

const HOST: &str = "h2";
/// The release of the servers, which is that of the kubelet and of kube-proxy.
const VERSION: &str = "v1.34.3";

#[test]
#[ignore = "needs upstream's servers and node programs: make e2e SUITE=chart"]
fn the_chart_installs_upgrades_and_rolls_back_in_an_upstream_cluster() -> Result<()> {
    let mut cluster = Cluster::bare("chartk8s", 2)?;
    let dir = cluster.layout(HOST)?.root.join("etc/kubernetes");
    make_credentials(&cluster, &dir)?;
    let mut programs = start_control_plane(&cluster, &dir)?;
    start_node(&mut cluster, &dir)?;
    programs.extend(start_proxy_and_dns(&cluster, &dir)?);
    Release::new(cluster, "helm-4", HOST).run(move |release| {
        // The programs must end before the lab is removed.
        let _programs = programs;
        release.prepare()?;
        release.push_built_image()?;
        super::lifecycle::lifecycle(release)
    });
    Ok(())
}

/// Has kubeadm write its certificates and kubeconfigs into `dir`, and makes the lab's kubectl use them.
fn make_credentials(cluster: &Cluster, dir: &Path) -> Result<()> {
    let kubeadm = tool("kubernetes-server")?.join("kubeadm");
    let script = format!(
        "common='--kubernetes-version {VERSION} --cert-dir {dir}/pki --apiserver-advertise-address {ip}'
         {kubeadm} init phase certs all $common
         {kubeadm} init phase kubeconfig all $common --kubeconfig-dir {dir}",
        dir = dir.display(),
        ip = address(cluster),
        kubeadm = kubeadm.display(),
    );
    cluster.on(HOST, &["sh", "-ec", &script])?;
    std::fs::copy(dir.join("super-admin.conf"), cluster.lab().kubeconfig())?;
    Ok(())
}

fn start_control_plane(cluster: &Cluster, dir: &Path) -> Result<Vec<Background>> {
    let apiserver = format!(
        "--etcd-servers=http://127.0.0.1:2379 --advertise-address={} --service-cluster-ip-range=10.96.0.0/12
         --tls-cert-file=pki/apiserver.crt --tls-private-key-file=pki/apiserver.key --client-ca-file=pki/ca.crt
         --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction,OwnerReferencesPermissionEnforcement
         --service-account-issuer=https://kubernetes.default.svc.cluster.local
         --service-account-key-file=pki/sa.pub --service-account-signing-key-file=pki/sa.key
         --kubelet-client-certificate=pki/apiserver-kubelet-client.crt
         --kubelet-client-key=pki/apiserver-kubelet-client.key --kubelet-preferred-address-types=InternalIP",
        address(cluster)
    );
    let mut programs = vec![
        start(cluster, dir, "etcd-3.6", "--data-dir=etcd")?,
        start(cluster, dir, "kubernetes-server/kube-apiserver", &apiserver)?,
    ];
    eventually("kube-apiserver is ready", || {
        cluster.kubectl(&["get", "--raw=/readyz"])
    })?;
    let controllers = "--kubeconfig=controller-manager.conf --leader-elect=false --secure-port=0
        --use-service-account-credentials --root-ca-file=pki/ca.crt --service-account-private-key-file=pki/sa.key
        --allocate-node-cidrs --cluster-cidr=10.244.0.0/16";
    let scheduler = "--kubeconfig=scheduler.conf --leader-elect=false --secure-port=0";
    for (program, flags) in [
        ("kubernetes-server/kube-controller-manager", controllers),
        ("kubernetes-server/kube-scheduler", scheduler),
    ] {
        programs.push(start(cluster, dir, program, flags)?);
    }
    Ok(programs)
}

/// Starts the kubelet and containerd, and waits until their node is Ready.
fn start_node(cluster: &mut Cluster, dir: &Path) -> Result<()> {
    let ip = address(cluster);
    let config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": dir.join("pki/ca.crt")}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ip], "clusterDomain": "cluster.local", "resolvConf": "",
    });
    cluster.configure_kubelet(&config.to_string())?;
    // The script that starts the kubelet reads its flags from the file that `corten join --kubelet` would write.
    let flags = format!(
        "KUBELET_FLAGS='--kubeconfig={dir}/kubelet.conf --node-ip={ip}'",
        dir = dir.display()
    );
    let root = cluster.layout(HOST)?.root;
    write_public(&root.join("etc/corten/kubelet/flags.env"), &flags)?;
    cluster.start_kubelet("kubelet")?;
    cluster.install_bridge(HOST)?;
    cluster
        .kubectl(&["wait", "--for=condition=Ready", "node/h2", "--timeout=120s"])
        .map(drop)
}

fn start_proxy_and_dns(cluster: &Cluster, dir: &Path) -> Result<[Background; 2]> {
    // Without the first two flags, kube-proxy would change settings of the whole machine.
    let proxy = "--conntrack-max-per-core=0 --oom-score-adj=0 --proxy-mode=nftables --cluster-cidr=10.244.0.0/16
        --kubeconfig=super-admin.conf";
    let corefile = format!(
        ". {{\n bind {}\n kubernetes cluster.local {{\n  kubeconfig super-admin.conf\n }}\n}}\n",
        address(cluster)
    );
    write_public(&dir.join("Corefile"), &corefile)?;
    Ok([
        start(cluster, dir, "kube-proxy", proxy)?,
        start(cluster, dir, "coredns", "")?,
    ])
}

/// Starts the tool `program` on the management cluster's host, in the directory `dir`. Its log lies beside those of
/// the roles, so that the lab keeps it.
fn start(cluster: &Cluster, dir: &Path, program: &str, flags: &str) -> Result<Background> {
    let lab = cluster.lab();
    let mut command = lab.on_host(HOST, &tool(program)?.to_string_lossy())?;
    command.args(flags.split_whitespace()).current_dir(dir);
    let logs = cluster.layout(HOST)?.root.join("var/log/corten");
    std::fs::create_dir_all(&logs)?;
    let name = program.rsplit('/').next().unwrap_or(program);
    Background::spawn(command, logs.join(format!("{name}.log")))
}

/// The address of the host `HOST`.
fn address(cluster: &Cluster) -> IpAddr {
    cluster.lab().plan().hosts[1].ip
}
