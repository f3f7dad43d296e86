//! Tests of services: defaults, checks, updates and rows.

use corten_json::{Value, json};

use super::*;
use crate::field::errors::testing::{create, update, with};
use crate::rules::ip::Family;
use crate::strategy::Operation;

fn service() -> Value {
    json!({"metadata": {"name": "a", "namespace": "b"}, "spec": {"ports": [{"port": 80}], "selector": {"x": "y"}}})
}

fn allocated() -> Value {
    let mut object = service();
    Service.default(&mut object);
    let object = with(object, "/spec/clusterIP", json!("10.96.0.5"));
    with(object, "/spec/clusterIPs", json!(["10.96.0.5"]))
}

#[test]
fn defaults_of_an_ordinary_service() {
    let mut object = service();
    Service.default(&mut object);
    assert_eq!(
        object["spec"],
        json!({
            "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
            "selector": {"x": "y"},
            "sessionAffinity": "None",
            "type": "ClusterIP",
            "internalTrafficPolicy": "Cluster",
        })
    );
}

#[test]
fn defaults_by_type() {
    let mut object = with(service(), "/spec/type", json!("LoadBalancer"));
    object["spec"]["sessionAffinity"] = json!("ClientIP");
    Service.default(&mut object);
    let spec = &object["spec"];
    assert_eq!(spec["externalTrafficPolicy"], "Cluster");
    assert_eq!(spec["allocateLoadBalancerNodePorts"], true);
    assert_eq!(
        spec["sessionAffinityConfig"],
        json!({"clientIP": {"timeoutSeconds": 10800}})
    );
}

