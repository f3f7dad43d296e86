//! Approves a node's request for its own serving certificate. Watches CertificateSigningRequests; reads Nodes.
//!
//! Upstream leaves the approval of serving certificates to an operator, and so does a cluster that grants nobody
//! `certificatesigningrequests/selfnodeserver`. A node reports its own addresses, so grant that permission only where
//! serving certificates have a CA of their own.

use corten_api::rules::MetaExt;
use corten_api::rules::keys::SIGNER_KUBELET_SERVING;
use corten_api::rules::node::host_addresses;
use corten_client::cache::Caches;
use corten_client::runner::{Reconciler, Run, Step};
use corten_client::{ObjectName, Result};
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestSpec,
};
use k8s_openapi::api::core::v1::Node;

use super::{Approver, RETRY, Verdict, conditions};
use crate::signing::{self, NODE_PREFIX};
use crate::starter::Starter;

const NAME: &str = "kubelet-serving-approving-controller";

struct ServingApprover(Approver);

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let approver = Approver {
        client: starter.client_of(NAME),
        requests: caches.of(),
    };
    let runner = starter
        .runner(ServingApprover(approver))
        .retry(RETRY)
        .watch(&caches.of::<CertificateSigningRequest>(), |_, change| {
            vec![ObjectName::of(&**change.object())]
        });
    starter.spawn(runner);
}

impl Reconciler for ServingApprover {
    type Key = ObjectName;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn step(&self, key: ObjectName, _run: &Run<'_, ObjectName>) -> Result<Step> {
        let Self(approver) = self;
        let request = approver.requests.get_named(&key);
        let Some(request) = request.filter(|request| {
            request.spec.signer_name == SIGNER_KUBELET_SERVING && conditions(request).is_empty()
        }) else {
            return Ok(Step::Done);
        };
        let Some(name) = request
            .spec
            .username
            .as_deref()
            .and_then(|user| user.strip_prefix(NODE_PREFIX))
        else {
            return Ok(Step::Done);
        };
        // Read the Node from the API server and not from the cache, because a joining host creates its Node only a
        // moment before the signing request.
        let node = approver.client.get_opt::<Node>("", name).await?;
        if !node.is_some_and(|node| is_for_itself(&request.spec, &node))
            || !approver
                .is_authorized(&request.spec, "selfnodeserver")
                .await?
        {
            return Ok(Step::Retry);
        }
        approver
            .decide(
                &request,
                Verdict::Approved,
                "The node requests a serving certificate for its own addresses.",
            )
            .await
    }
}

/// Whether the subject is the requester, and each alternative name is the name or an address of the requester's Node. A
/// cloud may list neither the Node's name nor the address that its host has just moved to.
fn is_for_itself(spec: &CertificateSigningRequestSpec, node: &Node) -> bool {
    let Ok(request) = signing::parse(spec) else {
        return false;
    };
    let subject = request.subject();
    let addresses = node
        .status
        .as_ref()
        .and_then(|status| status.addresses.as_deref())
        .unwrap_or_default();
    let of_host = host_addresses(node);
    let is_own = |name: &String| {
        name == node.metadata.name()
            || addresses.iter().any(|own| own.address == *name)
            || name.parse().is_ok_and(|ip| of_host.contains(&ip))
    };
    spec.username.as_ref() == Some(&subject.common_name)
        && signing::is_kubelet_serving(&subject, spec.usages.as_deref().unwrap_or_default())
        && request
            .host_names()
            .is_some_and(|names| names.iter().all(is_own))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::spec;
    use super::*;

    #[test]
    fn a_node_gets_a_serving_certificate_only_for_its_own_names() {
        let addresses = json!([{"type": "Hostname", "address": "n1.cloud.example"}, {"type": "InternalIP", "address": "192.0.2.1"}]);
        let node: Node = serde_json::from_value(
            json!({"metadata": {"name": "n1"}, "status": {"addresses": addresses}}),
        )
        .unwrap();
        for (subject, names, usage, approved) in [
            ("system:node:n1", ["n1", "192.0.2.1"], "server auth", true),
            ("system:node:n1", ["n1", "192.0.2.2"], "server auth", false),
            (
                "system:node:n1",
                ["kubernetes", "192.0.2.1"],
                "server auth",
                false,
            ),
            ("system:node:n2", ["n1", "192.0.2.1"], "server auth", false),
            ("system:node:n1", ["n1", "192.0.2.1"], "client auth", false),
        ] {
            let spec = spec(
                subject,
                "system:nodes",
                &names,
                &["digital signature", usage],
            );
            assert_eq!(
                is_for_itself(&spec, &node),
                approved,
                "{subject} {names:?} {usage}"
            );
        }
    }
}
