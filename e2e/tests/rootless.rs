//! `corten up --rootless` for an ordinary user without systemd. `vm/rootless.rs` has a user with it, and with limits.

use anyhow::{Result, ensure};
use corten_e2e::cluster::step;
use corten_e2e::image::{tools, web};
use corten_e2e::user_host::{ADDRESS, USER, UserHost};
use corten_e2e::wait::{eventually, has};
use serde_json::json;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Starts the cluster. The API's port is not the default, so that every command has to find it.
const UP: &str = "corten up --rootless --detach --api-port 7443 --loopback-port 5000";
const CURL: &str = "curl -fsS -m 3";

#[test]
fn an_ordinary_user_runs_pods_and_leaves_nothing() -> Result<()> {
    let host = UserHost::make("rootless")?;
    host.as_root(&format!(
        "cp {ROOT}/examples/demo/demo.yaml {ROOT}/e2e/tests/rootless/*.yaml .
         {ROOT}/examples/demo/image.sh demo.tar
         dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --listen-address=127.0.0.53 --bind-interfaces \
             --host-record=outside.test,{ADDRESS}"
    ))?;
    let mounts = host.as_root("cat /proc/mounts")?;
    has(&host.run(UP)?, &["pods run without limits", "is ready"])?;
    has(&host.run(UP)?, &["running already"])?;
    let stages = [workloads, ports, pulls, layers, strays, refusals, restarts];
    for stage in stages {
        stage(&host)?;
    }

    step("the state can be deleted, although much of it belongs to other IDs");
    let foreign = host.as_root(&format!("find home ! -user {USER} -print -quit"))?;
    ensure!(!foreign.is_empty());
    has(&host.run("corten down --delete")?, &["stopped", "deleted"])?;
    host.ensure_no_process_or_cgroup()?;
    let left = host.run("find .local .config ! -type d")?;
    ensure!(left.lines().all(|it| it.ends_with("hosts.toml")), "{left}");
    host.ensure_no_new_mount(&mounts)
}

#[test]
fn check_names_what_the_host_lacks_and_its_advice_helps() -> Result<()> {
    let host = UserHost::make("rootless-check")?;
    has(&host.run("corten check")?, &["no problem found"])?;
    has(
        &host.run("corten down --delete --config-dir none")?,
        &["no cluster"],
    )?;
    has(&host.run("! corten up")?, &["corten up --rootless"])?;
    has(
        &host.run("! setpriv --no-new-privs corten check")?,
        &["may not run set-user-ID programs"],
    )?;
    // A user namespace has its own value of this sysctl, so the real host's stays as it is.
    let limited = "unshare --map-root-user sh -c 'echo 0 > /proc/sys/user/max_user_namespaces; corten check --rootless'";
    has(
        &host.run(&format!("! {limited}"))?,
        &["sysctl -w user.max_user_namespaces="],
    )?;
    has(
        &host.run("! XDG_DATA_HOME=/proc corten check")?,
        &["cannot mount an overlay in /proc"],
    )?;

    host.as_root("echo bob:100000:65536 | tee /etc/subuid /etc/subgid; chmod 600 /dev/net/tun")?;
    let refusal = host.run("! corten up --rootless")?;
    has(
        &refusal,
        &["0 subordinate IDs", "165536-231071", "/dev/net/tun"],
    )?;
    ensure!(host.run("ls -A")?.is_empty(), "a refusal has made files");
    let advice = refusal
        .lines()
        .filter_map(|it| it.strip_prefix("    sudo "));
    for command in advice.filter(|it| !it.starts_with("apt-get")) {
        host.as_root(command)?;
    }
    has(&host.run("corten check")?, &["no problem found"])?;

    host.as_root("busybox httpd -p 127.0.0.1:6443")?;
    has(
        &host.run("! corten up --rootless --detach")?,
        &["cannot have port 6443", "--api-port"],
    )
}

#[test]
fn the_check_of_an_installed_host_is_not_replaced_by_the_rootless_one() -> Result<()> {
    let host = UserHost::make("rootless-installed")?;
    host.as_root("mkdir -p /etc/corten; touch /etc/corten/host.toml")?;
    for mode in ["755", "700"] {
        host.as_root(&format!("chmod {mode} /etc/corten"))?;
        has(&host.run("! corten check")?, &["must be run as root"])?;
    }
    has(&host.run("corten check --rootless")?, &["no problem found"])
}

#[test]
fn check_tells_root_of_a_user_namespace_what_is_off() -> Result<()> {
    let host = UserHost::make("rootless-guest")?;
    let findings = host.run("unshare --map-root-user corten check || true")?;
    has(
        &findings,
        &["no AppArmor profile", "limits are not enforced"],
    )
}

