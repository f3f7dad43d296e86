//! Tests of reading a `KubeSchedulerConfiguration`. The expected values are from upstream's sources. `e2e/upstream`
//! compares random files with kube-scheduler itself.

use super::*;
use crate::core::profile::Plugin;

fn parse(body: &str) -> Result<Configuration, Error> {
    Configuration::parse(&format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{body}"))
}

/// The only profile of a file, given as the fields of a YAML flow mapping.
fn profile(fields: &str) -> Arc<Profile> {
    let file = parse(&format!("profiles: [{{{fields}}}]")).expect("a valid file");
    Arc::clone(&file.profiles[DEFAULT_SCHEDULER])
}

#[test]
fn a_file_without_settings_equals_no_file() {
    for body in [
        "",
        "profiles:\nleaderElection:\n",
        "profiles: [{plugins: {score: {}}}]",
    ] {
        assert_eq!(
            parse(body),
            Ok(Configuration::single(DEFAULT_SCHEDULER, 0)),
            "{body}"
        );
    }
}

/// The settings are those of the Talos machine configuration in onedr0p's cluster-template. Its earlier versions also
/// turned off ImageLocality.
#[test]
fn the_profile_of_a_common_cluster_template_loads() {
    let file = parse(
        "profiles:
          - schedulerName: default-scheduler
            plugins:
              score:
                disabled:
                  - name: ImageLocality
            pluginConfig:
              - name: PodTopologySpread
                args:
                  defaultingType: List
                  defaultConstraints:
                    - maxSkew: 1
                      topologyKey: kubernetes.io/hostname
                      whenUnsatisfiable: ScheduleAnyway",
    )
    .expect("it loads");
    let profile = &file.profiles[DEFAULT_SCHEDULER];
    let soft = &profile.default_spread.soft;
    let soft = Vec::from_iter(
        soft.iter()
            .map(|spread| (&*spread.topology_key, spread.max_skew)),
    );
    assert_eq!(soft, [("kubernetes.io/hostname", 1)]);
    assert_eq!(profile.weight(Plugin::ImageLocality), 0);
    assert!(file.warnings.is_empty());
}

#[test]
fn an_extension_point_overrides_multi_point_which_overrides_the_defaults() {
    let entry = |weight: i32| format!("enabled: [{{name: TaintToleration, weight: {weight}}}]");
    let all = "disabled: [{name: '*'}]";
    for (plugins, weight) in [
        (String::new(), 3),
        (format!("multiPoint: {{{}}}", entry(7)), 7),
        (format!("multiPoint: {{{}}}", entry(0)), 1),
        (
            format!("multiPoint: {{{}}}, score: {{{}}}", entry(7), entry(9)),
            9,
        ),
        (format!("multiPoint: {{{}}}, score: {{{all}}}", entry(7)), 0),
        (format!("score: {{{all}, {}}}", entry(9)), 9),
        (
            "multiPoint: {disabled: [{name: TaintToleration}]}".to_owned(),
            0,
        ),
    ] {
        let profile = profile(&format!("plugins: {{{plugins}}}"));
        assert_eq!(profile.weight(Plugin::TaintToleration), weight, "{plugins}");
        let filters = !plugins.starts_with("multiPoint: {disabled");
        assert_eq!(
            profile.filters.has(Plugin::TaintToleration),
            filters,
            "{plugins}"
        );
    }
}

#[test]
fn a_profile_inherits_the_percentage_of_nodes_unless_it_has_its_own() {
    let body = "percentageOfNodesToScore: 30\nprofiles: [{schedulerName: a}, {schedulerName: b, percentageOfNodesToScore: 0}]";
    let file = parse(body).expect("a valid file");
    let percentages = file
        .profiles
        .values()
        .map(|profile| profile.percentage_of_nodes_to_score);
    assert_eq!(Vec::from_iter(percentages), [30, 0]);
    assert!(file.warnings[0].contains("none is named default-scheduler"));
}

#[test]
fn times_and_the_election_are_read_and_other_process_fields_give_warnings() {
    let file = parse(
        "podInitialBackoffSeconds: 2\npodMaxBackoffSeconds: 9223372036854775807\nparallelism: 4\n\
         clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}\n\
         leaderElection: {leaseDuration: 1m, renewDeadline: 0s, resourceName: second}",
    )
    .expect("a valid file");
    assert_eq!(file.backoff.initial.as_secs(), 2);
    assert!(
        std::time::Instant::now()
            .checked_add(file.backoff.max)
            .is_some()
    );
    let election = file.election.expect("an election");
    assert_eq!(election.name, "second");
    assert_eq!(
        (
            election.lease_duration.as_secs(),
            election.renew_deadline.as_secs()
        ),
        (60, 10)
    );
    assert_eq!(
        file.warnings,
        [
            "clientConnection: has no effect in Corten",
            "parallelism: has no effect in Corten"
        ]
    );
    assert_eq!(
        parse("leaderElection: {leaderElect: false}")
            .expect("valid")
            .election,
        None
    );
    let profile = profile(
        "pluginConfig: [{name: VolumeBinding, args: {bindTimeoutSeconds: 5}}, {name: DynamicResources, args: {bindingTimeout: 1m}}]",
    );
    assert_eq!(profile.volume_binding_timeout.as_secs(), 5);
    assert_eq!(profile.device_binding_timeout.as_secs(), 60);
}

#[test]
fn resizes_are_evaluated_only_with_their_plugin_at_filter_and_bind() {
    for (point, expected) in [("preFilter", true), ("filter", false), ("bind", false)] {
        let fields =
            format!("plugins: {{{point}: {{disabled: [{{name: DeferredPodScheduling}}]}}}}");
        assert_eq!(profile(&fields).evaluates_resizes, expected, "{point}");
    }
}

#[test]
fn settings_for_placements_and_removed_extension_points_are_invalid() {
    for body in [
        "percentageOfPlacementsToScore: 0",
        "profiles: [{percentageOfPlacementsToScore: 50}]",
        "profiles: [{plugins: {preFilter: {enabled: [{name: TaintToleration}]}}}]",
        "profiles: [{plugins: {permit: {enabled: [{name: GangScheduling}]}}}]",
    ] {
        assert!(matches!(parse(body), Err(Error::Invalid(_))), "{body}");
    }
    profile("plugins: {placementFeasible: {enabled: [{name: GangScheduling}]}}");
}

#[test]
fn an_invalid_field_is_named() {
    let args = |plugin: &str, args: &str| {
        format!("profiles: [{{pluginConfig: [{{name: {plugin}, args: {args}}}]}}]")
    };
    for (body, named) in [
        ("profile: []".to_owned(), "unknown field `profile`"),
        (
            "podInitialBackoffSeconds: 11".to_owned(),
            "podMaxBackoffSeconds",
        ),
        (
            "leaderElection: {leaseDuration: 10s}".to_owned(),
            "leaderElection.leaseDuration",
        ),
        (
            "profiles: [{}, {schedulerName: a}]".to_owned(),
            "profiles[0].schedulerName: Required",
        ),
        (
            "profiles: [{plugins: {scores: {}}}]".to_owned(),
            "\"scores\"",
        ),
        (
            "profiles: [{plugins: {score: {enabled: [{name: Coscheduling}]}}}]".to_owned(),
            "Coscheduling",
        ),
        (
            "profiles: [{plugins: {score: {enabled: [{name: NodePorts}]}}}]".to_owned(),
            "NodePorts",
        ),
        (
            "profiles: [{plugins: {multiPoint: {disabled: [{name: '*'}]}}}]".to_owned(),
            "PrioritySort",
        ),
        (
            args("NodeResourcesFit", "{scoringStrategy: {}}"),
            "args.scoringStrategy.type",
        ),
        (
            args(
                "NodeResourcesFit",
                "{scoringStrategy: {type: RequestedToCapacityRatio}}",
            ),
            "shape",
        ),
        (
            args("NodeAffinity", "{addedAffinity: {required: {}}}"),
            "unknown field `required`",
        ),
        (
            args("PodTopologySpread", "{defaultConstraints: [{}]}"),
            "args.defaultingType",
        ),
        (
            args("InterPodAffinity", "{hardPodAffinityWeight: 101}"),
            "from 0 to 100",
        ),
    ] {
        let result = parse(&body);
        assert!(
            matches!(&result, Err(Error::Invalid(text)) if text.contains(named)),
            "{body}: {result:?}"
        );
    }
}

#[test]
fn what_is_not_built_is_refused_by_name() {
    let plugins = |plugins: &str| format!("profiles: [{{plugins: {{{plugins}}}}}]");
    for (body, named) in [
        (
            "extenders: [{urlPrefix: 'http://localhost'}]".to_owned(),
            "extenders",
        ),
        (
            "profiles: [{pluginConfig: [{name: NodeResourceFit}]}]".to_owned(),
            "NodeResourceFit",
        ),
        (
            plugins("multiPoint: {enabled: [{name: PodGroupPodsCount}]}"),
            "PodGroupPodsCount",
        ),
        (
            plugins("multiPoint: {disabled: [{name: GangScheduling}]}"),
            "GangScheduling",
        ),
        (
            plugins("bind: {disabled: [{name: DefaultBinder}]}"),
            "without DefaultBinder at bind",
        ),
        (
            plugins("preBind: {disabled: [{name: VolumeBinding}]}"),
            "without VolumeBinding at preBind",
        ),
        (
            plugins("preScore: {disabled: [{name: '*'}]}"),
            "without TaintToleration at preScore",
        ),
    ] {
        let result = parse(&body);
        assert!(
            matches!(&result, Err(Error::Unsupported(text)) if text.contains(named)),
            "{body}: {result:?}"
        );
    }
}
