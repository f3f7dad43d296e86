//! Defines which keys and certificates each Secret of a Helm release holds, and issues them. No I/O.
//!
//! Invariant: a Secret holds only what its consumer needs, and changes only when a certificate is due or its names differ.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_base::pki::{Authority, CertRequest, signing_key_pair};
use jiff::Timestamp;

use super::CERTIFICATE_LIFETIME;
use super::address::Address;
use super::management::Data;
use crate::cluster::MEMBERS_MAX;
use crate::cluster::certificates::{renewal_reason, with_repaired_ca};
use crate::cluster::identities::{self, CA, FRONT_PROXY_CA, Identity, MASTERS, NODE_CA, STORE_CA};
use crate::cluster::pki::{ENCRYPTION_KEY, SERVICE_ACCOUNT_KEY};
use crate::hosted::ControlPlane;

/// The name suffix of the administrator's Secret, and also the key of the kubeconfig in that Secret.
pub(super) const KUBECONFIG: &str = "kubeconfig";
pub(super) const KEEPER_STORE_CLIENT: &str = "keeper-store-client";

/// Describes the keys and certificates that one component gets in its Secret.
pub(super) struct Consumer {
    /// The suffix of the Secret's name, which follows the Helm release's name.
    pub(super) secret: &'static str,
    /// The entries that are copied into this Secret from the Secret with the CAs and root keys. The certificates of the
    /// CAs that sign `leaves` are copied in addition.
    copied: &'static [&'static str],
    /// The leaf certificates in the Secret. Each is stored as `<file>.crt` and `<file>.key`.
    leaves: Vec<Identity>,
}

/// Generates a new cluster's CAs, service account key and encryption key, as Secret data with the file names that they
/// have on hosts.
pub(super) fn create_roots() -> Result<Data> {
    let mut roots = Data::new();
    for name in [CA, STORE_CA, NODE_CA, FRONT_PROXY_CA] {
        add_ca(&mut roots, name)?;
    }
    roots.insert(SERVICE_ACCOUNT_KEY.to_owned(), signing_key_pair()?.0);
    roots.insert(
        ENCRYPTION_KEY.to_owned(),
        STANDARD.encode(rand::random::<[u8; 32]>()),
    );
    Ok(roots)
}

/// Issues the certificate of each CA in `roots` again whose dates a wrong clock has set. Returns whether any changed.
pub(super) fn repair_roots(roots: &mut Data, now: Timestamp) -> Result<bool> {
    let mut has_changed = false;
    for ca in [CA, STORE_CA, NODE_CA, FRONT_PROXY_CA] {
        let file = format!("{ca}.crt");
        let key_pem = get(roots, &format!("{ca}.key"))?;
        if let Some(bundle) = with_repaired_ca(ca, get(roots, &file)?, key_pem, now) {
            roots.insert(file, bundle);
            has_changed = true;
        }
    }
    Ok(has_changed)
}

pub(super) fn add_ca(roots: &mut Data, name: &str) -> Result<()> {
    let ca = Authority::create(&format!("corten-{name}"))?;
    roots.insert(format!("{name}.crt"), ca.cert_pem().to_owned());
    roots.insert(format!("{name}.key"), ca.key_pem().to_owned());
    Ok(())
}

impl Consumer {
    pub(super) fn keeper() -> Self {
        let api = Identity::client("keeper", CA, "corten:keeper", &[MASTERS]);
        let store = Identity::client(KEEPER_STORE_CLIENT, STORE_CA, "corten-keeper", &[]);
        Self::new("keeper", &[], vec![api, store])
    }

    /// Describes the store's Secret. Its single certificate is valid for the pods of all possible ordinals, so that
    /// scaling the store changes no Secret.
    pub(super) fn store(plane: &ControlPlane) -> Self {
        let hosts = (0..MEMBERS_MAX).map(|ordinal| plane.store_host(ordinal));
        Self::new(
            "store",
            &[],
            vec![identities::store("store", "corten-store", hosts.collect())],
        )
    }

    pub(super) fn apiserver(plane: &ControlPlane, address: Option<&Address>) -> Self {
        let mut names = vec![plane.service_host("apiserver")];
        if let Some(Address { host, socket }) = address {
            names.extend([host.clone(), socket.ip().to_string()]);
        }
        let copied = &["node-ca.crt", SERVICE_ACCOUNT_KEY, ENCRYPTION_KEY];
        Self::new(
            "apiserver",
            copied,
            identities::apiserver(&plane.networks(), names).into(),
        )
    }

    /// Describes the Secrets that hold one client certificate each: those of the scheduler, the controllers, backups,
    /// monitoring and the administrator.
    pub(super) fn clients() -> [Self; 5] {
        let signing = &["ca.key", "node-ca.crt", "node-ca.key", SERVICE_ACCOUNT_KEY];
        let backup = Identity::client("backup", STORE_CA, "corten-backup", &[]);
        [
            Self::new("scheduler", &[], vec![identities::scheduler()]),
            Self::new("controllers", signing, vec![identities::controllers()]),
            Self::new("backup", &[], vec![backup]),
            Self::new("monitoring", &[], vec![identities::monitoring()]),
            Self::new(KUBECONFIG, &[], vec![identities::admin()]),
        ]
    }

