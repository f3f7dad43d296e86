//! Dynamic Resource Allocation with kubectl, containers and a driver on one node, which has a small and a large device.

mod driver;
mod plugin;
mod plugins;

use std::time::Duration;

use anyhow::{Result, ensure};
use corten::cluster::roles::Role;
use corten::dev::lab::Shape;
use corten_e2e::cluster::{Cluster, step};
use corten_e2e::image::web;
use corten_e2e::wait::{eventually, has, until};
use corten_proto::plugins::pod_resources::GetRequest;
use corten_proto::plugins::pod_resources::pod_resources_lister_client::PodResourcesListerClient;
use serde_json::{Value, json};

use self::driver::{Driver, HealthVersion};

const TIMEOUT: Duration = Duration::from_secs(120);
const LARGE: &str = "device.capacity[device.driver].memory.isGreaterThan(quantity('2Gi'))";

#[test]
#[ignore = "takes minutes: make e2e SUITE=devices"]
fn claimed_devices_reach_their_containers_and_are_released() -> Result<()> {
    let cluster = Cluster::prepare(
        "devices",
        Shape {
            members: 1,
            nodes: 1,
            segments: 1,
        },
    )?;
    let cdi = cluster.dir().join("cdi");
    cluster
        .lab()
        .override_setting("h1", Role::NodeAgent, &format!("cdi_spec_dirs = [{cdi:?}]"))?;
    let cluster = &cluster.run()?;
    cluster.push(&web("1"), "web:1")?;
    let socket = cluster
        .layout("h1")?
        .data_dir()
        .join("node/kubelet/plugins_registry/widgets.sock");
    let (driver, server) = Driver::serve(&socket, &cdi, HealthVersion::V1)?;
    until("the driver is registered", TIMEOUT, || {
        driver.registered.get().ok_or_else(String::new)
    })?;
    let class = json!({"selectors": [{"cel": {"expression": format!("device.driver == '{}'", driver::NAME)}}]});
    create(
        cluster,
        &[object("DeviceClass", "widget", class), slice(driver::NAME)],
    )?;

    a_shared_claim_stays_prepared_until_its_last_pod_is_gone(cluster, &driver)?;
    a_completed_pod_gives_up_its_generated_claim(cluster, &driver)?;
    a_claim_left_on_another_node_is_allocated_again(cluster)?;
    a_health_report_shows_until_it_times_out(cluster, &driver)?;

    step("the driver is replaced by one that serves only v1alpha1 of the health service");
    drop(server);
    let (driver, _server) = Driver::serve(&socket, &cdi, HealthVersion::V1alpha1)?;
    a_health_report_shows_until_it_times_out(cluster, &driver)?;
    extended_resources_share_a_device_until_it_is_tainted(cluster)?;
    bad_claims_are_refused(cluster)?;
    // Wait until only the ResourceSlices of the running DRA driver are left. The node agent, which was restarted
    // earlier in the test, deletes the slice of a driver that is not running after 30 s.
    shows(
        cluster,
        "get resourceslices -o jsonpath=[{.items[*].spec.driver}]",
        &format!("[{}]", driver::NAME),
    )
}

fn a_shared_claim_stays_prepared_until_its_last_pod_is_gone(
    cluster: &Cluster,
    driver: &Driver,
) -> Result<()> {
    let [a, b] = ["a", "b"].map(|name| pod(name, "resourceClaimName", "shared"));
    create(
        cluster,
        &[object("ResourceClaim", "shared", request(LARGE)), a, b],
    )?;
    cluster.ready(&["a", "b"], TIMEOUT)?;
    the_pod_resources_socket_names_the_claim(cluster)?;
    create(cluster, &[slice("absent.example.com")])?;
    ensure!(
        cluster
            .shell(
                "a",
                "test -c /dev/widget && test -f /specs/*.json && echo $CLAIM"
            )?
            .trim()
            == "shared"
    );
    ensure!(
        cluster.field(
            "resourceclaim",
            "shared",
            "/status/allocation/devices/results/0/device"
        )? == "large"
    );
    cluster.lab().kill_host("h1", Some(Role::NodeAgent))?;
    cluster.lab().start_host("h1", Some(Role::NodeAgent))?;

    let mut job = pod("job", "resourceClaimTemplateName", "large");
    job["spec"]["containers"][0]["command"] = json!(["sh", "-c", "test -c /dev/widget"]);
    create(
        cluster,
        &[
            job,
            object(
                "ResourceClaimTemplate",
                "large",
                json!({"spec": request(LARGE)}),
            ),
        ],
    )?;
    shows(
        cluster,
        "get pod job -o jsonpath={.status.conditions}",
        "1 cannot allocate all claims",
    )?;
    kubectl(cluster, "delete pod a --timeout=120s")?;
    kubectl(cluster, "delete resourceclaim shared --wait=false")?;
    shows(
        cluster,
        "get resourceclaim shared -o jsonpath=[{.status.reservedFor[*].name}]",
        "[b]",
    )?;
    ensure!(driver.calls() == ["prepare shared"]);
    kubectl(cluster, "delete pod b --timeout=120s")?;
    ensure!(driver.calls()[..2] == ["prepare shared", "unprepare shared"]);
    Ok(())
}

