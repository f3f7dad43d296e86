//! The admission policy that keeps new Nodes out while the CAs are being replaced.
//!
//! The holder of a leaked node token can have certificates for names that it has never registered, so nobody knows to revoke
//! them. Invariant: while the policy exists, a node registers only under a name that an administrator has admitted.

use std::collections::BTreeSet;

use anyhow::Result;
use corten_client::options::Patch;
use corten_client::{Client, Target};
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use serde_json::{Value, json};

use super::seed;

/// The name of the policy and of its binding.
pub(crate) const POLICY: &str = "corten-new-nodes";
/// An expression has at most 100,000 characters, and a name 253. A policy has at most 64 conditions.
const NAMES_PER_CONDITION: usize = 300;
const MESSAGE: &str = "the CAs are being replaced, and this Node is new or was deleted; run `corten join` with a token from `corten token create node --name NAME`";

/// Lets nodes register only under these names. Those of existing Nodes must be among them: an agent creates its Node at each
/// start, and admission comes before the answer that it exists.
pub(crate) async fn restrict(client: &Client, names: &BTreeSet<String>) -> Result<()> {
    seed::apply_policy(client, POLICY, spec(names)).await
}

/// Admits the name of a join token, if the policy exists. [`restrict`] keeps the condition, as it does not own it.
pub(super) async fn admit(client: &Client, token_id: &str, name: &str) -> Result<()> {
    let value = condition(&format!("token-{token_id}"), &[name]);
    let patch =
        Patch::Json(json!([{"op": "add", "path": "/spec/matchConditions/-", "value": value}]));
    let target = Target::of::<ValidatingAdmissionPolicy>().named(POLICY);
    match client.patch_raw(&target, &patch).await {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}

fn spec(names: &BTreeSet<String>) -> Value {
    let names = Vec::from_iter(names.iter().map(String::as_str));
    let chunks = names.chunks(NAMES_PER_CONDITION).enumerate();
    let conditions =
        Vec::from_iter(chunks.map(|(index, names)| condition(&format!("nodes-{index}"), names)));
    let rule = json!({"apiGroups": [""], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["nodes"]});
    let validation = json!({"expression": "!request.userInfo.username.startsWith('system:node:')", "message": MESSAGE});
    json!({"matchConstraints": {"resourceRules": [rule]}, "matchConditions": conditions, "validations": [validation]})
}

/// Exempts these Nodes, since a policy applies only if all its conditions hold.
fn condition(name: &str, nodes: &[&str]) -> Value {
    json!({"name": name, "expression": format!("!(object.metadata.name in {})", json!(nodes))})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_has_room_for_every_node_of_a_large_cluster() {
        let names = BTreeSet::from_iter((0..5_000).map(|it| format!("{it:0253}")));
        let spec = spec(&names);
        let conditions = spec["matchConditions"].as_array().unwrap();
        let texts = Vec::from_iter(conditions.iter().filter_map(|it| it["expression"].as_str()));
        assert!(texts.len() <= 32 && texts.iter().all(|it| it.len() <= 100_000));
        assert_eq!(texts.concat().matches('"').count(), 2 * names.len());
    }
}
