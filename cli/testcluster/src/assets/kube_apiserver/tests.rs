//! Tests of how the flags of kube-apiserver are parsed, and of which flags and values are refused.

use corten_api::level::ApiLevel;
use corten_apiserver::embedding::{Anonymous, AuthorizationMode, Plugin};

use super::flags::{Command, csv_fields};
use super::known::{self, Treatment};
use super::settings::Settings;

const REQUIRED: &str = "--etcd-servers=http://127.0.0.1:1 --service-account-issuer=https://a \
    --service-account-key-file=public --service-account-signing-key-file=private";

fn read(flags: &str) -> anyhow::Result<Settings> {
    let arguments = REQUIRED.split(' ').chain(flags.split(' '));
    match Command::parse(arguments.map(Into::into).collect())? {
        Command::Serve(flags) => Settings::read(flags, None),
        other => panic!("{other:?}"),
    }
}

/// Checks that each command line is refused with a message that contains the text beside it.
fn assert_refused(cases: &[(&str, &str)]) {
    for (flags, expected) in cases {
        let refusal = format!("{:#}", read(flags).expect_err(flags));
        assert!(refusal.contains(expected), "{flags}: {refusal}");
    }
}

#[test]
fn flags_are_parsed_by_the_rules_of_pflag() {
    let Settings { config, embedding, .. } = read(
        "--secure-port 1 --secure_port=2 -v 4 -v=4 -v4 --allow-privileged --anonymous-auth=F  \
         --authorization-mode Node,RBAC --authorization-mode=AlwaysDeny --service-account-issuer /a,b",
    )
    .unwrap();
    assert_eq!(config.secure_port, Some(2));
    assert!(embedding.allow_privileged);
    assert_eq!(embedding.anonymous, Anonymous::Never);
    let modes = [
        AuthorizationMode::Node,
        AuthorizationMode::Rbac,
        AuthorizationMode::AlwaysDeny,
    ];
    assert_eq!(embedding.authorization.unwrap(), modes);
    assert_eq!(config.service_account_issuer.unwrap(), "https://a");
    assert_eq!(config.api_audiences, ["https://a", "/a,b"]);
    assert_eq!(csv_fields(r#"a,,"b,""c""""#), ["a", "", r#"b,"c""#]);
}

#[test]
fn absent_flags_have_the_defaults_of_upstream() {
    let Settings {
        config, embedding, ..
    } = read("--audit-log-path=log").unwrap();
    assert_eq!(
        embedding.authorization.unwrap(),
        [AuthorizationMode::AlwaysAllow]
    );
    assert_eq!(embedding.anonymous, Anonymous::Never);
    assert!(
        !embedding.allow_privileged
            && !embedding.bootstrap_tokens
            && !embedding.client_certificates
    );
    assert!(embedding.admission.has(Plugin::ServiceAccount));
    assert!(!embedding.admission.has(Plugin::NodeRestriction));
    assert_eq!(
        config.service_cluster_ip_range.unwrap().to_string(),
        "10.0.0.0/24"
    );
    assert_eq!(config.audit_log_path, None);
}

#[test]
fn unsupported_flags_and_values_are_refused_by_name() {
    assert_refused(&[
        ("--insecure-port=0", "unknown flag: --insecure-port"),
        ("--allow-privileged true", "does not take any arguments"),
        ("--secure-port", "needs an argument: --secure-port"),
        ("--secure-port=0", "--secure-port=0"),
        (
            "--encryption-provider-config=a",
            "--encryption-provider-config",
        ),
        ("--etcd-prefix=/other", "--etcd-prefix=/other"),
        ("--watch-cache=false", "--watch-cache=false"),
        (
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
        ),
        ("--authorization-mode=ABAC", "ABAC"),
        ("--audit-log-mode=blocking-strict", "blocking-strict"),
        (
            "--kubelet-preferred-address-types=Hostname,InternalIP",
            "begin with InternalIP",
        ),
        (
            "--authorization-mode=RBAC --authorization-config=a",
            "--authorization-config",
        ),
        (
            "--authorization-config=a --authorization-webhook-version=v1",
            "--authorization-config can not be specified when --authorization-webhook-version",
        ),
        (
            "--client-ca-file=a --requestheader-client-ca-file=b",
            "--requestheader-username-headers",
        ),
    ]);
}

#[test]
fn unsupported_versions_gates_apis_and_plugins_are_refused_by_name() {
    assert_refused(&[
        ("--emulated-version=1.36", "--emulated-version=1.36"),
        (
            "--feature-gates=Nothing=true",
            "unrecognized feature gate: Nothing",
        ),
        ("--feature-gates=WatchList=false", "WatchList=false"),
        (
            "--feature-gates=CBORServingAndStorage=true",
            "CBORServingAndStorage=true",
        ),
        ("--feature-gates=AllBeta=true", "AllBeta=true"),
        (
            "--emulated-version=1.35 --feature-gates=DRAExtendedResource=true",
            "DRAExtendedResource=true",
        ),
        ("--runtime-config=api/all", "api/all=true"),
        (
            "--runtime-config=resource.k8s.io/v1beta2=true",
            "resource.k8s.io/v1beta2=true",
        ),
        (
            "--runtime-config=rbac.authorization.k8s.io/v1=false",
            "rbac.authorization.k8s.io/v1=false",
        ),
        (
            "--runtime-config=batch/v1/jobs=false",
            "batch/v1/jobs=false",
        ),
        (
            "--enable-admission-plugins=EventRateLimit",
            "EventRateLimit",
        ),
        (
            "--disable-admission-plugins=Nothing",
            "\"Nothing\" is unknown",
        ),
        (
            "--enable-admission-plugins=Priority --disable-admission-plugins=Priority",
            "Priority is in both",
        ),
    ]);
}

#[test]
fn the_flags_of_real_suites_are_accepted() {
    for flags in [
        "--feature-gates=DynamicResourceAllocation=true,DRAExtendedResource=true --v=2",
        "--audit-log-path=a --audit-log-format=json --audit-policy-file=b --audit-log-maxage=0 --audit-log-maxsize=0",
        "--advertise-address=127.0.0.1 --endpoint-reconciler-type=none",
        "--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname --audit-log-mode=blocking",
        "--runtime-config=api/alpha=false,batch/v1beta1=false,apps/v1 --disable-admission-plugins=EventRateLimit",
    ] {
        read(flags).expect(flags);
    }
}

#[test]
fn a_beta_api_needs_both_its_gate_and_its_runtime_config() {
    const VERSION: &str = "scheduling.k8s.io/v1beta1";
    let gate = "--feature-gates=GenericWorkload=true";
    let api = &format!("--runtime-config={VERSION}=true");
    for (flags, is_served) in [
        (gate, false),
        (api, false),
        (&format!("{gate} {api}"), true),
    ] {
        let withheld = read(flags).unwrap().embedding.withheld_versions;
        assert_eq!(!withheld.contains(VERSION), is_served, "{flags}");
    }
    let emulated = read("--emulated-version=kube=1.35").unwrap();
    assert_eq!(emulated.config.api_level, Some(ApiLevel::V35));
}

#[test]
fn every_honoured_flag_is_read() {
    for flag in known::all().filter(|flag| flag.treatment == Treatment::Honoured) {
        if let Err(error) = read(&format!("--{}=1", flag.name)) {
            assert!(
                !error.to_string().contains("would ignore this flag"),
                "{error}"
            );
        }
    }
}

#[test]
fn the_help_lists_exactly_the_accepted_flags() {
    let help = known::help();
    let listed = Vec::from_iter(
        help.split([' ', '=', '\n'])
            .filter_map(|word| word.strip_prefix("--")),
    );
    for flag in known::all() {
        let count = listed.iter().filter(|name| **name == flag.name).count();
        assert_eq!(
            count,
            usize::from(flag.treatment != Treatment::Refused),
            "{}",
            flag.name
        );
    }
}
