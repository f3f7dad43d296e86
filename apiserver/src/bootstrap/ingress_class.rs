//! The IngressClass of the built-in ingress. It is created if missing and never changed, so an operator can remove its
//! default mark.

use corten_api::kinds::networking::GROUP;
use corten_api::rules::ingress::{CLASS, CONTROLLER, DEFAULT_ANNOTATION};
use corten_api::status::Status;
use corten_json::json;

use super::create_if_missing;
use crate::objects::{Objects, Resource};

pub(super) async fn ensure(objects: &dyn Objects) -> Result<(), Status> {
    let resource = Resource {
        group: GROUP,
        name: "ingressclasses",
    };
    let class = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": CLASS, "annotations": {DEFAULT_ANNOTATION: "true"}},
        "spec": {"controller": CONTROLLER},
    });
    create_if_missing(objects, resource, "", CLASS, class).await
}
