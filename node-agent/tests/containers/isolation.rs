//! Tests of the isolation of containers from the host: user namespaces, read-only mounts and the pause process.

use serde_json::json;

use crate::harness::{Node, first, is_running, pid_of, pod, shell};

/// The output that the container `c` of `pod` has logged so far.
fn log(node: &Node, pod: &str) -> String {
    let path = node.dir.join(format!("logs/test_{pod}_uid-{pod}/c/0.log"));
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.splitn(4, ' ').nth(3));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Waits until the pod's container has logged the line `end`, for at most 20 s, and returns its output.
async fn whole_log(node: &Node, pod: &str) -> String {
    for _ in 0..400 {
        if log(node, pod).contains("end\n") {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    log(node, pod)
}

/// Mounts a tmpfs with `nosuid`, `nodev` and `noexec`, as on a hardened host.
fn mount_memory(at: &std::path::Path) {
    use nix::mount::MsFlags;
    std::fs::create_dir_all(at).expect("a directory");
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    nix::mount::mount(Some("none"), at, Some("tmpfs"), flags, None::<&str>).expect("a mount");
}

fn status_line(pid: i32, name: &str) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a process");
    let mut lines = status.lines().filter_map(|line| line.strip_prefix(name));
    let line = lines.next().expect("the line");
    line.split_whitespace().next().expect("a value").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn root_in_a_user_namespace_is_unprivileged_on_the_host() {
    let node = Node::new("users");
    let line = "set -e; cat /proc/self/uid_map; stat -c '%u %n' /bin/busybox /etc/hosts /data; hostname new; \
                echo x > /data/own; chown 1000 /data/own; echo y > /tmp/root; cat /proc/sys/net/ipv4/ip_unprivileged_port_start; \
                echo 5 > /proc/sys/net/ipv4/ip_unprivileged_port_start && echo unmasked; ls /proc/1/root || echo closed; echo x > /secret/x || echo read-only; echo end; sleep 1000";
    let mut container = shell("c", line);
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"},
        {"name": "secret", "mountPath": "/secret", "readOnly": true}]);
    container["securityContext"] =
        json!({"procMount": "Unmasked", "capabilities": {"add": ["SYS_ADMIN", "NET_ADMIN"]}});
    let spec = json!({
        "hostUsers": false,
        "shareProcessNamespace": true,
        "securityContext": {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "7"},
            {"name": "kernel.shm_rmid_forced", "value": "1"}]},
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": "secret", "emptyDir": {}}],
        "containers": [container],
    });
    let pod = pod("users", spec);
    let secret = node.dir.join("data/pods/uid-users/volumes/secret");
    mount_memory(&secret);
    let worker = node.start(&pod);
    node.wait(&pod, "running", is_running).await;
    let pid = pid_of(&node, &pod, "c", 0);
    let log = whole_log(&node, "users").await;
    let words: Vec<&str> = log.split_whitespace().collect();
    let (map, rest) = words.split_at(3.min(words.len()));
    assert_eq!(map, ["0", "65536", "65536"], "{log}");
    let owners = ["0", "/bin/busybox", "0", "/etc/hosts", "0", "/data"];
    assert_eq!(rest[..6], owners, "{log}");
    assert_eq!(rest[6..8], ["7", "unmasked"], "{log}");
    assert!(log.contains("end\n"), "{log}");
    assert!(
        log.contains("closed\n") && log.contains("read-only\n"),
        "{log}"
    );
    assert_eq!(status_line(pid, "Uid:"), "65536");
    let dir = node.context.paths.pod_dir("uid-users");
    let target = corten_node_agent::container::runtime::container_of(&dir, "uid-users", "c", 0);
    let command = ["cat", "/proc/self/uid_map"].map(str::to_owned);
    let output = node.context.runtime.exec_sync(&target, &command, None);
    let output = output.await.expect("exec").expect("an end");
    assert!(output.output.contains("65536"), "{output:?}");
    // Files in volumes are stored with the user IDs as seen inside the container, so that another pod can use them.
    let owner = |path: &str| {
        let path = node.dir.join("data/pods/uid-users").join(path);
        std::os::unix::fs::MetadataExt::uid(&path.metadata().expect("a file"))
    };
    assert_eq!(owner("volumes/data/own"), 1000);
    assert_eq!(owner("containers/c/0/upper/tmp/root"), 65_536);
    nix::mount::umount2(&secret, nix::mount::MntFlags::MNT_DETACH).expect("unmounted");
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_below_a_recursively_read_only_mount_is_read_only() {
    let node = Node::new("rro");
    let below = node.dir.join("data/pods/uid-rro/volumes/data/below");
    mount_memory(&below);
    let line = "for way in /plain /all; do touch $way/below/x && echo $way is open; done; touch /all/x; true";
    let mut container = shell("c", line);
    let mount = |path: &str, below: &str| json!({"name": "data", "mountPath": path, "readOnly": true, "recursiveReadOnly": below});
    container["volumeMounts"] = json!([mount("/plain", "Disabled"), mount("/all", "Enabled")]);
    let spec = json!({"restartPolicy": "Never", "containers": [container],
        "volumes": [{"name": "data", "emptyDir": {}}]});
    let pod = pod("rro", spec);
    let worker = node.start(&pod);
    let over = |s: &k8s_openapi::api::core::v1::PodStatus| s.phase.as_deref() == Some("Succeeded");
    node.wait(&pod, "succeeded", over).await;
    let log = log(&node, "rro");
    assert!(log.contains("/plain is open"), "{log}");
    assert!(!log.contains("/all is open"), "{log}");
    assert_eq!(log.matches("Read-only file system").count(), 2, "{log}");
    nix::mount::umount2(&below, nix::mount::MntFlags::MNT_DETACH).expect("unmounted");
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_dir_keeps_the_restrictions_of_its_disk_except_noexec() {
    let node = Node::new("noexec");
    let volume = node.dir.join("data/pods/uid-noexec/volumes/data");
    mount_memory(&volume);
    let line =
        "cp /bin/busybox /data; /data/busybox grep ' /data ' /proc/mounts; echo end; sleep 1000";
    let mut container = shell("c", line);
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let spec = json!({"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]});
    let pod = pod("noexec", spec);
    let worker = node.start(&pod);
    node.wait(&pod, "running", is_running).await;
    let log = whole_log(&node, "noexec").await;
    nix::mount::umount2(&volume, nix::mount::MntFlags::MNT_DETACH).expect("unmounted");
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
    assert!(log.contains("tmpfs rw,nosuid,nodev,"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsupported_mount_option_prevents_the_start() {
    let node = Node::new("asked");
    let mut container = shell("c", "sleep 1000");
    container["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/d", "recursiveReadOnly": "Enabled"}]);
    let spec = json!({"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]});
    let pod = pod("asked", spec);
    let worker = node.start(&pod);
    let status = node
        .wait(&pod, "refused", |status| {
            let waiting = first(status).state.as_ref().and_then(|s| s.waiting.clone());
            waiting.and_then(|w| w.reason).as_deref() == Some("CreateContainerConfigError")
        })
        .await;
    let message = first(&status)
        .state
        .clone()
        .and_then(|s| s.waiting?.message);
    let message = message.unwrap_or_default();
    assert!(message.contains("but it is not read-only"), "{message}");
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_debugger_in_a_shared_process_namespace_finds_nothing_of_the_host() {
    let node = Node::new("shared");
    let line = "ls /proc/1/root | wc -l; grep -E '^(Uid|CapPrm|CapEff)' /proc/1/status; \
                for kind in net ipc uts; do test $(readlink /proc/1/ns/$kind) = $(readlink /proc/self/ns/$kind) && echo $kind; done; \
                echo end; sleep 1000";
    let mut container = shell("c", line);
    container["securityContext"] = json!({"capabilities": {"add": ["SYS_PTRACE"]}});
    let spec = json!({"shareProcessNamespace": true, "containers": [container]});
    let pod = pod("shared", spec);
    let worker = node.start(&pod);
    node.wait(&pod, "running", is_running).await;
    let log = whole_log(&node, "shared").await;
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines[0], "0", "{log}");
    assert!(lines[1].contains("65535"), "{log}");
    assert!(
        lines[2..4]
            .iter()
            .all(|line| line.ends_with("\t0000000000000000")),
        "{log}"
    );
    assert_eq!(lines[4..7], ["net", "ipc", "uts"], "{log}");
    // The pause binary, which `/proc/1/exe` leads to, must be on a read-only mount. Otherwise a container could
    // overwrite it once the pause process is gone.
    let program = node.dir.join("run/pods/uid-shared/exe");
    let flags = nix::sys::statvfs::statvfs(&program)
        .expect("a mount")
        .flags();
    assert!(flags.contains(nix::sys::statvfs::FsFlags::ST_RDONLY));
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_do_not_swap_with_or_without_a_limit() {
    let node = Node::new("swap");
    let mut limited = shell("limited", "sleep 1000");
    limited["resources"] = json!({"limits": {"memory": "32Mi"}});
    let pod = pod(
        "swap",
        json!({"containers": [shell("c", "sleep 1000"), limited]}),
    );
    let worker = node.start(&pod);
    node.wait(&pod, "running", is_running).await;
    let group = node.context.paths.pod_cgroup(&pod);
    let containers = node.context.cgroups.children(&group);
    assert_eq!(containers.len(), 2);
    for container in containers {
        node.assert_no_swap(&format!("{group}/{container}"));
    }
    node.assert_no_swap(&group);
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_may_not_make_device_nodes_cannot_open_those_of_its_image() {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
    let node = Node::new("nodev");
    let null = node.dir.join("image/null");
    let kind = FileType::CharacterDevice;
    mknodat(CWD, &null, kind, Mode::RUSR, makedev(1, 3)).expect("a device node");
    let line = "exec 2> /dev/null; test -c /null && echo present; cat /null && echo open; \
                touch /new && echo writable; echo end; sleep 1000";
    for (name, context, wanted) in [
        ("plain", json!({}), "present\nopen\nwritable\nend\n"),
        (
            "dropped",
            json!({"capabilities": {"drop": ["MKNOD"]}}),
            "present\nwritable\nend\n",
        ),
        (
            "fixed",
            json!({"capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": true}),
            "present\nend\n",
        ),
    ] {
        let mut container = shell("c", line);
        container["securityContext"] = context;
        let pod = pod(name, json!({"containers": [container]}));
        let worker = node.start(&pod);
        node.wait(&pod, "running", is_running).await;
        assert_eq!(whole_log(&node, name).await, wanted, "{name}");
        node.delete(&worker, &pod, 1).await;
    }
    node.clean_up();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_owner_of_a_volumes_files_is_a_user_of_the_pods_own_namespace() {
    let node = Node::with_volumes("file-owner");
    let mut container = shell("c", "cat /v/mine && ! cat /v/other");
    container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let name = json!({"fieldPath": "metadata.name"});
    let items =
        json!([{"path": "mine", "fieldRef": name}, {"path": "other", "fieldRef": name, "user": 7}]);
    let spec = json!({
        "hostUsers": false,
        "restartPolicy": "Never",
        "securityContext": {"runAsUser": 1000},
        "volumes": [{"name": "v", "downwardAPI": {"defaultUser": 1000, "defaultMode": 0o400, "items": items}}],
        "containers": [container],
    });
    let pod = pod("file-owner", spec);
    let worker = node.start(&pod);
    node.wait(&pod, "succeeded", |status| {
        status.phase.as_deref() == Some("Succeeded")
    })
    .await;
    node.delete(&worker, &pod, 1).await;
    node.clean_up();
}