#[test]
fn invalid_fields_are_reported() {
    let cases = [
        ("/spec/ports", Value::Null, "spec.ports: Required value"),
        (
            "/spec/ports/0/port",
            json!(0),
            "spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive",
        ),
        (
            "/spec/ports/0/protocol",
            json!("X"),
            "spec.ports[0].protocol: Unsupported value: \"X\": supported values: \"SCTP\", \"TCP\", \"UDP\"",
        ),
        (
            "/spec/ports/0/nodePort",
            json!(30000),
            "spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'",
        ),
        (
            "/spec/type",
            json!("Odd"),
            "spec.type: Unsupported value: \"Odd\": supported values: \"ClusterIP\", \"ExternalName\", \
             \"LoadBalancer\", \"NodePort\"",
        ),
        (
            "/spec/clusterIP",
            json!("x"),
            "spec.clusterIPs[0]: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        ),
    ];
    for (pointer, value, expected) in cases {
        let errors = create(&Service, with(service(), pointer, value));
        assert!(
            errors.contains(&expected.to_owned()),
            "{pointer}: {errors:?}"
        );
    }
    let none: Vec<String> = vec![];
    assert_eq!(create(&Service, service()), none);
}

#[test]
fn several_ports_need_names_and_differ() {
    let ports = json!([{"port": 80}, {"port": 80, "name": "x"}]);
    assert_eq!(
        create(&Service, with(service(), "/spec/ports", ports)),
        [
            "spec.ports[0].name: Required value",
            "spec.ports[1]: Duplicate value: {\"protocol\":\"TCP\",\"port\":80}",
        ]
    );
}

#[test]
fn external_names_have_no_address() {
    let spec = json!({"type": "ExternalName", "externalName": "example.com."});
    let none: Vec<String> = vec![];
    assert_eq!(create(&Service, with(service(), "/spec", spec)), none);
    let spec = json!({"type": "ExternalName", "clusterIP": "10.96.0.9"});
    assert_eq!(
        create(&Service, with(service(), "/spec", spec)),
        [
            "spec.clusterIPs: Forbidden: may not be set for ExternalName services",
            "spec.externalName: Required value",
        ]
    );
}

#[test]
fn cluster_ips_are_immutable() {
    let other = with(allocated(), "/spec/clusterIPs", json!(["10.96.0.6"]));
    assert_eq!(
        update(&Service, other.clone(), allocated()),
        ["spec.clusterIPs: Invalid value: [\"10.96.0.6\"]: first value must match `clusterIP`"]
    );
    assert_eq!(
        update(
            &Service,
            with(other, "/spec/clusterIP", json!("10.96.0.6")),
            allocated()
        ),
        ["spec.clusterIPs[0]: Invalid value: [\"10.96.0.6\"]: may not change once set"]
    );
    let mut new = service();
    Service.default(&mut new);
    Operation::Update(&allocated()).prepare(&Service, &mut new);
    assert_eq!(new["spec"]["clusterIP"], "10.96.0.5");
}

#[test]
fn families_are_those_of_the_cluster() {
    let cases = [
        (json!({}), json!(["SingleStack", ["IPv4"]])),
        (
            json!({"clusterIP": "None"}),
            json!(["SingleStack", ["IPv4"]]),
        ),
        (
            json!({"clusterIP": "None", "selector": null}),
            json!(["RequireDualStack", ["IPv4", "IPv6"]]),
        ),
        (
            json!({"ipFamilyPolicy": "PreferDualStack"}),
            json!(["PreferDualStack", ["IPv4"]]),
        ),
        (json!({"type": "ExternalName"}), json!([null, null])),
    ];
    for (fields, expected) in cases {
        let mut object = service();
        for (key, value) in fields.as_object().expect("fields") {
            object["spec"][key] = value.clone();
        }
        Service.default(&mut object);
        Operation::Create.prepare(&Service, &mut object);
        assert!(assign_families(&mut object, None, &[Family::V4]).is_empty());
        let spec = &object["spec"];
        assert_eq!(
            json!([spec["ipFamilyPolicy"], spec["ipFamilies"]]),
            expected,
            "{fields}"
        );
    }
    let refused = [
        (
            "/spec/ipFamilyPolicy",
            json!("RequireDualStack"),
            "spec.ipFamilyPolicy: Invalid value: \"RequireDualStack\": this cluster is not configured for dual-stack services",
        ),
        (
            "/spec/ipFamilies",
            json!(["IPv6"]),
            "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster",
        ),
        (
            "/spec/clusterIP",
            json!("fd00::1"),
            "spec.clusterIPs[0]: Invalid value: [\"fd00::1\"]: IPv6 is not configured on this cluster",
        ),
    ];
    for (pointer, value, expected) in refused {
        let mut object = with(service(), pointer, value);
        Operation::Create.prepare(&Service, &mut object);
        let errors = assign_families(&mut object, None, &[Family::V4]);
        assert_eq!(
            errors.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [expected]
        );
    }
}

#[test]
fn a_type_change_drops_fields_of_the_old_type() {
    let mut old = with(allocated(), "/spec/type", json!("LoadBalancer"));
    old["spec"]["externalTrafficPolicy"] = json!("Local");
    old["spec"]["healthCheckNodePort"] = json!(30090);
    old["spec"]["loadBalancerClass"] = json!("a.b/c");
    old["status"] = json!({"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}});
    Service.default(&mut old);
    let mut new = with(old.clone(), "/spec/type", json!("ClusterIP"));
    Operation::Update(&old).prepare(&Service, &mut new);
    for key in [
        "externalTrafficPolicy",
        "healthCheckNodePort",
        "loadBalancerClass",
        "allocateLoadBalancerNodePorts",
    ] {
        assert!(new["spec"][key].is_null(), "{key}");
    }
    assert_eq!(new["status"], json!({"loadBalancer": {}}));
    let moved = with(old.clone(), "/spec/healthCheckNodePort", json!(30091));
    assert_eq!(
        update(&Service, moved, old),
        ["spec.healthCheckNodePort: Forbidden: field is immutable"]
    );
}

#[test]
fn ignored_fields_produce_warnings() {
    let mut object = with(allocated(), "/spec/clusterIP", json!("None"));
    object["spec"]["externalIPs"] = json!(["1.2.3.4"]);
    object["spec"]["externalName"] = json!("a.b");
    assert_eq!(
        Service.warnings(&object),
        [
            "spec.externalIPs is ignored for headless services",
            "spec.externalName is ignored when spec.type is not \"ExternalName\"",
        ]
    );
}

#[test]
fn node_ports_are_kept_while_the_type_needs_them() {
    let mut old = with(allocated(), "/spec/type", json!("NodePort"));
    old["spec"]["ports"][0]["nodePort"] = json!(30080);
    old["spec"]["externalTrafficPolicy"] = json!("Cluster");
    let mut new = with(allocated(), "/spec/type", json!("NodePort"));
    Operation::Update(&old).prepare(&Service, &mut new);
    assert_eq!(new["spec"]["ports"][0]["nodePort"], 30080);
    let back = with(old.clone(), "/spec/type", json!("ClusterIP"));
    let none: Vec<String> = vec![];
    assert_eq!(update(&Service, back, old), none);
}

#[test]
fn an_external_name_is_stored_without_node_ports() {
    let spec = json!({"type": "ExternalName", "externalName": "example.org", "ports": [{"port": 80, "nodePort": 30080}]});
    let given = with(service(), "/spec", spec);
    for operation in [Operation::Create, Operation::Update(&given)] {
        let mut new = given.clone();
        operation.prepare(&Service, &mut new);
        assert_eq!(new["spec"]["ports"], json!([{"port": 80}]));
    }
}

#[test]
fn rows() {
    let object = with(allocated(), "/spec/ports/0/nodePort", json!(30080));
    let row = Service.row(&object, Timestamp::UNIX_EPOCH);
    let expected = [
        "a",
        "ClusterIP",
        "10.96.0.5",
        "<none>",
        "80:30080/TCP",
        "<unknown>",
        "x=y",
    ];
    assert_eq!(row, expected.map(Value::from));
    let object = with(allocated(), "/spec/type", json!("LoadBalancer"));
    assert_eq!(Service.row(&object, Timestamp::UNIX_EPOCH)[3], "<pending>");
    let object = with(
        object,
        "/status",
        json!({"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}}),
    );
    assert_eq!(Service.row(&object, Timestamp::UNIX_EPOCH)[3], "1.2.3.4");
}
