//! Tests of pod volumes with an in-memory source of API objects: content, atomic updates, file modes, optional sources,
//! and error messages.

use std::os::unix::fs::PermissionsExt;

use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use parking_lot::Mutex;
use serde_json::json;

use super::*;
use crate::traits::SourceError;

#[derive(Default)]
struct Objects {
    maps: Mutex<BTreeMap<String, ConfigMap>>,
}

#[async_trait]
impl ObjectSource for Objects {
    async fn runtime_handler(&self, class: &str) -> Result<String, SourceError> {
        Err(SourceError::NotFound {
            kind: "runtimeclass",
            name: class.to_owned(),
        })
    }

    async fn config_map(
        &self,
        _namespace: &str,
        name: &str,
    ) -> Result<Arc<ConfigMap>, SourceError> {
        let found = self.maps.lock().get(name).cloned();
        found.map(Arc::new).ok_or_else(|| SourceError::NotFound {
            kind: "configmap",
            name: name.to_owned(),
        })
    }

    async fn secret(&self, _namespace: &str, name: &str) -> Result<Arc<Secret>, SourceError> {
        Err(SourceError::NotFound {
            kind: "secret",
            name: name.to_owned(),
        })
    }

    async fn service_account_token(
        &self,
        _pod: &PodRef,
        account: &str,
        _audiences: &[String],
        seconds: i64,
    ) -> Result<TokenRequest, SourceError> {
        let status = json!({"token": format!("token-of-{account}"), "expirationTimestamp": "2030-01-01T00:00:00Z"});
        let request = json!({"metadata": {}, "spec": {"audiences": [], "expirationSeconds": seconds}, "status": status});
        Ok(serde_json::from_value(request).expect("token request"))
    }
}

pub(crate) fn request(dir: &Path, volumes: serde_json::Value) -> VolumeRequest {
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "u", "labels": {"b": "2", "a": "1\"x"}},
        "spec": {"containers": [], "volumes": volumes},
    }))
    .expect("pod");
    VolumeRequest {
        pod_ref: PodRef::of(&pod),
        pod: Arc::new(pod),
        pod_dir: dir.to_owned(),
        pod_ips: Vec::new(),
        host_ips: Vec::new(),
        node_name: "n".to_owned(),
        node_allocatable: BTreeMap::new(),
        stopping: CancellationToken::new(),
    }
}

fn map(data: serde_json::Value) -> ConfigMap {
    serde_json::from_value(json!({"metadata": {"name": "m"}, "data": data})).expect("map")
}

#[tokio::test]
async fn a_config_map_is_shown_and_updated_whole() {
    let dir = tempfile::tempdir().expect("temp dir");
    let objects = Arc::new(Objects::default());
    objects
        .maps
        .lock()
        .insert("m".to_owned(), map(json!({"a": "1", "gone": "x"})));
    let volumes = Volumes::new(Arc::clone(&objects) as Arc<dyn ObjectSource>);
    let request = request(
        dir.path(),
        json!([{"name": "v", "configMap": {"name": "m", "defaultMode": 0o400}}]),
    );
    let prepared = volumes.setup(&request).await.expect("setup");
    let root = &prepared["v"].host_path;
    assert!(prepared["v"].read_only);
    assert_eq!(std::fs::read_to_string(root.join("a")).expect("file"), "1");
    assert_eq!(
        std::fs::metadata(root.join("a"))
            .expect("stat")
            .permissions()
            .mode()
            & 0o777,
        0o400
    );
    let first = std::fs::read_link(root.join("..data")).expect("version");
    volumes.refresh(&request).await.expect("refresh");
    assert_eq!(
        std::fs::read_link(root.join("..data")).expect("version"),
        first,
        "nothing changed"
    );
    objects
        .maps
        .lock()
        .insert("m".to_owned(), map(json!({"a": "2", "new": "y"})));
    volumes.refresh(&request).await.expect("refresh");
    assert_eq!(std::fs::read_to_string(root.join("a")).expect("file"), "2");
    assert_eq!(
        std::fs::read_to_string(root.join("new")).expect("file"),
        "y"
    );
    assert!(root.join("gone").symlink_metadata().is_err() && !root.join(first).exists());
    volumes
        .teardown(&request.pod_ref, dir.path())
        .await
        .expect("teardown");
    assert!(!dir.path().join("volumes").exists());
}