fn the_pod_resources_socket_names_the_claim(cluster: &Cluster) -> Result<()> {
    let socket = cluster
        .kubelet_dir("h1")?
        .join("pod-resources/kubelet.sock");
    let request = GetRequest {
        name: "a".into(),
        namespace: "default".into(),
    };
    let response = tokio::runtime::Runtime::new()?.block_on(async {
        PodResourcesListerClient::new(corten_node_agent::plugins::channel(&socket))
            .get(request)
            .await
    })?;
    has(
        &format!("{response:?}"),
        &[
            "claim_name: \"shared\"",
            driver::NAME,
            "example.com/widget=",
        ],
    )
}

fn a_completed_pod_gives_up_its_generated_claim(cluster: &Cluster, driver: &Driver) -> Result<()> {
    shows(cluster, "get pod job", "Completed")?;
    shows(
        cluster,
        "get resourceclaims -o jsonpath=[{.items[*].metadata.name}]",
        "[]",
    )?;
    until("the job's claim is unprepared", TIMEOUT, || {
        match &driver.calls()[..] {
            [_, _, _, last] if last.starts_with("unprepare job-widget-") => Ok(()),
            calls => Err(format!("{calls:?}")),
        }
    })
}

/// Checks that a ResourceClaim is allocated anew if it was left allocated on another node. That is the state after a
/// pod's binding has failed following the allocation.
fn a_claim_left_on_another_node_is_allocated_again(cluster: &Cluster) -> Result<()> {
    let mut pod = pod("moved", "resourceClaimName", "left");
    let mut claim = object("ResourceClaim", "left", request(LARGE));
    pod["spec"]["schedulingGates"] = json!([{"name": "test"}]);
    claim["metadata"]["finalizers"] = json!(["resource.kubernetes.io/delete-protection"]);
    create(cluster, &[pod, claim])?;
    let consumer = json!({"resource": "pods", "name": "moved", "uid": cluster.field("pod", "moved", "/metadata/uid")?});
    let term =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["gone"]}]});
    let patch = json!({"status": {"reservedFor": [consumer], "allocation": {"nodeSelector": {"nodeSelectorTerms": [term]}}}});
    kubectl(
        cluster,
        &format!("patch resourceclaim left --subresource=status -p {patch}"),
    )?;
    kubectl(
        cluster,
        r#"patch pod moved -p {"spec":{"schedulingGates":null}}"#,
    )?;
    cluster.ready(&["moved"], TIMEOUT)
}