    fn new(secret: &'static str, copied: &'static [&'static str], leaves: Vec<Identity>) -> Self {
        Self {
            secret,
            copied,
            leaves,
        }
    }

    /// Copies the needed root keys into the Secret's `data`, and issues each certificate that is missing or due. Other
    /// entries are kept, because pods of another release may need them during an upgrade.
    pub(super) fn renew(&self, roots: &Data, data: &mut Data, now: Timestamp) -> Result<()> {
        for key in self.copied {
            data.insert((*key).to_owned(), get(roots, key)?.to_owned());
        }
        for Identity {
            ca,
            file: name,
            request,
        } in &self.leaves
        {
            let ca_pem = get(roots, &format!("{ca}.crt"))?;
            data.insert(format!("{ca}.crt"), ca_pem.to_owned());
            let cert = format!("{name}.crt");
            let key = format!("{name}.key");
            let current = data.get(&key).and(data.get(&cert));
            if current.is_none_or(|pem| renewal_reason(pem, ca_pem, request, now).is_some()) {
                let ca_key = get(roots, &format!("{ca}.key"))?;
                let issuer =
                    Authority::from_pem((*ca).to_owned(), ca_pem.to_owned(), ca_key.to_owned())?;
                let issued = issuer.issue(&CertRequest {
                    valid_for: CERTIFICATE_LIFETIME,
                    ..request.clone()
                })?;
                data.extend([(cert, issued.cert_pem), (key, issued.key_pem)]);
            }
        }
        Ok(())
    }
}

/// A kubeconfig with the administrator's certificate from `data`.
pub(super) fn kubeconfig(plane: &ControlPlane, address: &Address, data: &Data) -> Result<String> {
    let pems = [
        get(data, "ca.crt")?,
        get(data, "admin.crt")?,
        get(data, "admin.key")?,
    ];
    crate::cluster::pki::kubeconfig_of(&address.url(), &plane.name, &plane.object("admin"), pems)
}

pub(super) fn get<'a>(data: &'a Data, key: &str) -> Result<&'a str> {
    data.get(key)
        .map(String::as_str)
        .with_context(|| format!("the PKI Secret has no {key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_change_only_with_their_names_or_their_age() {
        let plane = ControlPlane::example();
        let roots = create_roots().unwrap();
        let now = Timestamp::now();
        let mut data = Data::new();
        let mut changed = |address: Option<&Address>, now| {
            let before = data.clone();
            Consumer::apiserver(&plane, address)
                .renew(&roots, &mut data, now)
                .unwrap();
            let changed = data.keys().filter(|key| before.get(*key) != data.get(*key));
            changed.cloned().collect::<Vec<_>>()
        };
        changed(None, now);
        assert!(changed(None, now + CERTIFICATE_LIFETIME / 2).is_empty());
        let address = Address {
            host: "api.example.org".to_owned(),
            socket: "192.0.2.1:443".parse().unwrap(),
        };
        assert_eq!(
            changed(Some(&address), now),
            ["apiserver.crt", "apiserver.key"]
        );
        assert_eq!(
            changed(Some(&address), now + CERTIFICATE_LIFETIME * 4 / 5).len(),
            8
        );
    }

    #[test]
    fn root_keys_reach_only_the_roles_that_use_them() {
        let plane = ControlPlane::example();
        let roots = create_roots().unwrap();
        let holders = |key: &str| {
            let servers = [Consumer::store(&plane), Consumer::apiserver(&plane, None)];
            let holds = |consumer: &Consumer| {
                let mut data = Data::new();
                consumer.renew(&roots, &mut data, Timestamp::now()).unwrap();
                data.values().any(|value| *value == roots[key])
            };
            let all = servers.into_iter().chain(Consumer::clients());
            all.filter(holds)
                .map(|consumer| consumer.secret)
                .collect::<Vec<_>>()
        };
        assert_eq!(holders("ca.key"), ["controllers"]);
        assert_eq!(holders("encryption.key"), ["apiserver"]);
        assert!(holders("store-ca.key").is_empty());
    }

    #[test]
    fn a_ca_that_begins_in_the_future_is_repaired_once_and_keeps_its_certificates() {
        let mut roots = create_roots().unwrap();
        let key = rcgen::KeyPair::from_pem(&roots["ca.key"]).unwrap();
        let mut params = rcgen::CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "corten-ca");
        params.not_before = rcgen::date_time_ymd(2200, 1, 1);
        roots.insert("ca.crt".to_owned(), params.self_signed(&key).unwrap().pem());
        let now = Timestamp::now();
        let mut data = Data::new();
        Consumer::keeper().renew(&roots, &mut data, now).unwrap();
        let before = data.clone();
        assert!(repair_roots(&mut roots, now).unwrap());
        assert!(!repair_roots(&mut roots, now).unwrap());
        Consumer::keeper().renew(&roots, &mut data, now).unwrap();
        let changed = data.keys().filter(|key| before.get(*key) != data.get(*key));
        assert_eq!(Vec::from_iter(changed), ["ca.crt"]);
    }
}