#[tokio::test]
async fn downward_labels_and_tokens_are_projected_into_memory() {
    let dir = tempfile::tempdir().expect("temp dir");
    let volumes = Volumes::new(Arc::new(Objects::default()));
    let sources = json!([
        {"serviceAccountToken": {"path": "token", "expirationSeconds": 600}},
        {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
        {"configMap": {"name": "absent", "optional": true}},
    ]);
    let request = request(
        dir.path(),
        json!([{"name": "v", "projected": {"sources": sources}}]),
    );
    let prepared = volumes.setup(&request).await.expect("setup");
    let root = &prepared["v"].host_path;
    assert_eq!(
        std::fs::read_to_string(root.join("token")).expect("token"),
        "token-of-default"
    );
    assert_eq!(
        std::fs::read_to_string(root.join("labels")).expect("labels"),
        "a=\"1\\\"x\"\nb=\"2\""
    );
    assert!(is_file_system(root), "secrets never touch the disk");
    volumes
        .teardown(&request.pod_ref, dir.path())
        .await
        .expect("teardown");
}

#[tokio::test]
async fn missing_objects_and_unsupported_volume_types_are_reported() {
    let dir = tempfile::tempdir().expect("temp dir");
    let volumes = Volumes::new(Arc::new(Objects::default()));
    for (volume, expected) in [
        (
            json!({"name": "v", "secret": {"secretName": "s"}}),
            "secret \"s\" not found",
        ),
        (
            json!({"name": "v", "fc": {"lun": 1}}),
            "volume type \"fc\" is not supported",
        ),
        (
            json!({"name": "v", "hostPath": {"path": "/proc/version", "type": "Directory"}}),
            "is not a directory",
        ),
    ] {
        let error = volumes
            .setup(&request(dir.path(), json!([volume])))
            .await
            .expect_err("refused")
            .to_string();
        assert!(
            error.contains(expected)
                && error.starts_with("MountVolume.SetUp failed for volume \"v\" : "),
            "{error}"
        );
    }
}

#[tokio::test]
async fn one_missing_object_does_not_stop_the_renewal_of_the_others() {
    let dir = tempfile::tempdir().expect("temp dir");
    let objects = Arc::new(Objects::default());
    let put = |name: &str, value: &str| {
        let map = map(json!({"key": value}));
        objects.maps.lock().insert(name.to_owned(), map);
    };
    put("a", "1");
    put("b", "1");
    let volumes = Volumes::new(Arc::clone(&objects) as Arc<dyn ObjectSource>);
    let request = request(
        dir.path(),
        json!([{"name": "first", "configMap": {"name": "a"}}, {"name": "second", "configMap": {"name": "b"}}]),
    );
    let prepared = volumes.setup(&request).await.expect("setup");
    objects.maps.lock().remove("a");
    put("b", "2");
    let error = volumes.refresh(&request).await.expect_err("one is gone");
    assert_eq!(
        error.to_string(),
        "MountVolume.SetUp failed for volume \"first\" : configmap \"a\" not found"
    );
    let renewed = prepared["second"].host_path.join("key");
    assert_eq!(std::fs::read_to_string(renewed).expect("file"), "2");
}

#[tokio::test]
async fn an_agent_restart_keeps_the_mode_that_a_pod_gave_its_empty_dir() {
    let dir = tempfile::tempdir().expect("temp dir");
    let mut request = request(
        dir.path(),
        json!([{"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]),
    );
    let access = |path: &Path| {
        use std::os::unix::fs::MetadataExt;
        let meta = std::fs::metadata(path).expect("stat");
        (meta.mode() & 0o7777, meta.gid())
    };
    for (group, fresh) in [(None, (0o777, 0)), (Some(2000), (0o2777, 2000))] {
        let pod = Arc::make_mut(&mut request.pod);
        pod.spec.as_mut().expect("spec").security_context =
            serde_json::from_value(json!({"fsGroup": group})).expect("context");
        for (name, sticky) in [("disk", 0), ("memory", 0o1000)] {
            let volumes = Volumes::new(Arc::new(Objects::default()));
            let path = volumes.setup(&request).await.expect("setup")[name]
                .host_path
                .clone();
            assert_eq!(access(&path), (fresh.0 | sticky, fresh.1), "{name}");
            set_mode(&path, 0o700).expect("the pod's own choice");
            std::os::unix::fs::chown(&path, Some(1000), Some(1000)).expect("chown");
            let restarted = Volumes::new(Arc::new(Objects::default()));
            restarted.setup(&request).await.expect("setup again");
            assert_eq!(access(&path), (0o700, 1000), "{name}");
        }
        let volumes = Volumes::new(Arc::new(Objects::default()));
        volumes
            .teardown(&request.pod_ref, dir.path())
            .await
            .expect("teardown");
    }
}

#[tokio::test]
async fn an_empty_dir_has_its_mode_and_the_bits_that_fs_group_adds() {
    let dir = tempfile::tempdir().expect("temp dir");
    for (mode, group, expected) in [
        (0o750, None, 0o750),
        (0o1777, None, 0o1777),
        (0o1700, Some(2000), 0o3770),
    ] {
        let volumes = json!([
            {"name": "disk", "emptyDir": {"mode": mode}},
            {"name": "memory", "emptyDir": {"medium": "Memory", "mode": mode}},
        ]);
        let mut request = request(dir.path(), volumes);
        let pod = Arc::make_mut(&mut request.pod);
        pod.spec.as_mut().expect("spec").security_context =
            serde_json::from_value(json!({"fsGroup": group})).expect("context");
        let service = Volumes::new(Arc::new(Objects::default()));
        for (name, volume) in service.setup(&request).await.expect("setup") {
            let found = volume.host_path.metadata().expect("stat").permissions();
            assert_eq!(found.mode() & 0o7777, expected, "{name}");
        }
        service
            .teardown(&request.pod_ref, dir.path())
            .await
            .expect("teardown");
    }
}

#[tokio::test]
async fn a_file_and_its_link_belong_to_the_user_of_the_item_or_else_of_the_volume() {
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().expect("temp dir");
    let objects = Objects::default();
    objects
        .maps
        .lock()
        .insert("m".to_owned(), map(json!({"a": "1"})));
    let items = json!([{"key": "a", "path": "own", "user": 7}, {"key": "a", "path": "plain"}]);
    let sources = json!([
        {"configMap": {"name": "m"}},
        {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}, "user": 0}]}},
        {"serviceAccountToken": {"path": "token", "user": 9}},
    ]);
    let volumes = json!([
        {"name": "map", "configMap": {"name": "m", "defaultUser": 5, "items": items}},
        {"name": "all", "projected": {"defaultUser": 6, "sources": sources}},
    ]);
    let request = request(dir.path(), volumes);
    let service = Volumes::new(Arc::new(objects));
    let prepared = service.setup(&request).await.expect("setup");
    for (volume, name, user, mode) in [
        ("map", "own", 7, 0o644),
        ("map", "plain", 5, 0o644),
        ("all", "a", 6, 0o644),
        ("all", "name", 0, 0o644),
        ("all", "token", 9, 0o600),
    ] {
        let path = prepared[volume].host_path.join(name);
        let file = path.metadata().expect("a file");
        assert_eq!((file.uid(), file.mode() & 0o777), (user, mode), "{name}");
        assert_eq!(
            path.symlink_metadata().expect("a link").uid(),
            user,
            "{name}"
        );
    }
    service
        .teardown(&request.pod_ref, dir.path())
        .await
        .expect("teardown");
}

