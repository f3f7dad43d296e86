//! The ServiceCIDR `kubernetes`, which publishes the configured cluster IP range.
//!
//! Invariant: it is created if missing, and changes only by gaining a second IP family. A different range only logs a warning,
//! as Services may use its addresses.

use corten_api::kinds::networking::GROUP;
use corten_api::meta;
use corten_api::rules::ip::PerFamily;
use corten_api::status::Status;
use corten_json::{Value, json};
use ipnet::IpNet;
use jiff::Timestamp;

use super::create_if_missing;
use crate::objects::{Objects, Resource};

/// The name that upstream gives it.
const NAME: &str = "kubernetes";
const RESOURCE: Resource = Resource {
    group: GROUP,
    name: "servicecidrs",
};

pub(super) async fn ensure(objects: &dyn Objects, range: PerFamily<IpNet>) -> Result<(), Status> {
    let wanted = object(range, Timestamp::now());
    create_if_missing(objects, RESOURCE, "", NAME, wanted.clone()).await?;
    let Some(mut present) = objects.latest(RESOURCE, "", NAME).await? else {
        return Ok(());
    };
    if present["status"]["conditions"].is_null() {
        let mut ready = present.clone();
        ready["status"] = wanted["status"].clone();
        match objects.update_status(RESOURCE, "", ready).await {
            Ok(updated) => present = updated,
            // Another server was first, or the controller, which sets the condition too.
            Err(status) if status.code() == 409 => {}
            Err(status) => return Err(status),
        }
    }
    let ranges = &present["spec"]["cidrs"];
    if range.secondary().is_some() && *ranges == Value::of(&[range.primary()]) {
        present["spec"]["cidrs"] = Value::of(&range.to_vec());
        objects.update(RESOURCE, "", present).await?;
    } else if *ranges != Value::of(&range.to_vec()) {
        tracing::warn!(%ranges, %range, "the ServiceCIDR kubernetes has another range than this server; both are used");
    }
    Ok(())
}

/// Ready, because the server already allocates from this range.
fn object(range: PerFamily<IpNet>, now: Timestamp) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "ServiceCIDR",
        "metadata": {"name": NAME},
        "spec": {"cidrs": Value::of(&range.to_vec())},
        "status": {"conditions": [{
            "type": "Ready",
            "status": "True",
            "reason": "",
            "message": "Kubernetes default Service CIDR is ready",
            "lastTransitionTime": meta::format_time(now),
        }]},
    })
}
