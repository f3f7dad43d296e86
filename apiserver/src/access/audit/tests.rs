//! Tests of the audit log's policies, stages and file rotation. Logged bodies and the audit webhook are covered by the
//! component tests.

use corten_json::{Value, json};
use http::Method;

use super::policy::Level;
use super::*;
use crate::access::user::User;
use crate::http::request::RequestInfo;

fn info(request: &str) -> Arc<RequestInfo> {
    let (method, uri) = request.split_once(' ').unwrap();
    let method = Method::from_bytes(method.as_bytes()).unwrap();
    Arc::new(RequestInfo::resolve(&method, &uri.parse().unwrap()))
}

fn parse(rules: &str) -> Result<Policy, String> {
    Policy::parse(&format!(
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{rules}]"
    ))
}

/// Returns the audit events that one request produces. `serve` stands for the handler and fills in the request's audit
/// record.
fn events(
    policy: Option<Policy>,
    user: &str,
    request: &str,
    serve: impl FnOnce(&Record),
) -> Vec<Value> {
    let mut log = Log::new(policy);
    let mut queue = log.add_queue(None);
    let arrival = Request {
        id: "id-1".into(),
        uri: "/x".to_owned(),
        source: None,
        user_agent: "kubectl".into(),
        received: jiff::Timestamp::UNIX_EPOCH,
    };
    let record = Record::new(&Arc::new(log), arrival, info(request));
    record.authenticated(&Arc::new(User::authenticated(user, ["dev"])));
    record.received(&info(request));
    serve(&record);
    drop(record);
    std::iter::from_fn(|| serde_json::from_str(&queue.try_recv().ok()?.json).ok()).collect()
}

/// The expected status is what kube-apiserver 1.34.3 logs for a client that leaves while etcd does not answer.
#[test]
fn a_read_whose_client_leaves_is_logged_as_canceled() {
    let logged = events(None, "jane", "GET /api/v1/namespaces/n/secrets/s", |_| {});
    let status =
        json!({"metadata": {}, "status": "Failure", "message": "context canceled", "code": 500});
    assert_eq!(logged[0]["responseStatus"], status);
}

#[test]
fn a_write_is_logged_even_if_its_client_leaves_before_the_response() {
    let logged = events(
        None,
        "jane",
        "PUT /apis/apps/v1/namespaces/n/deployments/d/scale",
        |_| {},
    );
    let [event] = logged.as_slice() else {
        panic!("{logged:?}")
    };
    assert_eq!(
        (&event["verb"], &event["user"]["username"]),
        (&json!("update"), &json!("jane"))
    );
    assert_eq!(
        event["objectRef"],
        json!({"resource": "deployments", "namespace": "n", "name": "d", "apiGroup": "apps", "apiVersion": "v1",
            "subresource": "scale"})
    );
    assert_eq!(event["responseStatus"]["code"], 504);
    assert_eq!(event["responseStatus"]["reason"], "Timeout");
    assert_eq!(
        event["requestReceivedTimestamp"],
        "1970-01-01T00:00:00.000000Z"
    );
}

#[test]
fn each_stage_is_logged_unless_omitted() {
    let stages = |rule, serve: fn(&Record)| -> Vec<Value> {
        let logged = events(parse(rule).ok(), "jane", "GET /api/v1/pods", serve);
        logged.iter().map(|event| event["stage"].clone()).collect()
    };
    assert_eq!(
        stages("{level: Metadata}", |record| record.responded(200, true)),
        ["RequestReceived", "ResponseStarted", "ResponseComplete"]
    );
    assert_eq!(
        stages(
            "{level: Metadata, omitStages: [RequestReceived]}",
            Record::panicked
        ),
        ["Panic"]
    );
}

