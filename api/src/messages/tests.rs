//! Checks that each message has the text that clients know, and that its parser reads that text back.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::{Forbidden, MissingAccount, MissingClass};
use super::autoscaler::MissingRequest;
use super::certificates::{NoTrustBundle, NotIssued};
use super::container::{NonRootViolation, OutOfMemory, StorageEviction};
use super::ingress::AnnotationProblem;
use super::limit_range::{Bound, Ratio, Side};
use super::load_balancer::NoAddress;
use super::namespace::RemainingContent;
use super::node::{DiskProblem, FileSystemWait, SurvivesKill};
use super::pod_security::{Denied, Verdict};
use super::probe::ProbeFailure;
use super::proxy::Unreachable;
use super::quota::{Exceeded, Unspecified};
use super::references::{MissingEnvKey, MissingVolumeKey, MountFailed, NotFound};
use super::webhook::{CallFailed, Configuration, PolicyBinding, PolicyDenied, Rejection};
use crate::quantity::Quantity;

/// Asserts that `$text`, alone and after other text, parses as a `$type` which prints as `$text` again.
macro_rules! round_trip {
    ($type:ident, $text:expr) => {{
        let text: &str = $text;
        let parsed = $type::parse(text).expect(text);
        assert_eq!(parsed.to_string(), text);
        let embedded = format!("Error creating pod, {text}");
        assert_eq!($type::parse(&embedded), Some(parsed));
        assert_eq!($type::parse("something else"), None);
    }};
}

fn quantity(text: &str) -> Quantity {
    text.parse().expect("a quantity")
}

#[test]
fn admission_messages_round_trip() {
    round_trip!(
        MissingAccount,
        "error looking up service account shop/web: not found"
    );
    round_trip!(MissingClass, "no PriorityClass with name high was found");
    round_trip!(
        MissingClass,
        "pod rejected: RuntimeClass \"kata\" not found"
    );
    round_trip!(
        Exceeded,
        "exceeded quota: q, requested: cpu=100m,pods=1, used: cpu=1,pods=2, limited: cpu=1,pods=2"
    );
    round_trip!(Unspecified, "failed quota: q: must specify cpu for: a,b");
    round_trip!(
        Denied,
        "violates PodSecurity \"baseline:latest\": hostPort (80)"
    );
    round_trip!(CallFailed, "failed calling webhook \"a.io\": timeout");
    round_trip!(
        CallFailed,
        "failed calling webhook \"a.io\": timeout (from mutatingwebhookconfiguration/a)"
    );
    round_trip!(
        Rejection,
        "admission webhook \"a.io\" denied the request: no"
    );
    round_trip!(
        PolicyDenied,
        "policy 'p' with binding 'b' denied request: no"
    );
    round_trip!(
        PolicyDenied,
        "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: no"
    );
    let forbidden = Forbidden {
        subject: "pods \"web\"",
        why: "no",
    };
    assert_eq!(Forbidden::parse(&forbidden.to_string()), Some(forbidden));
}

#[test]
fn messages_of_controllers_and_the_node_agent_round_trip() {
    round_trip!(
        MissingRequest,
        "missing request for cpu in container app of Pod web"
    );
    round_trip!(
        RemainingContent,
        "Some resources are remaining: pods. has 2 resource instances"
    );
    round_trip!(
        NotIssued,
        "credential bundle is not issued yet by signer \"a.io/b\""
    );
    round_trip!(
        NotIssued,
        "PodCertificateRequest was permanently denied by signer \"a.io/b\": reason=\"R\" message=\"no\""
    );
    round_trip!(
        NoTrustBundle,
        "combination of signerName \"a.io/b\" and labelSelector matched zero ClusterTrustBundles"
    );
    round_trip!(
        OutOfMemory,
        "Container app ran out of memory at a peak of 64Mi"
    );
    round_trip!(
        MountFailed,
        "MountVolume.SetUp failed for volume \"v\" : busy"
    );
    round_trip!(MissingEnvKey, "couldn't find key k in Secret shop/tls");
    round_trip!(MissingEnvKey, "couldn't find key k in ConfigMap shop/app");
}

#[test]
fn variants_of_the_texts_are_read() {
    let text = "Some resources are remaining: pods. has 2 resource instances, a.io has 1 resource instances";
    let remaining = RemainingContent::parse(text).expect(text);
    assert_eq!(remaining.resources, [("pods", 2), ("a.io", 1)]);
    assert!(Exceeded::parse("exceeded quota: q, requested: pods=1, used: pods=2").is_some());
    let policy =
        PolicyDenied::parse("ValidatingAdmissionPolicy 'p' denied request").expect("a denial");
    assert_eq!(
        policy.by,
        PolicyBinding {
            is_mutating: false,
            policy: "p",
            binding: ""
        }
    );
    let text = "failed calling webhook \"a\": x (from y) (from validatingwebhookconfiguration/c)";
    let failed = CallFailed::parse(text).expect(text);
    assert_eq!(
        failed.configuration,
        Some(Configuration {
            is_mutating: false,
            name: "c"
        })
    );
}

#[test]
fn missing_objects_and_keys_are_found_in_a_failed_mount() {
    let mount = |cause: &str| MountFailed { volume: "v", cause }.to_string();
    let missing = NotFound::new("secret", "tls");
    let text = mount(&missing.to_string());
    assert_eq!(NotFound::parse(&text, "secret"), Some(missing));
    assert_eq!(NotFound::parse(&text, "configmap"), None);
    for is_secret in [false, true] {
        let missing = MissingVolumeKey {
            is_secret,
            name: "app",
            key: "k",
        };
        let text = mount(&missing.to_string());
        assert_eq!(MissingVolumeKey::parse(&text), Some(missing));
    }
}