#[test]
fn a_new_cluster_takes_no_files_of_the_user_and_hides_its_own() -> Result<()> {
    let host = UserHost::make("rootless-adopt")?;
    let up = "corten up --rootless --detach --data-dir project --config-dir project";
    host.run("mkdir -m 755 project; touch project/notes")?;
    for entry in ["volumes", "var", "pki", "admin.kubeconfig"] {
        host.run(&format!("touch project/{entry}"))?;
        let refusal = host.run(&format!("! {up}"))?;
        has(&refusal, &[&format!("project/{entry} for itself")])?;
        host.run(&format!("rm project/{entry}"))?;
    }
    host.run(up)?;
    let open = host.run("find project/{node,volumes,var} -maxdepth 0 -perm /go=rwx")?;
    ensure!(open.is_empty(), "other users can enter {open}");
    host.run("corten down --delete --config-dir project")?;
    let left = host.run("find project ! -type d")?;
    ensure!(left.trim() == "project/notes", "{left}");
    Ok(())
}

#[test]
fn commands_use_only_the_directories_that_the_cluster_was_made_with() -> Result<()> {
    let host = UserHost::make("rootless-directories")?;
    host.run("mkdir -p other/store; corten up --rootless --detach --data-dir big")?;
    for command in [
        "corten down --delete --data-dir other",
        "corten down --run-dir other",
        "CORTEN_DATA_DIR=other corten image list",
        "corten up --rootless --detach --data-dir other",
    ] {
        has(
            &host.run(&format!("! {command}"))?,
            &["home/big", "not other"],
        )?;
    }
    let config = ".config/corten/rootless";
    let of_copy = format!("cp -r {config} copy; ! corten down --delete --config-dir copy");
    has(&host.run(&of_copy)?, &["was made in"])?;
    let by_root =
        format!("! bin/corten down --delete --config-dir home/{config} --data-dir home/other 2>&1");
    has(&host.as_root(&by_root)?, &["another user"])?;

    has(&host.run("corten status --data-dir big")?, &["running"])?;
    has(&host.run("corten down --delete")?, &["stopped", "deleted"])?;
    host.ensure_no_process_or_cgroup()?;
    host.run("[ -d other/store ] && [ ! -e big ]").map(drop)
}

#[test]
fn a_host_port_is_published_no_wider_than_its_host_ip() -> Result<()> {
    let host = UserHost::make("rootless-host-ip")?;
    host.run("corten up --rootless --detach --publish-address 0.0.0.0")?;
    let overrides = r#"{"spec": {"containers": [{"name": "c", "image": "none", "ports": [
        {"containerPort": 1, "hostPort": 7001, "hostIP": "127.0.0.1"},
        {"containerPort": 2, "hostPort": 7002, "hostIP": "198.51.100.1"},
        {"containerPort": 3, "hostPort": 7003}]}]}}"#;
    let create = format!("corten kubectl run p --image none --overrides '{overrides}'");
    shows(&host, &create, &["created"])?;
    // Ports are published in ascending order, so the last one shows that the others have had their turn.
    shows(&host, "ss -Hltn", &["0.0.0.0:7003"])?;
    let others = host.run("ss -Hltn 'sport 7001 or sport 7002' | awk '{print $4}'")?;
    ensure!(others.trim() == "127.0.0.1:7001", "{others}");
    Ok(())
}

#[test]
fn a_cluster_in_a_delegated_cgroup_explains_itself_and_leaves_no_cgroup() -> Result<()> {
    let mut host = UserHost::make("rootless-service")?;
    let controllers = host.delegate_cgroup()?;
    let log = std::fs::File::create(host.dir().join("journal"))?;
    let mut up = host.start_service("corten up --rootless", log)?;
    step("corten status names the log that a cluster in the foreground really has");
    shows(
        &host,
        "corten status",
        &["Ready", "rootless-service/journal"],
    )?;

    step("a pod runs in the delegated cgroup");
    host.as_root(&format!("{ROOT}/examples/demo/image.sh demo.tar"))?;
    host.run("corten image import ../demo.tar")?;
    let sized = |cpu: &str| {
        let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": cpu}});
        json!({"spec": {"containers": [{"name": "c", "image": "corten/demo:1", "resources": resources}]}})
    };
    let create = format!(
        "corten kubectl run p --image none --overrides '{}'",
        sized("100m")
    );
    shows(&host, &create, &["created"])?;
    shows(&host, "corten kubectl get pod p", &["Running"])?;
    shows(
        &host,
        "cat /proc/$(pgrep -o httpd)/cgroup",
        &["rootless-service/kubepods/"],
    )?;

    // Without the controller, the node agent once repeated the resize without a pause, and reported nothing.
    step("a resize completes, or says which controller is missing");
    host.run(&format!(
        "corten kubectl patch pod p --subresource resize -p '{}'",
        sized("200m")
    ))?;
    let has_cpu = controllers.iter().any(|name| name == "cpu");
    let event = if has_cpu {
        "ResizeCompleted"
    } else {
        "no cgroup controller for cpu"
    };
    shows(&host, "corten kubectl events --for pod/p", &[event])?;

    host.run("corten down")?;
    ensure!(up.wait()?.success());
    host.ensure_no_process_or_cgroup()
}

