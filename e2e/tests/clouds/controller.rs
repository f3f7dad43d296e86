//! Upstream's cloud controller manager runs as a pod over a fake cloud. The worker `h2` has a kubelet and `h3` has Corten's
//! node agent, and both must fare alike. `h2` is behind the lab's router, which drops the packets of unknown pods.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten::dev::lab::Shape;
use corten_e2e::cluster::{Cluster, step, tool};
use corten_e2e::image::{Recipe, tools};
use corten_e2e::wait::{eventually, has, until};
use serde_json::{Value, json};

use super::fake::{Cloud, FLAGS};
use super::{TO_BE_DELETED, UNINITIALIZED, initialized, ip, probe, serves_as, shows, why};

const WORKERS: [&str; 2] = ["h2", "h3"];
const LIMIT: Duration = Duration::from_secs(180);

/// The controller gets only the rights to elect a leader and to act as the service accounts of upstream's controllers, whose
/// roles the API server brings. Its pod has the tolerations and the host's network of the providers' manifests.
const CONTROLLER: &str = "
{apiVersion: v1, kind: ServiceAccount, metadata: {name: cloud, namespace: kube-system}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cloud}
rules:
- {apiGroups: [''], resources: [nodes, services], verbs: [list, watch]}
- {apiGroups: [''], resources: [nodes], verbs: [update]}
- {apiGroups: [''], resources: [serviceaccounts, serviceaccounts/token, events], verbs: [get, create, patch]}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cloud}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cloud}
subjects: [{kind: ServiceAccount, name: cloud, namespace: kube-system}]
---
apiVersion: v1
kind: Pod
metadata: {name: fake-cloud-controller-manager, namespace: kube-system}
spec:
  serviceAccountName: cloud
  hostNetwork: true
  priorityClassName: system-cluster-critical
  nodeSelector: {node-role.kubernetes.io/control-plane: ''}
  tolerations:
  - {key: node.cloudprovider.kubernetes.io/uninitialized, value: 'true', effect: NoSchedule}
  - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}
  volumes: [{name: cloud, hostPath: {path: DIRECTORY}}]
  containers:
  - name: controller
    image: registry.test/cloud:1
    command: [/bin/fakecloud]
    args: ARGUMENTS
    env: [{name: CLOUD_DIR, value: /cloud}]
    volumeMounts: [{name: cloud, mountPath: /cloud}]
";

const POD: &str = "apiVersion: v1
kind: Pod
metadata: {name: on-HOST, labels: {app: web, host: HOST}}
spec:
  nodeSelector: {kubernetes.io/hostname: HOST}
  tolerations: [{key: pool, operator: Exists}]
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'registry.test/tools:1'}]
";

const SERVICE: &str = "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

