//! The flags of kube-apiserver 1.38, sorted by what a test cluster does with them, and the text of `--help`.
//!
//! In these lists, a name that ends in `?` is that of a boolean flag. Such a flag needs no value.

/// The flags that have the same effect as upstream. Some of their values may be refused.
const HONOURED: &str = "\
    admission-control admission-control-config-file advertise-address allow-privileged? anonymous-auth? api-audiences
    audit-log-maxage audit-log-maxbackup audit-log-maxsize audit-log-mode audit-log-path audit-policy-file
    audit-webhook-config-file authentication-config authentication-token-webhook-config-file
    authentication-token-webhook-version authorization-config authorization-mode
    authorization-webhook-cache-authorized-ttl authorization-webhook-cache-unauthorized-ttl
    authorization-webhook-config-file authorization-webhook-version bind-address cert-dir client-ca-file
    default-not-ready-toleration-seconds default-unreachable-toleration-seconds disable-admission-plugins
    emulated-version enable-admission-plugins enable-bootstrap-token-auth? enable-priority-and-fairness?
    endpoint-reconciler-type etcd-cafile etcd-certfile etcd-keyfile etcd-servers feature-gates
    kubelet-certificate-authority kubelet-client-certificate kubelet-client-key kubelet-preferred-address-types
    max-mutating-requests-inflight max-requests-inflight oidc-ca-file oidc-client-id oidc-groups-claim
    oidc-groups-prefix oidc-issuer-url oidc-required-claim oidc-signing-algs oidc-username-claim oidc-username-prefix
    proxy-client-cert-file proxy-client-key-file requestheader-allowed-names requestheader-client-ca-file
    requestheader-extra-headers-prefix requestheader-group-headers requestheader-uid-headers
    requestheader-username-headers runtime-config secure-port service-account-extend-token-expiration?
    service-account-issuer service-account-jwks-uri service-account-key-file service-account-signing-key-file
    service-cluster-ip-range service-node-port-range tls-cert-file tls-private-key-file token-auth-file";

/// The flags that change no response of the API. They tune logs, batches, polls and sockets.
const IGNORED: &str = "\
    apiserver-count audit-log-batch-buffer-size audit-log-batch-max-size audit-log-batch-max-wait
    audit-log-batch-throttle-burst audit-log-batch-throttle-enable? audit-log-batch-throttle-qps
    audit-webhook-batch-buffer-size audit-webhook-batch-initial-backoff audit-webhook-batch-max-size
    audit-webhook-batch-max-wait audit-webhook-batch-throttle-burst audit-webhook-batch-throttle-enable?
    audit-webhook-batch-throttle-qps audit-webhook-initial-backoff contention-profiling? default-watch-cache-size
    delete-collection-workers etcd-count-metric-poll-period etcd-db-metric-poll-interval etcd-healthcheck-timeout
    etcd-readycheck-timeout lease-reuse-duration-seconds livez-grace-period log-flush-frequency
    log-json-info-buffer-size log-json-split-stream? log-text-info-buffer-size log-text-split-stream? logging-format
    permit-address-sharing? profiling? storage-initialization-timeout v vmodule watch-cache-max-events";

/// The flags that are accepted only with the listed values, which ask for what a test cluster does anyway.
const FIXED: &[(&str, &[&str])] = &[
    ("aggregator-reject-forwarding-redirect?", &["true"]),
    ("audit-log-compress?", &["false"]),
    ("audit-log-format", &["json"]),
    ("audit-log-truncate-enabled?", &["false"]),
    ("audit-log-version", &["audit.k8s.io/v1"]),
    ("audit-webhook-mode", &["batch"]),
    ("audit-webhook-truncate-enabled?", &["false"]),
    ("audit-webhook-version", &["audit.k8s.io/v1"]),
    ("disable-http2-serving?", &["false"]),
    ("emulation-forward-compatible?", &["false"]),
    ("enable-aggregator-routing?", &["true"]),
    ("enable-garbage-collector?", &["true"]),
    ("enable-logs-handler?", &["false"]),
    ("etcd-compaction-interval", &["5m", "5m0s"]),
    ("etcd-prefix", &["/registry", "/registry/"]),
    ("event-ttl", &["1h", "1h0m0s"]),
    ("goaway-chance", &["0"]),
    ("kubernetes-service-node-port", &["0"]),
    ("max-connection-bytes-per-sec", &["0"]),
    ("min-request-timeout", &["1800"]),
    ("permit-port-sharing?", &["false"]),
    ("request-timeout", &["1m", "1m0s", "60s"]),
    ("runtime-config-emulation-forward-compatible?", &["false"]),
    ("service-account-lookup?", &["true"]),
    ("shutdown-delay-duration", &["0", "0s"]),
    ("shutdown-send-retry-after?", &["false"]),
    ("shutdown-watch-termination-grace-period", &["0", "0s"]),
    ("storage-backend", &["etcd3"]),
    ("storage-media-type", &["application/json"]),
    ("tls-min-version", &["VersionTLS12"]),
    ("watch-cache?", &["true"]),
];

