//! How a joining server gets the cluster's keys: in the Secret `corten-join-<token ID>`, encrypted with AES-256-GCM.
//!
//! The bootstrap token's Secret owns the Secret with the keys, so both are deleted when the token is used, is revoked
//! or expires. Invariant: the API server shows the keys' Secret only to the first host that claims the token.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use corten_base::pki::{write_private, write_public};
use corten_client::Client;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{BootstrapClient, JoinToken};
use crate::cluster::pki::{CA_CHAIN, SHARED_FILES};
use crate::cluster::{Member, encryption};
use crate::host::config::{ClusterConfig, Installation};
use crate::host::layout::Layout;
use crate::host::seed::{self, NAMESPACE};

/// What a joining server receives from the cluster: the CA and other shared key files, the store's members and the
/// cluster's settings.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClusterKeys {
    /// The contents of the shared key and certificate files, by file name.
    files: BTreeMap<String, String>,
    /// The store members when the token was made.
    members: Vec<Member>,
    /// The settings of the server that made the token.
    pub(crate) settings: ClusterConfig,
}

impl ClusterKeys {
    /// Writes the keys and the member list to the host.
    pub(crate) fn save(&self, installation: &Installation) -> Result<()> {
        for name in SHARED_FILES {
            let text = self
                .files
                .get(name)
                .with_context(|| format!("the cluster's keys lack {name}"))?;
            let write = if name.ends_with(".key") {
                write_private
            } else {
                write_public
            };
            write(&installation.pki().path(name), text)?;
        }
        if let Some(chain) = self.files.get(CA_CHAIN) {
            write_public(&installation.pki().path(CA_CHAIN), chain)?;
        }
        installation.save_members(&self.members)
    }
}

/// Creates the Secret with the cluster's encrypted keys for a server token, and the RBAC objects that let only the host
/// that claims the token read it. `owner` is the bootstrap token's Secret.
pub(super) async fn publish(
    client: &Client,
    installation: &Installation,
    token: &JoinToken,
    owner: &Secret,
) -> Result<()> {
    let mut keys = ClusterKeys {
        files: BTreeMap::new(),
        members: installation.members(),
        settings: installation.cluster.clone(),
    };
    for name in SHARED_FILES {
        let text = std::fs::read_to_string(installation.pki().path(name)).context(name)?;
        keys.files.insert(name.to_owned(), text);
    }
    if let Ok(chain) = std::fs::read_to_string(installation.pki().path(CA_CHAIN)) {
        keys.files.insert(CA_CHAIN.to_owned(), chain);
    }
    let encrypted = ByteString(encryption::encrypt(
        key(token)?,
        &token.id,
        serde_json::to_vec(&keys)?,
    )?);
    let name = secret_name(token);
    let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": owner.metadata.name, "uid": owner.metadata.uid});
    let metadata = json!({"namespace": NAMESPACE, "name": name, "ownerReferences": [owner]});
    let rule = json!({"apiGroups": [""], "resources": ["secrets"], "resourceNames": [name], "verbs": ["get"]});
    let [role, binding] = seed::grant(&metadata, &rule, "Group", &token.claimants());
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"keys": encrypted}});
    for object in [role, binding, secret] {
        seed::apply_object(client, object).await?;
    }
    Ok(())
}

/// Claims the single-use server token for this host, and returns the cluster's keys. The same host may repeat the call
/// until it reboots.
pub(crate) async fn claim(token: &JoinToken, layout: &Layout) -> Result<ClusterKeys> {
    // Save the random claim value before sending it, because the API server may record the claim although its response
    // is lost.
    let file = layout.run_dir().join("join-claim");
    if !file.exists() {
        write_private(&file, &format!("{:032x}", rand::random::<u128>()))?;
    }
    let client = BootstrapClient::new(token)?.claiming(&std::fs::read_to_string(&file)?);
    let path = format!(
        "/api/v1/namespaces/{NAMESPACE}/secrets/{}",
        secret_name(token)
    );
    let secret: Secret = client.get(&path).await?;
    let encrypted = secret
        .data
        .as_ref()
        .and_then(|data| data.get("keys"))
        .context("the token's Secret has no keys")?;
    let keys = encryption::decrypt(key(token)?, &token.id, encrypted.0.clone());
    let keys = keys.context("the token does not decrypt the cluster's keys; copy it again")?;
    Ok(serde_json::from_slice(&keys)?)
}

fn secret_name(token: &JoinToken) -> String {
    format!("corten-join-{}", token.id)
}

fn key(token: &JoinToken) -> Result<&[u8; 32]> {
    token.key.as_ref().context("this is not a server token")
}