type Stage = (&'static str, fn(&Cluster, &Cloud) -> Result<()>);

#[test]
#[ignore = "make e2e SUITE=clouds"]
fn our_node_equals_the_kubelets_under_upstreams_cloud_controllers() {
    let shape = Shape {
        members: 1,
        nodes: 3,
        segments: 2,
    };
    let mut cluster = Cluster::prepare("ccm", shape).expect("lab");
    let stages: [Stage; 7] = [
        ("nodes and pods wait for a controller", wait_for_controller),
        (
            "the controller initializes the nodes that it knows",
            initialize,
        ),
        (
            "certificates follow the cloud's addresses",
            change_addresses,
        ),
        ("the cloud's load balancer", balance),
        ("the cloud's routes replace the tunnel", route),
        ("a host moves", move_host),
        ("a machine is switched off and deleted", lose_machine),
    ];
    let mut run = || {
        install(&mut cluster)?;
        let cloud = Cloud::new(&cluster)?;
        stages.iter().try_for_each(|(name, stage)| {
            step(name);
            stage(&cluster, &cloud).context(*name)
        })
    };
    run().unwrap_or_else(|error| panic!("{error:#}"));
}

fn install(cluster: &mut Cluster) -> Result<()> {
    let image = Recipe {
        binaries: vec![("bin/fakecloud".to_owned(), tool("fakecloud")?)],
        ..Recipe::default()
    };
    cluster.push(&image, "cloud:1")?;
    cluster.push(&tools("1"), "tools:1")?;
    cluster.init("h1", &["--cloud-provider=external"])?;
    let token = cluster.token("h1", "node")?;
    let flags = ["--node-label=pool=a", "--node-taint=pool=a:NoSchedule"];
    cluster.join(
        "h2",
        &token,
        &[&flags[..], &["--kubelet", "--provider-id=fake://h2"]].concat(),
    )?;
    cluster.start_kubelet("kubelet")?;
    shows(cluster, "h2", "/status/conditions", "KubeletReady")?;
    has(
        &cluster.field("node", "h2", "/spec/taints")?,
        &[UNINITIALIZED],
    )?;
    // At its restart the kubelet creates a Node of its own, and so judges the one that `corten join` creates for `h3`. That
    // one also gets the pod CIDR that `h2` had.
    cluster.kubectl(&["delete", "node", "h2"])?;
    cluster.join(
        "h3",
        &token,
        &[&flags[..], &["--provider-id=fake://h3"]].concat(),
    )?;
    cluster.start_kubelet("kubelet")?;
    shows(cluster, "h2", "/status/conditions", "KubeletReady")
}

fn wait_for_controller(cluster: &Cluster, _: &Cloud) -> Result<()> {
    alike(cluster, UNINITIALIZED)?;
    for host in WORKERS {
        cluster.apply(&POD.replace("HOST", host))?;
    }
    cluster.apply(SERVICE)?;
    for object in ["node/h2", "pod/on-h3", "service/web"] {
        eventually(object, || {
            has(
                &why(cluster, object)?,
                &["no cloud controller manager runs"],
            )
        })?;
    }
    until("the event", LIMIT, || {
        let events = cluster.kubectl(&["events", "--for=node/h3"]);
        let found =
            events.and_then(|text| has(&text, &["No cloud controller manager has initialized"]));
        found.map_err(|error| error.to_string())
    })
}

fn initialize(cluster: &Cluster, cloud: &Cloud) -> Result<()> {
    cloud.start("h1", &[("InternalIP", &ip(cluster, "h1"))])?;
    let manifest = CONTROLLER
        .replace("DIRECTORY", &cloud.dir.display().to_string())
        .replace("ARGUMENTS", &json!(FLAGS).to_string());
    cluster.apply(&manifest)?;
    ensure!(initialized(cluster, "h1")?["spec"]["providerID"] == "fake://h1");
    let expected = [
        "has not initialized h3",
        "the provider ID fake://h3",
        "logs fake-cloud-controller-manager",
    ];
    eventually("the cause", || has(&why(cluster, "node/h3")?, &expected))?;
    // As on Hetzner without a private network, the workers have no address of the type InternalIP.
    for host in WORKERS {
        let name = format!("{host}.cloud.example");
        cloud.start(
            host,
            &[("Hostname", &name), ("ExternalIP", &ip(cluster, host))],
        )?;
    }
    cluster.ready(&["on-h2", "on-h3"], LIMIT)?;
    alike(cluster, "cloud.example")?;
    alike(cluster, "RouteCreated")?;
    for host in WORKERS {
        cluster.shows(&["logs", &format!("on-{host}")], &["serving 1"])?;
    }
    pods_reach_each_other(cluster)
}

fn change_addresses(cluster: &Cluster, cloud: &Cloud) -> Result<()> {
    // The workers have joined without `--node-ip`, so the cloud's InternalIP becomes that of their pods' host.
    for host in WORKERS {
        cloud.start(
            host,
            &[
                ("ExternalIP", &ip(cluster, host)),
                ("InternalIP", "10.99.0.1"),
            ],
        )?;
    }
    for pod in ["on-h2", "on-h3"] {
        eventually(pod, || {
            // The kubelet writes the new address only with the pod's next status.
            cluster.kubectl(&[
                "annotate",
                "--overwrite",
                "pod",
                pod,
                &format!("at={}", jiff::Timestamp::now()),
            ])?;
            has(
                &cluster.field("pod", pod, "/status/hostIP")?,
                &["10.99.0.1"],
            )
        })?;
    }
    for (host, external) in WORKERS.into_iter().zip(["203.0.113.2", "203.0.113.3"]) {
        let name = format!("{host}.internal.example");
        let addresses = [
            ("InternalIP", &*ip(cluster, host)),
            ("InternalIP", "10.99.0.1"),
            ("ExternalIP", external),
            ("InternalDNS", &name),
        ];
        cloud.start(host, &addresses)?;
        serves_as(cluster, host, external)?;
        serves_as(cluster, host, &name)?;
    }
    alike(cluster, "internal.example")?;
    alike(cluster, "10.99.0.1")?;
    pods_reach_each_other(cluster)
}

fn balance(cluster: &Cluster, cloud: &Cloud) -> Result<()> {
    cloud.balances_over(&["h1", "h2", "h3"])?;
    let service = cluster.get("service", "web")?;
    let status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.80", "ipMode": "VIP"}]}});
    ensure!(service["status"] == status, "{service}");
    for host in ["h1", "h2", "h3"] {
        probe(cluster, host, "10256/healthz", 200)?;
        probe(
            cluster,
            host,
            &format!("{}/", service["spec"]["ports"][0]["nodePort"]),
            200,
        )?;
    }
    let local = json!({"spec": {"externalTrafficPolicy": "Local", "selector": {"host": "h3"}}});
    cluster.kubectl(&["patch", "service", "web", "-p", &local.to_string()])?;
    let port = cluster.field("service", "web", "/spec/healthCheckNodePort")?;
    probe(cluster, "h3", &format!("{port}/healthz"), 200)?;
    probe(cluster, "h2", &format!("{port}/healthz"), 503)?;

    let exclusion = "node.kubernetes.io/exclude-from-external-load-balancers=";
    cluster.kubectl(&["label", "node", "h1", exclusion])?;
    cloud.balances_over(&["h2", "h3"])?;
    cluster.kubectl(&[
        "taint",
        "node",
        "h2",
        &format!("{TO_BE_DELETED}=1:NoSchedule"),
    ])?;
    probe(cluster, "h2", "10256/healthz", 503)?;
    cluster.kubectl(&["taint", "node", "h2", &format!("{TO_BE_DELETED}-")])?;
    probe(cluster, "h2", "10256/healthz", 200)?;

    let other = |name: &str, spec: &str| {
        cluster.apply(
            &SERVICE
                .replace("{name: web}", &format!("{{name: {name}}}"))
                .replace("ports: [{port: 80,", spec),
        )
    };
    other(
        "own",
        "loadBalancerClass: corten.dev/node, ports: [{port: 8000,",
    )?;
    cluster.shows(&["get", "service", "own"], &["203.0.113.2,203.0.113.3"])?;
    other("udp", "ports: [{protocol: UDP, port: 53,")?;
    eventually("the cause", || {
        has(
            &why(cluster, "service/udp")?,
            &["this cloud balances no UDP"],
        )
    })
}

fn route(cluster: &Cluster, cloud: &Cloud) -> Result<()> {
    cluster.corten("h1", &["config", "set", "roles.node-agent.overlay=direct"])?;
    for host in ["h1", "h2", "h3"] {
        eventually(&format!("{host} has no route into the tunnel"), || {
            let routes = cluster.on(host, &["ip", "route"])?;
            ensure!(!routes.contains("onlink"), "{routes}");
            Ok(())
        })?;
    }
    ensure!(
        fetch(cluster, "on-h3", "on-h2").is_err(),
        "the pods reach each other without the cloud's routes"
    );
    let routes = cloud.read("routes.json");
    for (cidr, node) in routes.as_object().into_iter().flatten() {
        let gateway = ip(cluster, node.as_str().unwrap_or_default());
        let mut command = cluster.lab().beside("ip");
        ensure!(
            command
                .args(["route", "add", cidr, "via", &gateway])
                .status()?
                .success()
        );
    }
    pods_reach_each_other(cluster)?;
    cluster.corten("h1", &["config", "set", "roles.node-agent.overlay=vxlan"])?;
    Ok(())
}

/// The lab's router keeps its route to the old address, so only the tunnel can carry the pods' packets.
fn move_host(cluster: &Cluster, cloud: &Cloud) -> Result<()> {
    let address = cluster.change_address("h3")?;
    shows(
        cluster,
        "h3",
        "/metadata/annotations/corten.dev~1host-ips",
        &address,
    )?;
    cloud.start("h3", &[("InternalIP", &address)])?;
    shows(cluster, "h3", "/status/addresses", &address)?;
    pods_reach_each_other(cluster)?;
    eventually("the certificate", || {
        super::verify(cluster, "node-ca.crt", &address, &address, 10250)
    })
}

fn lose_machine(cluster: &Cluster, cloud: &Cloud) -> Result<()> {
    cluster.lab().kill_host("h3", None)?;
    cloud.switch_off("h3")?;
    shows(
        cluster,
        "h3",
        "/spec/taints",
        "node.cloudprovider.kubernetes.io/shutdown",
    )?;
    has(&why(cluster, "node/h3")?, &["is switched off"])?;
    cluster.kubectl(&[
        "taint",
        "node",
        "h3",
        "node.kubernetes.io/out-of-service=true:NoExecute",
    ])?;
    cluster.kubectl(&["wait", "--for=delete", "pod/on-h3", "--timeout=90s"])?;
    let cidr = cluster.field("node", "h3", "/spec/podCIDR")?;
    cloud.delete("h3")?;
    cluster.kubectl(&["wait", "--for=delete", "node/h3", "--timeout=90s"])?;
    cloud.balances_over(&["h2"])?;
    eventually("the routes are gone", || {
        let routes = format!(
            "{} {}",
            cloud.read("routes.json"),
            cluster.on("h1", &["ip", "route"])?
        );
        ensure!(!routes.contains(&cidr), "{routes}");
        Ok(())
    })
}

fn fetch(cluster: &Cluster, from: &str, to: &str) -> Result<String> {
    let address = cluster.field("pod", to, "/status/podIP")?;
    cluster.shell(from, &format!("curl -fsSm2 {address}:8080"))
}

fn pods_reach_each_other(cluster: &Cluster) -> Result<()> {
    for (from, to) in [("on-h2", "on-h3"), ("on-h3", "on-h2")] {
        eventually(&format!("{from} reaches {to}"), || {
            has(&fetch(cluster, from, to)?, &[to])
        })?;
    }
    Ok(())
}

/// Waits until both workers' Nodes are equal but for their names and addresses, and contain `text`.
fn alike(cluster: &Cluster, text: &str) -> Result<()> {
    eventually("the Nodes are alike", || {
        let kubelets = essence(cluster, "h2", "203.0.113.2")?;
        let ours = essence(cluster, "h3", "203.0.113.3")?;
        ensure!(
            ours == kubelets,
            "\nours:          {ours}\nthe kubelet's: {kubelets}"
        );
        has(&ours, &[text])
    })
}

/// All that a cloud or an autoscaler reads of a Node, with placeholders for the host's name and addresses. Corten's own
/// annotations and labels are left out, and so is the annotation that lists its built-in CSI driver.
fn essence(cluster: &Cluster, host: &str, external: &str) -> Result<String> {
    let node = cluster.get("node", host)?;
    let upstreams = |field: &str| -> Value {
        let entries = node["metadata"][field].as_object().into_iter().flatten();
        let entries =
            entries.filter(|(key, value)| !format!("{key} {value}").contains("corten.dev"));
        entries
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    };
    let sorted = |list: &Value, fields: [&str; 3]| {
        let entries = list.as_array().into_iter().flatten();
        let mut rows =
            Vec::from_iter(entries.map(|entry| fields.map(|field| entry[field].to_string())));
        rows.sort();
        rows
    };
    let essence = json!({
        "labels": upstreams("labels"),
        "annotations": upstreams("annotations"),
        "providerID": node["spec"]["providerID"],
        "taints": sorted(&node["spec"]["taints"], ["key", "value", "effect"]),
        "addresses": node["status"]["addresses"],
        "conditions": sorted(&node["status"]["conditions"], ["type", "status", "reason"]),
    });
    let text = essence.to_string().replace(host, "NAME");
    Ok(text
        .replace(&ip(cluster, host), "OWN")
        .replace(external, "EXTERNAL"))
}