/// Repeats a script of the user until it prints all of `parts`.
fn shows(host: &UserHost, script: &str, parts: &[&str]) -> Result<()> {
    eventually(script, || has(&host.run(script)?, parts))
}

fn workloads(host: &UserHost) -> Result<()> {
    step(
        "the demo answers at its node port, its load balancer and the ingress, and by name from a pod",
    );
    host.run("corten image import - < ../demo.tar; corten apply -f ../demo.yaml; corten apply -f ../pods.yaml")?;
    for port in [30080, 9090, 8080] {
        shows(
            host,
            &format!("{CURL} 127.0.0.1:{port}"),
            &["hello from demo-"],
        )?;
    }
    shows(host, &format!("{CURL} 127.0.0.1:8088/log"), &["start"])?;
    let in_pod = "corten kubectl exec db --";
    let by_name = "ip=$(nslookup -type=a demo.default.svc.cluster.local | sed -n \"s/^Address: //p\"); wget -qO- $ip";
    shows(
        host,
        &format!("{in_pod} sh -c '{by_name}'"),
        &["hello from demo-"],
    )?;
    shows(
        host,
        &format!("{in_pod} nslookup -type=a outside.test"),
        &[ADDRESS],
    )?;

    step("the other commands find the cluster without a flag");
    shows(
        host,
        "corten kubectl logs privileged",
        &["default_privileged_"],
    )?;
    has(&host.run("corten image list")?, &["corten/demo:1"])?;
    has(&host.run("corten status")?, &["Ready", "127.0.0.1:30080"])?;
    has(&host.run("corten why pod/db")?, &["db"])?;
    has(&host.run("cat $(corten kubeconfig)")?, &["127.0.0.1:7443"])?;
    has(
        &host.run("corten kubeconfig create bob")?,
        &["127.0.0.1:7443"],
    )?;
    let forward = format!(
        "corten kubectl port-forward service/demo 7000:80 & trap 'kill $!' EXIT
         {CURL} --retry 30 --retry-delay 1 --retry-connrefused 127.0.0.1:7000"
    );
    has(&host.run(&forward)?, &["hello from demo-"])
}

fn ports(host: &UserHost) -> Result<()> {
    step("the cluster listens only on loopback, and pods cannot reach the host's loopback");
    let listening = host.as_root("ss -Hltn | awk '{print $4}'")?;
    ensure!(
        listening.lines().all(|it| it.starts_with("127.")),
        "{listening}"
    );
    host.as_root(&format!(
        "for at in 127.0.0.1:7001 {ADDRESS}:7002 127.0.0.1:30070; do busybox httpd -p $at -h /etc; done"
    ))?;
    let fetch = "corten kubectl exec db -- timeout 3 wget -qO-";
    has(
        &host.run(&format!("{fetch} {ADDRESS}:7002/subuid"))?,
        &[USER],
    )?;
    host.run(&format!("! {fetch} 10.243.0.1:7001/subuid"))?;

    step("a port that is in use is reported, and published when it is free");
    host.run("corten kubectl create service nodeport busy --tcp 80 --node-port 30070")?;
    shows(host, "corten status", &["not published: 127.0.0.1:30070"])?;
    shows(host, "corten kubectl events", &["PortNotPublished"])?;
    host.as_root("kill $(pgrep -f '^busybox httpd -p 127.0.0.1:30070')")?;
    shows(host, "corten status | tr -s ' '", &["busy 127.0.0.1:30070"])?;
    host.run("corten kubectl delete service busy")?;
    eventually("the port is closed", || {
        host.as_root("[ -z \"$(ss -Hltn sport 30070)\" ]").map(drop)
    })
}

