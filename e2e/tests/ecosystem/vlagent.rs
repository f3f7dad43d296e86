//! Tests that vlagent, the log shipper of VictoriaLogs, reads `/var/log/containers`. The cluster has one node, because
//! each host of a lab has different paths.

use anyhow::Result;
use corten_e2e::Cluster;

use super::Ecosystem;

const PODS: &str = "apiVersion: apps/v1
kind: DaemonSet
metadata: {name: vlagent}
spec:
  selector: {matchLabels: {app: vlagent}}
  template:
    metadata: {labels: {app: vlagent}}
    spec:
      securityContext: {runAsUser: 0}
      volumes: [{name: logs, hostPath: {path: LOGS}}]
      containers:
      - name: vlagent
        image: registry.test/vlagent:1
        args: [-kubernetesCollector, -kubernetesCollector.logsPath=LOGS/containers, -remoteWrite.url=http://logs:9428/insert/native]
        volumeMounts: [{name: logs, mountPath: LOGS, readOnly: true}]
---
apiVersion: v1
kind: Pod
metadata: {name: writer, labels: {team: shop}}
spec:
  containers:
  - name: app
    image: registry.test/vlagent:1
    command: [sh, -c, 'seq 1000; printf %040000d 7; echo; until [ -e /tmp/stop ]; do sleep 1; done']";

#[test]
#[ignore = "make e2e SUITE=vlagent"]
fn every_line_is_shipped_once_with_the_labels_of_its_pod() {
    Ecosystem::test_on(Cluster::start("vlagent", 1, 1), ship);
}

fn ship(it: &Ecosystem) -> Result<()> {
    it.push("vlagent")?;
    it.push("victoria-logs")?;
    it.kubectl("create clusterrole logs --verb=get,list,watch --resource=pods,nodes,namespaces")?;
    it.kubectl(
        "create clusterrolebinding logs --clusterrole=logs --serviceaccount=default:default",
    )?;
    it.kubectl("run logs --image=registry.test/victoria-logs:1 --port=9428 --expose -- -storageDataPath=/tmp/logs")?;
    let logs = it.cluster.layout("h1")?.root.join("var/log");
    let manifest = PODS.replace("LOGS", &logs.to_string_lossy());
    // The check of the empty plan runs `kubectl replace`, which really changes the annotation that `apply` leaves.
    it.cluster.kubectl_with(&["create", "-f", "-"], &manifest)?;
    let count = |filter: &str, lines: u32| {
        let query = format!(
            "kubernetes.pod_labels.team:shop+kubernetes.container_name:app+{filter}+%7C+count()+n"
        );
        it.shows(&format!("get --raw /api/v1/namespaces/default/services/logs:9428/proxy/select/logsql/query?query={query}"), &format!("\"{lines}\""))
    };
    count("*", 1001)?;
    // The container's log file stores the line of 40,000 characters in three parts, which must arrive as one line.
    count("len_range(40000,40000)", 1)?;
    it.kubectl("exec writer -- touch /tmp/stop")?;
    count("*", 2002)
}
