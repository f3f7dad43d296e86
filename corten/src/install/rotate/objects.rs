//! The API objects, other than certificates, through which old keys would go on working after a rotation.

use std::collections::BTreeSet;

use anyhow::Result;
use corten_api::rules::MetaExt;
use corten_client::options::{ListOptions, Patch};
use corten_client::{Client, Object, Target};
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Secret};
use serde_json::json;

use crate::cluster::certificates::split;
use crate::cluster::identities::{self, CA};
use crate::host::seed::{self, NAMESPACE, ROTATION_CONFIG_MAP};
use crate::host::token;
use crate::install::{Progress, STEP_TIMEOUT, delete, retry};
use crate::rotation::record::Rotation;

/// The admission policy and its binding, which exist while a rotation has revoked workers.
const POLICY: &str = "corten-revoked-nodes";
/// Aggregated API servers trust the CAs in this ConfigMap. API servers only ever add to it.
const AUTHENTICATION: &str = "extension-apiserver-authentication";

/// Keeps these workers from registering again and from requesting certificates.
pub(super) async fn revoke(client: &Client, nodes: &BTreeSet<String>) -> Result<()> {
    if nodes.is_empty() {
        return Ok(());
    }
    let users = users_of(nodes);
    let rule = json!({"apiGroups": ["", "certificates.k8s.io"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"],
        "resources": ["nodes", "nodes/status", "certificatesigningrequests", "serviceaccounts/token", "podcertificaterequests"]});
    let validation = json!({"expression": format!("!(request.userInfo.username in {})", json!(users)), "message": "this node was revoked"});
    for (kind, spec) in [
        (
            "ValidatingAdmissionPolicy",
            json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]}),
        ),
        (
            "ValidatingAdmissionPolicyBinding",
            json!({"policyName": POLICY, "validationActions": ["Deny"]}),
        ),
    ] {
        let object = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": POLICY}, "spec": spec});
        seed::apply_object(client, object).await?;
    }
    remove_revoked(client, nodes).await
}

fn users_of(nodes: &BTreeSet<String>) -> Vec<String> {
    Vec::from_iter(
        nodes
            .iter()
            .map(|it| identities::node_client(it).request.common_name),
    )
}

/// Deletes the Nodes of revoked workers, and the signing requests that they or the holders of join tokens have made. The new
/// CA would otherwise sign those that are still open.
pub(super) async fn remove_revoked(client: &Client, nodes: &BTreeSet<String>) -> Result<()> {
    for node in nodes {
        purge::<Node>(client, node).await?;
    }
    let users = users_of(nodes);
    let options = ListOptions::default();
    for request in client
        .list_readable::<CertificateSigningRequest>(&options)
        .await?
    {
        let user = request.spec.username.unwrap_or_default();
        let is_issued = request.status.is_some_and(|it| it.certificate.is_some());
        if !is_issued && (users.contains(&user) || user.starts_with("system:bootstrap:")) {
            purge::<CertificateSigningRequest>(client, request.metadata.name()).await?;
        }
    }
    Ok(())
}

/// Deletes a cluster-wide object, whatever finalizers its author gave it. They are removed before, because the object may be
/// too large to be marked as terminating, and again afterwards, when no new one can be added.
async fn purge<K: Object>(client: &Client, name: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    let release = async || match client
        .patch_raw(&Target::of::<K>().named(name), &patch)
        .await
    {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    };
    release().await?;
    delete::<K>(client, "", name).await?;
    Ok(release().await?)
}

/// A server that was removed has a copy of them, and they name only the old CA.
pub(super) async fn delete_join_tokens(client: &Client, progress: Progress<'_>) -> Result<()> {
    for [id, ..] in retry(STEP_TIMEOUT, async || token::list(client).await).await? {
        retry(STEP_TIMEOUT, async || token::delete(client, &id).await).await?;
        progress("tokens", &format!("join token {id} deleted"));
    }
    Ok(())
}

/// Has the controllers sign the tokens in Secrets again. These never expire, so nothing else would.
pub(super) async fn renew_token_secrets(client: &Client, progress: Progress<'_>) -> Result<()> {
    let select =
        ListOptions::default().fields(&format!("type={}", corten_api::account_token::SECRET_TYPE));
    let secrets = retry(STEP_TIMEOUT, async || {
        Ok(client.list_readable::<Secret>(&select).await?)
    })
    .await?;
    for secret in secrets {
        let name = corten_client::ObjectName::of(&secret);
        if secret.immutable == Some(true) {
            progress(
                "tokens",
                &format!(
                    "the Secret {name} is immutable, and its token will stop working: create it again"
                ),
            );
            continue;
        }
        let patch = Patch::Merge(json!({"data": {"token": null}}));
        let target = Target::of::<Secret>()
            .in_namespace(&name.namespace)
            .named(&name.name);
        let clear = async || match client.patch_raw(&target, &patch).await {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        };
        retry(STEP_TIMEOUT, clear).await?;
        progress(
            "tokens",
            &format!("the Secret {name} has a new token: replace its copies"),
        );
    }
    Ok(())
}

/// Withdraws the old CAs from aggregated API servers, and deletes the rotation's objects.
pub(super) async fn finish(
    client: &Client,
    rotation: &Rotation,
    front_proxy_cas: &str,
) -> Result<()> {
    if let Some(mut map) = client
        .get_opt::<ConfigMap>(NAMESPACE, AUTHENTICATION)
        .await?
    {
        for (key, current) in [
            ("client-ca-file", rotation.certificate(CA)?),
            ("requestheader-client-ca-file", front_proxy_cas),
        ] {
            // It only removes, since the servers' reports are not signed.
            if let Some(bundle) = map.data.as_mut().and_then(|it| it.get_mut(key)) {
                *bundle = split(bundle)
                    .into_iter()
                    .filter(|it| split(current).contains(it))
                    .collect();
            }
        }
        client.update(&map).await?;
    }
    for node in &rotation.revoked {
        purge::<Node>(client, node).await?;
    }
    delete::<ValidatingAdmissionPolicyBinding>(client, "", POLICY).await?;
    delete::<ValidatingAdmissionPolicy>(client, "", POLICY).await?;
    delete::<ConfigMap>(client, NAMESPACE, ROTATION_CONFIG_MAP).await
}