#[test]
fn without_a_policy_routine_requests_are_not_logged() {
    let lease = "PUT /apis/coordination.k8s.io/v1/namespaces/kube-system/leases/x";
    let scheduler = "system:kube-scheduler";
    for (user, request, code, expected) in [
        ("jane", "GET /livez", 200, 0),
        ("jane", "GET /api/v1/pods", 200, 1),
        ("jane", lease, 200, 1),
        ("system:anonymous", "GET /api/v1/pods", 200, 1),
        (scheduler, lease, 200, 0),
        (scheduler, "GET /api/v1/secrets", 200, 1),
        (scheduler, "GET /api/v1/namespaces/a/pods/p/exec", 101, 1),
        (scheduler, "GET /api/v1/pods", 200, 0),
        (scheduler, "GET /api/v1/pods", 403, 1),
        (
            scheduler,
            "POST /api/v1/namespaces/a/pods/p/binding",
            201,
            1,
        ),
        ("system:serviceaccount:a:b", "GET /api/v1/pods", 200, 1),
    ] {
        let logged = events(None, user, request, |record| record.responded(code, false));
        assert_eq!(logged.len(), expected, "{user} {request} {code}");
    }
}

#[test]
fn the_first_matching_rule_decides() {
    let pod = "GET /api/v1/namespaces/n/pods/p";
    let log = "GET /api/v1/namespaces/n/pods/p/log";
    let jane = User::authenticated("jane", ["dev"]);
    for (rule, matching, other) in [
        ("resources: [{resources: [pods]}]", pod, log),
        ("resources: [{resources: ['*/log']}]", log, pod),
        (
            "resources: [{resources: ['pods/*'], resourceNames: [p]}]",
            log,
            "GET /api/v1/pods",
        ),
        (
            "resources: [{group: apps}]",
            "GET /apis/apps/v1/deployments",
            pod,
        ),
        ("namespaces: ['']", "GET /api/v1/nodes", "GET /version"),
        ("nonResourceURLs: ['/api*']", "GET /apis", pod),
        (
            "users: [jane], userGroups: [dev], verbs: [get]",
            pod,
            "GET /api/v1/pods",
        ),
    ] {
        let rules = format!(
            "{{level: None, users: [joe]}}, {{level: Request, {rule}}}, {{level: Metadata}}"
        );
        let policy = parse(&rules).unwrap();
        let levels =
            [matching, other].map(|request| policy.select(Some(&jane), &info(request)).level);
        assert_eq!(levels, [Level::Request, Level::Metadata], "{rule}");
    }
}

#[test]
fn invalid_policies_are_refused_with_the_reason() {
    for (rules, reason) in [
        ("", "at least one rule"),
        ("{users: [a]}", "rules[0]: level"),
        ("{level: None, verb: [get]}", "verb"),
        (
            "{level: None, nonResourceURLs: ['/a*b']}",
            "only at the end",
        ),
        (
            "{level: None, nonResourceURLs: [/a], namespaces: [a]}",
            "either",
        ),
    ] {
        let error = parse(rules).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn files_are_rotated_by_size_and_removed_by_count_and_age() {
    for (age_max, kept) in [(Duration::MAX, 3), (Duration::ZERO, 2)] {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            path: dir.path().join("audit.log"),
            bytes_max: 20,
            files_max: 2,
            age_max,
            is_blocking: false,
        };
        let mut log = Log::default();
        let writer = log.add_file(settings, &Shutdown::new());
        for number in 0..4 {
            log.send(&format!("line number {number}"));
            // The test waits until the writer has taken each line from the queue, so that each line is written as its
            // own batch.
            while log.queues[0].sender.capacity() < QUEUE_EVENTS {
                tokio::task::yield_now().await;
            }
        }
        drop(log);
        writer.await.unwrap();
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect(name);
        assert_eq!(read("audit.log"), "line number 3\n");
        assert_eq!(read("audit.log.1"), "line number 2\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), kept);
    }
}

#[tokio::test]
async fn events_that_cannot_be_written_count_as_dropped() {
    let mut log = Log::default();
    let shutdown = Shutdown::new();
    let writer = log.add_file(Settings::at("/dev/null/audit.log".into()), &shutdown);
    log.send("one");
    log.send("two");
    shutdown.trigger();
    writer.await.unwrap();
    assert_eq!(log.dropped.get(), 2);
}

#[test]
fn the_first_rules_of_a_policy_may_be_commented_out() {
    let comments = "# - level: None\n".repeat(40);
    let head = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:";
    Policy::parse(&format!("{head}\n{comments}- level: Metadata")).unwrap();
}