fn pulls(host: &UserHost) -> Result<()> {
    step("images are pulled by a name that the host resolves, and from the host's loopback");
    let registry = host.start_registry(5000)?;
    for (recipe, tag) in [(web("1"), "far:1"), (tools("1"), "near:1")] {
        registry.push(&recipe, tag, host.dir(), |it| host.beside(it))?;
    }
    host.add_mirror("registry.test", "http://outside.test:5000")?;
    host.run(
        "corten kubectl run far --image registry.test/far:1
         corten kubectl run near --image localhost:5000/near:1 --command udp-serve 7777
         corten kubectl expose pod near --type LoadBalancer --protocol UDP --port 7777
         corten kubectl wait --for condition=Ready --timeout 90s pod/far pod/near ||
             { corten kubectl events >&2; exit 1; }",
    )?;
    step("UDP is published too");
    shows(host, "ss -Hlun sport 7777", &["127.0.0.1:7777"])?;
    shows(
        host,
        "printf abc | socat -T 1 - udp:127.0.0.1:7777",
        &["near 3"],
    )
}

fn layers(host: &UserHost) -> Result<()> {
    step("whiteouts and owners of an image hold, and its devices are skipped");
    let script = format!("{ROOT}/e2e/tests/rootless/layers.sh");
    host.as_root(&format!(
        "{script} demo.tar layered 65534; {script} demo.tar high 70000"
    ))?;
    host.run(
        "corten image import ../layered.tar
         corten kubectl run layered --image layered:1 --restart Never --command -- \
             sh -c 'cd /data; stat -c %u owned; find . ! -type d | sort | xargs'",
    )?;
    let files = "65534\n./kept/new ./kept/old ./owned ./replaced/new\n";
    shows(host, "corten kubectl logs layered", &[files])?;
    has(
        &host.run("! corten image import ../high.tar")?,
        &["data/owned", "user ID 70000", "/etc/subuid"],
    )
}

fn strays(host: &UserHost) -> Result<()> {
    step(
        "without cgroups, a container's processes still end with it, and a probe's at its time limit",
    );
    let overrides = r#"{"spec": {"hostPID": true, "containers": [{"name": "c", "image": "corten/demo:1",
        "command": ["sh", "-c", "sleep 7001 & until [ -e /tmp/stop ]; do sleep 0.2; done"],
        "readinessProbe": {"exec": {"command": ["sleep", "7002"]}, "periodSeconds": 1000}}]}}"#;
    host.run(&format!(
        "corten kubectl run stray --image corten/demo:1 --restart Never --overrides '{overrides}'"
    ))?;
    shows(
        host,
        "corten kubectl events --for pod/stray",
        &["timed out"],
    )?;
    eventually("the probe is killed", || {
        host.as_root("! pgrep -fx 'sleep 7002'")
    })?;
    host.as_root("pgrep -fx 'sleep 7001'")?;
    // The exec itself may be killed with the container.
    host.run("corten kubectl exec stray -- touch /tmp/stop || true")?;
    eventually("the orphan is killed", || {
        host.as_root("! pgrep -fx 'sleep 7001'")
    })
    .map(drop)
}

fn refusals(host: &UserHost) -> Result<()> {
    step("what cannot work without root says so");
    host.run("corten apply -f ../refused.yaml")?;
    for (pod, cause) in [
        ("high-user", "user ID 1000650000 does not exist"),
        ("high-group", "group ID 1000650000 does not exist"),
        ("own-users", "a rootless node cannot"),
        ("loop-device", "a rootless node has no loop devices"),
    ] {
        shows(
            host,
            &format!("corten kubectl describe pod {pod}"),
            &[cause],
        )?;
    }
    has(
        &host.run("! corten down --keep-containers")?,
        &["cannot outlive"],
    )
}

fn restarts(host: &UserHost) -> Result<()> {
    // After a restart, the rules of these Services do not fit one nftables transaction of a user namespace.
    host.run(
        r#"for number in $(seq 300); do
             echo "--- {apiVersion: v1, kind: Service, metadata: {name: many-$number},
               spec: {selector: {app: demo}, ports: [{port: 8080}]}}" | sed 's/^--- /---\n/'
           done > many.yaml
           corten apply -f many.yaml"#,
    )?;
    let mut log = "start\n".to_owned();
    for (what, script) in [
        ("down", "true"),
        (
            "a killed launcher",
            "kill -9 $(pgrep -f 'rootless-stage launche[r]')",
        ),
        (
            "a killed node",
            "kill -9 $(pgrep -f 'rootless-stage nod[e]')",
        ),
    ] {
        step(&format!(
            "nothing is left after {what}, and the objects and volumes survive"
        ));
        host.run(&format!("{script}; corten down"))?;
        host.ensure_no_process_or_cgroup()?;
        host.run(UP)?;
        log.push_str("start\n");
        shows(host, &format!("{CURL} 127.0.0.1:8088/log"), &[&log])?;
        shows(host, &format!("{CURL} 127.0.0.1:30080"), &["hello"])?;
    }
    Ok(())
}