/// The flags that upstream has and a test cluster refuses.
const REFUSED: &str = "\
    allow-metric-labels allow-metric-labels-manifest audit-log-truncate-max-batch-size audit-log-truncate-max-event-size
    audit-webhook-truncate-max-batch-size audit-webhook-truncate-max-event-size authentication-token-webhook-cache-ttl
    authorization-policy-file coordinated-leadership-lease-duration coordinated-leadership-renew-deadline
    coordinated-leadership-retry-period cors-allowed-origins debug-socket-path disable-pod-subresources disabled-metrics
    egress-selector-config-file enable-endpoint-load-metrics? encryption-provider-config
    encryption-provider-config-automatic-reload? etcd-servers-overrides external-hostname
    http2-max-streams-per-connection kubelet-port kubelet-read-only-port kubelet-timeout min-compatibility-version
    peer-advertise-ip peer-advertise-port peer-ca-file service-account-max-token-expiration
    service-account-signing-endpoint show-hidden-metrics-for-version storage-compression-config
    strict-transport-security-directives tls-cipher-suites tls-curve-preferences tls-sni-cert-key tracing-config-file
    watch-cache-sizes";

/// What a test cluster does with a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    Honoured,
    Ignored,
    /// The flag may have only one of these values.
    Fixed(&'static [&'static str]),
    Refused,
}

/// One flag of kube-apiserver.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flag {
    /// The flag's name, without dashes in front.
    pub(super) name: &'static str,
    pub(super) is_boolean: bool,
    pub(super) treatment: Treatment,
}

/// All flags of kube-apiserver, except `--help` and `--version`.
pub(super) fn all() -> impl Iterator<Item = Flag> {
    let flag = |entry: &'static str, treatment| Flag {
        name: entry.trim_end_matches('?'),
        is_boolean: entry.ends_with('?'),
        treatment,
    };
    let lists = [
        (HONOURED, Treatment::Honoured),
        (IGNORED, Treatment::Ignored),
        (REFUSED, Treatment::Refused),
    ];
    let listed = lists.into_iter().flat_map(move |(names, treatment)| {
        names
            .split_whitespace()
            .map(move |entry| flag(entry, treatment))
    });
    listed.chain(
        FIXED
            .iter()
            .map(move |(entry, values)| flag(entry, Treatment::Fixed(values))),
    )
}

/// The text of `--help`. It lists only the flags that are accepted, because envtest passes some flags only if it finds
/// them there.
pub(super) fn help() -> String {
    let mut honoured = String::new();
    let mut fixed = String::new();
    let mut ignored = String::new();
    for flag in all() {
        let name = flag.name;
        let value = if flag.is_boolean { "" } else { " VALUE" };
        match flag.treatment {
            Treatment::Honoured => honoured += &format!("  --{name}{value}\n"),
            Treatment::Fixed(values) => fixed += &format!("  --{name}={}\n", values.join("|")),
            Treatment::Ignored => ignored += &format!("  --{name}{value}\n"),
            Treatment::Refused => {}
        }
    }
    format!(
        "Corten's API server for tests, with the flags of kube-apiserver.\n\n\
         Usage: kube-apiserver [FLAGS]\n\n\
         Environment:\n  \
         CORTEN_TEST_VERSION  the Kubernetes version if no flag names one: 1.35, 1.37 or 1.38\n  \
         CORTEN_TEST_WITH     controllers and simulated nodes to run, as in gc,deployment,nodes=3\n\n\
         Flags that work as upstream:\n  --help\n  --version\n{honoured}\n\
         Flags that are accepted only with these values:\n{fixed}\n\
         Flags that are ignored, because they change no response:\n{ignored}"
    )
}