/// Regression test: service account tokens used to have the same mode as the volume's other files, and to be owned by
/// root.
#[tokio::test]
async fn a_token_is_for_the_user_of_all_containers_and_for_the_group_of_the_pod() {
    use std::os::unix::fs::MetadataExt;
    let run_as = |user: Option<i64>| json!({"name": "c", "securityContext": {"runAsUser": user}});
    let none = || run_as(None);
    for (context, containers, token) in [
        (json!({}), json!([none()]), (0, 0, 0o444)),
        (
            json!({"runAsUser": 1000}),
            json!([none(), none()]),
            (1000, 0, 0o600),
        ),
        (
            json!({"runAsUser": 1000}),
            json!([none(), run_as(Some(7))]),
            (0, 0, 0o444),
        ),
        (
            json!({}),
            json!([run_as(Some(7)), run_as(Some(7))]),
            (7, 0, 0o600),
        ),
        (json!({}), json!([run_as(Some(7)), none()]), (0, 0, 0o444)),
        (json!({"fsGroup": 2000}), json!([none()]), (0, 2000, 0o640)),
        (
            json!({"fsGroup": 2000, "runAsUser": 7}),
            json!([none()]),
            (7, 2000, 0o640),
        ),
    ] {
        let dir = tempfile::tempdir().expect("temp dir");
        let sources = json!([
            {"serviceAccountToken": {"path": "token"}},
            {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        ]);
        let volume =
            json!([{"name": "v", "projected": {"defaultMode": 0o444, "sources": sources}}]);
        let mut request = request(dir.path(), volume);
        let pod = Arc::make_mut(&mut request.pod);
        let spec = pod.spec.as_mut().expect("spec");
        spec.security_context = serde_json::from_value(context.clone()).expect("context");
        spec.containers = serde_json::from_value(containers.clone()).expect("containers");
        let volumes = Volumes::new(Arc::new(Objects::default()));
        let root = volumes.setup(&request).await.expect("setup")["v"]
            .host_path
            .clone();
        let access = |name: &str| {
            let meta = std::fs::metadata(root.join(name)).expect("stat");
            (meta.uid(), meta.gid(), meta.mode() & 0o777)
        };
        assert_eq!(access("token"), token, "{context} {containers}");
        let (other_user, _, other_mode) = access("name");
        assert_eq!(
            (other_user, other_mode),
            (0, 0o444),
            "other files keep theirs"
        );
        volumes
            .teardown(&request.pod_ref, dir.path())
            .await
            .expect("teardown");
    }
}

#[tokio::test]
async fn downward_maps_are_quoted_as_go_does() {
    let dir = tempfile::tempdir().expect("temp dir");
    let items = json!([{"path": "notes", "fieldRef": {"fieldPath": "metadata.annotations"}}]);
    let mut request = request(
        dir.path(),
        json!([{"name": "v", "downwardAPI": {"items": items}}]),
    );
    let text = "हिन्दी ❤\u{fe0f} \u{1b}\u{200b}\u{7}".to_owned();
    Arc::make_mut(&mut request.pod).metadata.annotations = Some([("a".to_owned(), text)].into());
    let volumes = Volumes::new(Arc::new(Objects::default()));
    let root = volumes.setup(&request).await.expect("setup")["v"]
        .host_path
        .clone();
    assert_eq!(
        std::fs::read_to_string(root.join("notes")).expect("notes"),
        "a=\"हिन्दी ❤\u{fe0f} \\x1b\\u200b\\a\""
    );
}

/// Regression test: an `emptyDir` in memory used to be able to hold half of the host's memory, which is the default
/// size of a tmpfs.
#[tokio::test]
async fn volumes_in_memory_hold_no_more_than_the_pod_may_use() {
    let dir = tempfile::tempdir().expect("temp dir");
    let volumes = json!([
        {"name": "plain", "emptyDir": {"medium": "Memory"}},
        {"name": "large", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}},
        {"name": "small", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
    ]);
    let limited = json!([{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]);
    for (containers, sizes) in [
        (limited, [64 << 20, 64 << 20, 1 << 20]),
        (json!([{"name": "c"}]), [256 << 20, 256 << 20, 1 << 20]),
    ] {
        let mut request = request(dir.path(), volumes.clone());
        request.node_allocatable = [("memory".to_owned(), 256 << 20)].into();
        let spec = &mut Arc::make_mut(&mut request.pod).spec;
        spec.as_mut().expect("spec").containers =
            serde_json::from_value(containers).expect("containers");
        let service = Volumes::new(Arc::new(Objects::default()));
        let prepared = service.setup(&request).await.expect("setup");
        for (name, size) in ["plain", "large", "small"].into_iter().zip(sizes) {
            let found = nix::sys::statvfs::statvfs(&prepared[name].host_path).expect("statvfs");
            assert_eq!(found.blocks() * found.fragment_size(), size, "{name}");
        }
        service
            .teardown(&request.pod_ref, dir.path())
            .await
            .expect("teardown");
    }
}

/// Regression test: an `emptyDir` with the medium `HugePages` used to be a plain directory on the disk.
#[tokio::test]
async fn the_medium_huge_pages_is_a_file_system_of_huge_pages() {
    let dir = tempfile::tempdir().expect("temp dir");
    let volumes = json!([{"name": "v", "emptyDir": {"medium": "HugePages"}}]);
    let mut request = request(dir.path(), volumes);
    let service = Volumes::new(Arc::new(Objects::default()));
    let error = service
        .setup(&request)
        .await
        .expect_err("no pages asked for");
    assert!(error.to_string().contains("no resource request"), "{error}");
    let resources = json!({"requests": {"hugepages-2Mi": "4Mi"}});
    let spec = &mut Arc::make_mut(&mut request.pod).spec;
    spec.as_mut().expect("spec").containers =
        serde_json::from_value(json!([{"name": "c", "resources": resources}])).expect("containers");
    let prepared = service.setup(&request).await.expect("setup");
    let found = nix::sys::statfs::statfs(&prepared["v"].host_path).expect("statfs");
    assert_eq!(found.filesystem_type(), nix::sys::statfs::HUGETLBFS_MAGIC);
    assert_eq!(found.block_size(), 2 << 20);
    service
        .teardown(&request.pod_ref, dir.path())
        .await
        .expect("teardown");
}

#[test]
fn volumes_in_memory_are_not_swapped_out_where_the_kernel_can_prevent_it() {
    let dir = tempfile::tempdir().expect("temp dir");
    let flags = MsFlags::empty();
    let probe = mount_options::mount("tmpfs", dir.path(), "tmpfs", flags, "noswap");
    let volume = dir.path().join("v");
    ensure_mounted(&volume, "tmpfs", None, Access::CONTENT).expect("mounted");
    let table = std::fs::read_to_string("/proc/self/mounts").expect("mounts");
    crate::host::mounts::unmount_tree(dir.path()).expect("unmounted");
    let line = table
        .lines()
        .find(|it| it.contains(&*volume.to_string_lossy()));
    assert_eq!(line.expect("listed").contains("noswap"), probe.is_ok());
}

#[tokio::test(start_paused = true)]
async fn only_large_volumes_of_a_namespace_that_has_used_up_its_turns_wait() {
    let objects = Arc::new(Objects::default());
    let large = "x".repeat(turns::SMALL_BYTES);
    objects.maps.lock().extend([
        ("small".to_owned(), map(json!({"a": "1"}))),
        ("large".to_owned(), map(json!({"a": large}))),
    ]);
    let volumes = Volumes::new(objects);
    let set_up = async |namespace: &str, name: &str| {
        let dir = tempfile::tempdir().expect("temp dir");
        // Each source adds a copy of the same key, so a large volume outgrows more than one turn.
        let sources = Vec::from_iter((0..8).map(|copy| {
            json!({"configMap": {"name": name, "items": [{"key": "a", "path": copy.to_string()}]}})
        }));
        let mut request = request(
            dir.path(),
            json!([{"name": "v", "projected": {"sources": sources}}]),
        );
        request.pod_ref.namespace = namespace.into();
        request.pod_ref.uid = format!("{namespace}-{name}");
        let setup = tokio::time::timeout(Duration::from_secs(3600), volumes.setup(&request));
        let prepared = setup.await.ok()?.expect("setup");
        Some(
            std::fs::read(prepared["v"].host_path.join("7"))
                .expect("the last file")
                .len(),
        )
    };
    let turn = volumes.turns.wait("careless", content::POD_BYTES_MAX).await;
    assert_eq!(set_up("careless", "large").await, None);
    assert_eq!(set_up("careless", "small").await, Some(1));
    assert_eq!(set_up("quiet", "large").await, Some(large.len()));
    drop(turn);
    assert_eq!(set_up("careless", "large").await, Some(large.len()));
}

#[tokio::test]
async fn the_volumes_of_a_pod_share_one_size_limit() {
    let dir = tempfile::tempdir().expect("temp dir");
    let objects = Arc::new(Objects::default());
    let fill = |pages: usize| {
        let data = map(json!({"a": "x".repeat(pages * content::PAGE_BYTES)}));
        objects.maps.lock().insert("m".to_owned(), data);
    };
    let volumes = Volumes::new(Arc::clone(&objects) as Arc<dyn ObjectSource>);
    let mut taken = Sizes::default();
    taken.set(
        "other",
        content::POD_BYTES_MAX - 5 * content::PAGE_BYTES - 1000,
    );
    volumes.sizes.lock().insert("u".to_owned(), taken);
    let both = ["v", "w"].map(|name| json!({"name": name, "configMap": {"name": "m"}}));
    let request = request(dir.path(), json!(both));
    fill(3);
    assert_eq!(volumes.setup(&request).await.expect_err("full").volume, "w");
    fill(2);
    volumes.setup(&request).await.expect("both fit");
    volumes.refresh(&request).await.expect("each counts once");
    fill(3);
    assert_eq!(
        volumes.refresh(&request).await.expect_err("full").volume,
        "w"
    );
}

#[tokio::test]
async fn a_refresh_writes_nothing_during_another_or_after_the_teardown() {
    let dir = tempfile::tempdir().expect("temp dir");
    let objects = Arc::new(Objects::default());
    let set = |value: &str| {
        objects
            .maps
            .lock()
            .insert("m".to_owned(), map(json!({"a": value})))
    };
    set("1");
    let volumes = Volumes::new(Arc::clone(&objects) as Arc<dyn ObjectSource>);
    let request = request(
        dir.path(),
        json!([{"name": "v", "configMap": {"name": "m"}}]),
    );
    let file = volumes.setup(&request).await.expect("setup")["v"]
        .host_path
        .join("a");
    set("2");
    let refresh = Arc::clone(&volumes.refreshes.lock()["u"]);
    let running = refresh.running.lock().await;
    volumes.refresh(&request).await.expect("skipped");
    assert_eq!(std::fs::read_to_string(&file).expect("file"), "1");
    drop(running);
    volumes
        .teardown(&request.pod_ref, dir.path())
        .await
        .expect("teardown");
    volumes.refresh(&request).await.expect("skipped");
    assert!(!file.exists());
}