fn a_health_report_shows_until_it_times_out(cluster: &Cluster, driver: &Driver) -> Result<()> {
    let line = "get pod moved -o jsonpath={..allocatedResourcesStatus}";
    shows(cluster, line, "claim:widget")?;
    eventually("the agent takes a report", || {
        driver.report_unhealthy("hot", 600)
    })?;
    shows(cluster, line, r#""Unhealthy","message":"hot""#)?;
    driver.report_unhealthy("hot", 1)?;
    shows(cluster, line, "Unknown")
}

/// Checks that pods which request an extended resource share a DRA device until it is tainted. It expects the state
/// that an earlier test step leaves: the ResourceClaim named `left` still holds the large device, and counts against
/// the quota.
fn extended_resources_share_a_device_until_it_is_tainted(cluster: &Cluster) -> Result<()> {
    let halves = json!([{"op": "add", "path": "/spec/devices/0/capacity/memory/requestPolicy", "value": {"default": "512Mi"}}]);
    kubectl(
        cluster,
        &format!(
            "patch resourceslice {} --type=json -p {halves}",
            driver::NAME
        ),
    )?;
    kubectl(
        cluster,
        r#"patch deviceclass widget -p {"spec":{"extendedResourceName":"a.io/widget"}}"#,
    )?;
    kubectl(cluster, "create quota named --hard=requests.a.io/widget=3")?;
    shows(cluster, "get quota named", "1/3")?;
    for (name, resource) in [
        ("c", "a.io/widget"),
        ("d", "deviceclass.resource.kubernetes.io/widget"),
    ] {
        let mut pod = pod(name, "", "");
        pod["spec"]["resourceClaims"] = Value::Null;
        pod["spec"]["containers"][0]["resources"] = json!({"limits": {resource: "1"}});
        create(cluster, &[pod])?;
        cluster.ready(&[name], TIMEOUT)?;
        has(
            &cluster.shell(name, "test -c /dev/widget && echo $CLAIM")?,
            &[&format!("{name}-extended-resources-")],
        )?;
    }
    let fourth = create(cluster, &[object("ResourceClaim", "more", request("true"))]);
    has(&format!("{fourth:?}"), &["used: requests.a.io/widget=3"])?;
    let rule = json!({"deviceSelector": {"device": "small"}, "taint": {"key": "broken", "effect": "NoExecute"}});
    create(cluster, &[object("DeviceTaintRule", "broken", rule)])?;
    shows(
        cluster,
        "get pods,resourceclaims -o jsonpath=[{.items[*].metadata.name}]",
        "[job moved left]",
    )?;
    kubectl(cluster, "delete quota named").map(drop)
}

fn bad_claims_are_refused(cluster: &Cluster) -> Result<()> {
    let refused = |spec: &Value, why: &str| {
        let result = create(cluster, &[object("ResourceClaim", "bad", spec.clone())]);
        ensure!(format!("{result:?}").contains(why), "{result:?}");
        Ok(())
    };
    refused(&request("device.vendor == 'a'"), "undefined field 'vendor'")?;
    let mut admin = request("true");
    admin["devices"]["requests"][0]["exactly"]["adminAccess"] = json!(true);
    refused(&admin, "admin access to devices requires")?;
    kubectl(
        cluster,
        "label namespace default resource.kubernetes.io/admin-access=true",
    )?;
    create(cluster, &[object("ResourceClaim", "admin", admin)])?;
    kubectl(
        cluster,
        "create quota widgets --hard=widget.deviceclass.resource.k8s.io/devices=2",
    )?;
    shows(cluster, "get quota widgets", "2/2")?;
    refused(&request("true"), "exceeded quota")
}

fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.kubectl(&Vec::from_iter(line.split(' ')))
}

/// Waits until kubectl's output contains `text`.
fn shows(cluster: &Cluster, line: &str, text: &str) -> Result<()> {
    until(&format!("{line} shows {text}"), TIMEOUT, || {
        match kubectl(cluster, line) {
            Ok(output) if output.contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn create(cluster: &Cluster, objects: &[Value]) -> Result<()> {
    let stream: String = objects.iter().map(Value::to_string).collect();
    cluster
        .kubectl_with(&["create", "--validate=false", "-f", "-"], &stream)
        .map(drop)
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let version = if kind == "Pod" {
        "v1"
    } else {
        "resource.k8s.io/v1"
    };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn slice(driver: &str) -> Value {
    let device = |name, memory| json!({"name": name, "allowMultipleAllocations": name == "small", "capacity": {"memory": {"value": memory}}});
    let spec = json!({"driver": driver, "nodeName": "h1", "devices": [device("small", "1Gi"), device("large", "4Gi")],
        "pool": {"name": "h1", "generation": 1, "resourceSliceCount": 1}});
    object("ResourceSlice", driver, spec)
}

fn request(expression: &str) -> Value {
    let exactly =
        json!({"deviceClassName": "widget", "selectors": [{"cel": {"expression": expression}}]});
    json!({"devices": {"requests": [{"name": "one", "exactly": exactly}]}})
}

/// A pod that uses one resource claim. `source` is the field of `spec.resourceClaims` that holds the name `claim`.
fn pod(name: &str, source: &str, claim: &str) -> Value {
    let container = json!({"name": "main", "image": "registry.test/web:1", "resources": {"claims": [{"name": "widget"}]}});
    let spec = json!({"containers": [container], "resourceClaims": [{"name": "widget", source: claim}],
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1});
    object("Pod", name, spec)
}
