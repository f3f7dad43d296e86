//! Regression tests for the verbs.

use super::*;
use crate::access::authz::live::ClusterAuthorizer;
use crate::access::user::User;
use crate::objects::Change;
use crate::storage::{Committed, Txn};
use crate::testing::pod;

/// Allows jane one verb on Leases.
fn allow_on_leases(live: &ClusterAuthorizer, verb: &str) {
    live.apply(
        "clusterroles",
        Change::Set(json!({"metadata": {"name": "r"}, "rules": [
            {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": [verb]}]})),
    );
    live.apply(
        "clusterrolebindings",
        Change::Set(json!({"metadata": {"name": "r"},
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "jane"}]})),
    );
}

#[tokio::test]
async fn a_put_that_creates_requires_the_create_permission() {
    for (verb, code) in [("update", 403), ("create", 201)] {
        let api = TestApi::start().await;
        allow_on_leases(api.registry.authorizer(), verb);
        let jane = Context::new(Arc::new(User::authenticated("jane", Vec::<String>::new())));
        let target = Target::of("coordination.k8s.io", "leases", "default", "l").unwrap();
        let lease = json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": "me"}});
        let put = api.registry.update(&jane, &target, lease).await;
        let put = put.map_or_else(|status| status.code(), |reply| reply.code);
        assert_eq!(put, code, "{verb}");
        let found = api.registry.get(&target, None).await;
        assert_eq!(found.is_ok(), code == 201);
    }
}

#[tokio::test]
async fn an_undecryptable_secret_does_not_stop_the_caches() {
    let channel = corten_store_services::memory::channel();
    let endpoints = || crate::storage::Endpoints::in_process(channel.clone());
    let api = TestApi::on(endpoints()).await;
    // This value looks like a Secret that was encrypted with a lost key. A store handle without an encryption key
    // writes it verbatim.
    let sealed =
        bytes::Bytes::from_static(b"k8s:enc:corten:v1:123456789012 and what nobody can open");
    let txn = Txn::create("/registry/secrets/default/lost", sealed, None);
    let committed = Store::new(endpoints(), None).commit(&txn).await.unwrap();
    assert!(matches!(committed, Committed::Applied(_)));
    let secret = json!({"metadata": {"name": "z"}, "stringData": {"a": "b"}});
    api.create("", "secrets", "default", secret).await;
    // The watch cache keeps following the store after the undecryptable value, both for Secrets and for other
    // resources.
    api.get("", "secrets", "default", "z").await;
    api.create("", "configmaps", "default", config_map("a", json!({})))
        .await;
    api.get("", "configmaps", "default", "a").await;
    // A new API server loads the other Secrets, and reports an error only for the undecryptable Secret.
    let second = TestApi::on_used(endpoints());
    second.get("", "secrets", "default", "z").await;
    second.get("", "configmaps", "default", "a").await;
    let lost = Target::of("", "secrets", "default", "lost").unwrap();
    let context = Context::internal();
    let options = DeleteOptions::default();
    let refused = second.registry.delete(&context, &lost, &options).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), 500);
    assert!(refused.message.contains("cannot be decrypted"), "{refused}");
}

#[tokio::test]
async fn a_gated_pod_cannot_be_bound() {
    let api = TestApi::start().await;
    let mut gated = pod("a");
    gated["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
    api.create("", "pods", "default", gated).await;
    let binding = Target {
        subresource: "binding".to_owned(),
        ..Target::of("", "pods", "default", "a").unwrap()
    };
    let to = json!({"metadata": {"name": "a"}, "target": {"kind": "Node", "name": "n1"}});
    let refused = api
        .registry
        .create(&Context::internal(), &binding, to)
        .await
        .unwrap_err();
    assert!(refused.is(&Reason::Conflict), "{refused}");
    assert!(refused.message.contains("schedulingGates"), "{refused}");
    let read = api.get("", "pods", "default", "a").await;
    assert_eq!(read["spec"]["nodeName"], Value::Null);
}

#[tokio::test]
async fn an_evicted_pod_has_the_disruption_target_condition() {
    let api = TestApi::start().await;
    for (name, dry) in [("a", true), ("b", false)] {
        let mut held = pod(name);
        held["metadata"]["finalizers"] = json!(["example.com/x"]);
        let created = api.create("", "pods", "default", held).await;
        let eviction = Target {
            subresource: "eviction".to_owned(),
            ..Target::of("", "pods", "default", name).unwrap()
        };
        let revision = &created["metadata"]["resourceVersion"];
        let body = json!({
            "metadata": {"name": name},
            "deleteOptions": {"preconditions": {"resourceVersion": revision}, "dryRun": if dry { vec!["All"] } else { vec![] }},
        });
        let context = Context::internal();
        let evicted = api.registry.create(&context, &eviction, body).await;
        evicted.unwrap();
        let read = api.get("", "pods", "default", name).await;
        let target = read["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|condition| condition["type"] == "DisruptionTarget");
        let Some(target) = target else {
            assert!(dry, "{read}");
            continue;
        };
        assert!(!dry, "{read}");
        assert_eq!(
            (&target["status"], &target["reason"]),
            (&json!("True"), &json!("EvictionByEvictionAPI"))
        );
        assert!(read["metadata"]["deletionTimestamp"].is_string());
    }
}

#[tokio::test]
async fn a_new_node_has_the_not_ready_taint() {
    let api = TestApi::start().await;
    let taint = json!({"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"});
    let own = json!({"key": "a", "effect": "NoExecute"});
    for (name, spec, expected) in [
        ("n1", json!(null), json!([taint])),
        ("n2", json!({"taints": [own]}), json!([own, taint])),
        ("n3", json!({"taints": [taint]}), json!([taint])),
    ] {
        let node = json!({"metadata": {"name": name}, "spec": spec});
        let created = api.create("", "nodes", "", node).await;
        assert_eq!(created["spec"]["taints"], expected);
    }
}

#[tokio::test]
async fn a_sparse_body_can_finalize_a_namespace() {
    let api = TestApi::start().await;
    let namespace = Target::of("", "namespaces", "", "gone").unwrap();
    let context = Context::internal();
    api.create("", "namespaces", "", json!({"metadata": {"name": "gone"}}))
        .await;
    let options = DeleteOptions::default();
    api.registry
        .delete(&context, &namespace, &options)
        .await
        .unwrap();
    let finalize = Target {
        subresource: "finalize".to_owned(),
        ..namespace.clone()
    };
    let sparse = json!({"metadata": {"name": "gone"}, "spec": {"finalizers": []}});
    let finalized = api.registry.update(&context, &finalize, sparse).await;
    finalized.unwrap();
    let found = api.registry.get(&namespace, None).await;
    assert_eq!(found.unwrap_err().code(), 404);
}

#[tokio::test]
async fn an_apply_that_creates_requires_the_create_permission() {
    for (verb, code) in [("patch", 403), ("create", 201)] {
        let api = TestApi::start().await;
        allow_on_leases(api.registry.authorizer(), verb);
        let jane = Context::new(Arc::new(User::authenticated("jane", Vec::<String>::new())));
        let target = Target::of("coordination.k8s.io", "leases", "default", "l").unwrap();
        let lease = b"apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: l}\n";
        let applied = api
            .registry
            .patch(&jane, &target, PatchKind::Apply, lease)
            .await;
        let applied = applied.map_or_else(|status| status.code(), |reply| reply.code);
        assert_eq!(applied, code, "{verb}");
        assert_eq!(api.registry.get(&target, None).await.is_ok(), code == 201);
    }
}

#[tokio::test]
async fn concurrent_patches_of_one_object_all_succeed() {
    let api = TestApi::start().await;
    api.create("", "configmaps", "default", config_map("a", json!({})))
        .await;
    let patch = async |i: usize| {
        let patch = json!({"data": {"a": i.to_string()}}).to_string();
        api.registry
            .patch(
                &Context::internal(),
                &maps("a"),
                PatchKind::Merge,
                patch.as_bytes(),
            )
            .await
    };
    futures::future::try_join_all((0..70).map(patch))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_node_cannot_choose_its_pod_cidrs() {
    let api = TestApi::start().await;
    let user = crate::access::user::User::authenticated("system:node:n1", ["system:nodes"]);
    let node = Context::new(Arc::new(user));
    let target = Target::of("", "nodes", "", "n1").unwrap();
    let register = async |spec: Value| {
        let object = json!({"metadata": {"name": "n1"}, "spec": spec});
        api.registry
            .create(&node, &target.named(""), object)
            .await
            .map(drop)
            .map_err(|status| status.code())
    };
    let patch = async |context: &Context, spec: Value| {
        let patch = json!({"spec": spec}).to_string();
        let patched = api
            .registry
            .patch(context, &target, PatchKind::Merge, patch.as_bytes());
        patched.await.map(drop).map_err(|status| status.code())
    };
    assert_eq!(
        register(json!({"podCIDR": "198.51.100.0/24"})).await,
        Err(403)
    );
    assert_eq!(
        register(json!({"podCIDRs": ["198.51.100.0/24"]})).await,
        Err(403)
    );
    assert_eq!(register(json!({})).await, Ok(()));
    let assigned = json!({"podCIDR": "10.244.0.0/24"});
    assert_eq!(patch(&node, assigned.clone()).await, Err(403));
    assert_eq!(patch(&Context::internal(), assigned).await, Ok(()));
    let second_family = json!({"podCIDRs": ["10.244.0.0/24", "2001:db8::/64"]});
    assert_eq!(patch(&node, second_family).await, Err(403));
    assert_eq!(patch(&node, json!({"unschedulable": true})).await, Ok(()));
}

#[tokio::test]
async fn the_errors_of_a_patch_do_not_show_a_node_the_pods_of_others() {
    let api = TestApi::start().await;
    let container = json!({"name": "c", "image": "i", "env": [{"name": "A", "value": "marker"}]});
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"nodeName": "b", "containers": [container]}});
    api.create("", "pods", "default", pod).await;
    let node = Context::new(Arc::new(User::authenticated(
        "system:node:a",
        ["system:nodes"],
    )));
    let target = Target::resolve("", "v1", "pods", "default", "p", "status").unwrap();
    for (kind, patch) in [
        (PatchKind::Merge, json!({"status": {"phase": 1}})),
        (
            PatchKind::Json,
            json!([{"op": "test", "path": "/spec/containers/0/image", "value": "other"}]),
        ),
    ] {
        let patch = patch.to_string();
        let refused = api
            .registry
            .patch(&node, &target, kind, patch.as_bytes())
            .await
            .unwrap_err();
        assert_eq!(refused.code(), 403, "{}", refused.message);
        assert!(!refused.message.contains("marker"), "{}", refused.message);
    }
}

#[tokio::test]
async fn an_admitted_create_is_stored_only_while_its_namespace_is_active() {
    use crate::registry::admission::namespace::commit_while_active;
    let api = TestApi::start().await;
    api.create("", "namespaces", "", json!({"metadata": {"name": "n"}}))
        .await;
    let namespace = Target::of("", "namespaces", "", "n").unwrap();
    let store = &api.registry.store;
    // Each create is committed right after the namespace is changed in the store, before the watch cache can have seen
    // the change.
    for (name, phase, code) in [
        ("a", Some("Active"), None),
        ("b", Some("Terminating"), Some(403)),
        ("c", None, Some(404)),
    ] {
        let key = namespace.store_key();
        let revision = store.get(&key).await.unwrap().unwrap().mod_revision;
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}, "status": {"phase": phase}});
        let change = match phase {
            Some(_) => Txn::update(&key, object.to_string().into(), revision, None),
            None => Txn::delete(&key, revision),
        };
        let target = Target::of("", "configmaps", "n", name).unwrap();
        let create = Txn::create(
            &target.store_key(),
            config_map(name, json!({})).to_string().into(),
            None,
        );
        let (changed, created) = tokio::join!(
            store.commit(&change),
            commit_while_active(&api.registry, &target, create)
        );
        changed.unwrap();
        assert_eq!(created.err().map(|status| status.code()), code, "{name}");
        assert_eq!(
            store.get(&target.store_key()).await.unwrap().is_some(),
            code.is_none()
        );
    }
}

#[test]
fn selectors_have_a_limited_number_of_requirements() {
    let target = Target::of("", "pods", "default", "").unwrap();
    for (count, is_accepted) in [(100, true), (101, false)] {
        let labels = Vec::from_iter((0..count).map(|it| format!("!k{it}"))).join(",");
        let selection = crate::registry::read::selection(&target, &labels, "");
        assert_eq!(selection.is_ok(), is_accepted);
    }
}

// The answer was 403, and Flux takes only a 404 as the sign that the role must be applied first.
#[tokio::test]
async fn binding_a_missing_role_without_the_verb_bind_reports_the_role_as_not_found() {
    let api = TestApi::start().await;
    let jane = Context::new(Arc::new(User::authenticated("jane", Vec::<String>::new())));
    let target = Target::of("rbac.authorization.k8s.io", "rolebindings", "default", "").unwrap();
    let binding =
        json!({"metadata": {"name": "b"}, "roleRef": {"kind": "Role", "name": "missing"}});
    let refusal = api
        .registry
        .create(&jane, &target, binding)
        .await
        .unwrap_err();
    assert_eq!(refusal.code(), 404);
    assert!(
        refusal.message.ends_with(r#""missing" not found"#),
        "{refusal:?}"
    );
}