#[test]
fn the_details_of_refusals_are_read_back() {
    let missing = Unspecified::list(&BTreeMap::from([
        ("cpu", BTreeSet::from(["a", "b"])),
        ("memory", BTreeSet::from(["a"])),
    ]));
    let refusal = Unspecified {
        quota: "q",
        missing: &missing,
    };
    assert_eq!(
        refusal.entries(),
        Some(vec![("cpu", vec!["a", "b"]), ("memory", vec!["a"])])
    );

    let verdict = Verdict {
        level: "baseline",
        version: "latest",
        violations: "restricted volume types (v)",
    }
    .to_string();
    let denied = Denied { verdict: &verdict };
    assert_eq!(denied.level(), "baseline");
    assert!(Denied::needs_host(&denied.to_string()));

    for side in [Side::Minimum, Side::Maximum] {
        let bound = Bound {
            side,
            resource: "cpu",
            scope: "Container",
            threshold: quantity("500m"),
        };
        for ending in [", but limit is 2", ".  No limit is specified"] {
            let text = format!("{bound}{ending}");
            assert!(Bound::is_in(&text));
            assert_eq!(Bound::parse(&text, "Container").as_ref(), Some(&bound));
            assert_eq!(Bound::parse(&text, "Pod"), None);
        }
    }
    let ratio = Ratio {
        resource: "cpu",
        scope: "Pod",
        threshold: quantity("3"),
    };
    assert!(Ratio::is_in(&ratio.to_string()));
}

#[test]
fn container_failures_are_recognized() {
    for violation in [
        NonRootViolation::NonNumericUser { user: "app" },
        NonRootViolation::RootInSpec,
        NonRootViolation::RootInImage,
        NonRootViolation::InvalidId { uid: 9, max: 8 },
    ] {
        assert!(NonRootViolation::is_in(&violation.to_string()));
    }
    let limit = "1Mi";
    let text = StorageEviction::EmptyDir { volume: "v", limit }.to_string();
    assert_eq!(StorageEviction::empty_dir(&text), Some("v"));
    for eviction in [
        StorageEviction::Pod { limit },
        StorageEviction::Container {
            container: "app",
            limit,
        },
    ] {
        assert!(StorageEviction::is_ephemeral_limit(&eviction.to_string()));
    }
}

#[test]
fn probe_failures_are_recognized() {
    for timeout in [
        ProbeFailure::TimedOut { seconds: 1 },
        ProbeFailure::CommandTimedOut {
            command: "\"ls\"",
            seconds: 1,
        },
        ProbeFailure::RequestTimedOut { url: "http://a" },
    ] {
        assert!(ProbeFailure::is_timeout(&timeout.to_string()));
    }
    let text = ProbeFailure::HttpStatus { status: 404 }.to_string();
    assert!(ProbeFailure::is_http_not_found(&text));
    let text = ProbeFailure::UnknownPort { name: "http" }.to_string();
    assert!(ProbeFailure::is_unknown_port(&text));
    let text = ProbeFailure::ExecFailed { cause: "no file" }.to_string();
    assert!(ProbeFailure::is_exec_failure(&text));
    assert!(ProbeFailure::is_refused(
        "Connection refused (os error 111)"
    ));
}

#[test]
fn network_problems_are_recognized() {
    let text = Unreachable::Dial {
        address: "10.0.0.1:80",
        error: "Connection refused",
    }
    .to_string();
    assert!(Unreachable::is_refused(&text));

    let text = NoAddress::PortTaken {
        number: 80,
        protocol: "TCP",
        user: "Service a/b",
    }
    .to_string();
    assert_eq!(NoAddress::taken_port(&text), Some(80));
    let text = NoAddress::RequestedUnknown { address: "::1" }.to_string();
    assert!(NoAddress::is_about_requested(&text));
    let pool = "public";
    for problem in [
        NoAddress::PoolMissing {
            config_map: "pools",
            pool,
        },
        NoAddress::PoolInvalid {
            pool,
            error: "empty",
        },
        NoAddress::PoolExhausted { pool },
    ] {
        assert_eq!(NoAddress::pool(&problem.to_string()), Some(pool));
    }

    let key = "a.io/b";
    let ignored = AnnotationProblem::Ignored { key }.to_string();
    assert_eq!(AnnotationProblem::key(&ignored), key);
    assert!(AnnotationProblem::is_ignored(&ignored));
    let closed = AnnotationProblem::Closed {
        key,
        why: "is not supported",
        ignore_key: "a.io/ignore",
    };
    assert!(AnnotationProblem::is_closed(&closed.to_string()));
}

#[test]
fn node_messages_round_trip() {
    round_trip!(
        FileSystemWait,
        "the file system at \"/mnt/nfs\" does not answer"
    );
    round_trip!(
        FileSystemWait,
        "still waiting for the file system at \"/mnt/nfs\" in order to mount a volume"
    );
    round_trip!(
        SurvivesKill,
        "container \"web\" has not exited after SIGKILL: a process of it waits in the kernel"
    );
    round_trip!(
        DiskProblem,
        "the disk of \"/var/lib/corten/node\" (/dev/vdb on /var) is read-only"
    );
    round_trip!(
        DiskProblem,
        "the disk of \"/var/log/pods\" (/dev/vdb on /var) is nearly full"
    );
}
