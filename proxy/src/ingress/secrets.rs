//! The TLS Secrets that routes name. Each has its own watch, because a node may not list Secrets.
//!
//! Invariant: when a Secret becomes invalid or is deleted, its last valid certificate stays.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::rules::ingress::{KEY_PAIR_FIELD, NO_KEY_PAIR, key_pair};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::check_pair;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::options::ListOptions;
use corten_client::{Client, ClientConfig, ObjectName};
use corten_ingress::model::{Certificate, Certificates};
use k8s_openapi::api::core::v1::Secret;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;

use super::sources::{Key, Queue};

/// The API server allows 250 streams on a connection.
const WATCHES_PER_CONNECTION: usize = 200;

pub(super) struct Secrets {
    config: ClientConfig,
    /// The reference count tells how many watches use a connection.
    clients: Vec<Arc<Client>>,
    watched: BTreeMap<ObjectName, Watched>,
    /// The Secrets whose watch is yet to be started.
    pending: BTreeSet<ObjectName>,
    pub(super) certificates: Certificates,
    queue: Arc<Queue>,
}

struct Watched {
    cache: Cache<Secret>,
    stop: Shutdown,
    _client: Arc<Client>,
    /// The version that was parsed last.
    seen: Option<Arc<Secret>>,
    valid: Option<Arc<Certificate>>,
    failure: Option<String>,
}

impl Secrets {
    pub(super) fn new(config: ClientConfig, queue: Arc<Queue>) -> Self {
        Self {
            config,
            clients: Vec::new(),
            watched: BTreeMap::new(),
            pending: BTreeSet::new(),
            certificates: Certificates::new(),
            queue,
        }
    }

    /// Starts or stops the watch of each Secret, by whether it is needed. After an error, the next call tries again.
    pub(super) fn watch(&mut self, changes: Vec<(ObjectName, bool)>) -> corten_client::Result<()> {
        for (name, is_needed) in changes {
            if !is_needed {
                self.pending.remove(&name);
                self.watched.remove(&name);
                self.certificates.remove(&name.to_string());
                self.clients.retain(|client| Arc::strong_count(client) > 1);
            } else if !self.watched.contains_key(&name) {
                self.pending.insert(name);
            }
        }
        while let Some(name) = self.pending.first().cloned() {
            let watched = Watched::start(self.client()?, &name, Arc::clone(&self.queue));
            self.pending.remove(&name);
            self.watched.insert(name, watched);
        }
        Ok(())
    }

    pub(super) async fn wait_synced(&self) {
        for (name, watched) in &self.watched {
            watched.cache.wait_synced().await;
            // The watch's own task may not have run yet.
            self.queue.add(Key::Secret(name.clone()));
        }
    }

    /// Reads the Secret into `certificates`. Returns what is wrong with its present version.
    pub(super) fn refresh(&mut self, name: &ObjectName) -> Option<&str> {
        let watched = self.watched.get_mut(name)?;
        watched.refresh(name);
        if let Some(valid) = &watched.valid {
            self.certificates
                .insert(name.to_string(), Arc::clone(valid));
        }
        watched.failure.as_deref()
    }

    fn client(&mut self) -> corten_client::Result<Arc<Client>> {
        if let Some(client) = self
            .clients
            .iter()
            .find(|it| Arc::strong_count(it) <= WATCHES_PER_CONNECTION)
        {
            return Ok(Arc::clone(client));
        }
        let client = Arc::new(Client::connect(&self.config)?);
        self.clients.push(Arc::clone(&client));
        Ok(client)
    }
}

impl Watched {
    fn start(client: Arc<Client>, name: &ObjectName, queue: Arc<Queue>) -> Self {
        let fields = format!("metadata.name={},{KEY_PAIR_FIELD}=true", name.name);
        let options =
            CacheOptions::all().select(ListOptions::namespace(&name.namespace).fields(&fields));
        let stop = Shutdown::new();
        let cache = Cache::start(
            &client,
            options.strip(|it: &mut Secret| it.metadata.annotations = None),
            &stop,
        );
        let (source, stopped) = (cache.clone(), stop.clone());
        let key = Key::Secret(name.clone());
        spawn("ingress-secret", TaskKind::Critical, async move {
            let notify = async {
                source.wait_synced().await;
                let mut changes = source.subscribe();
                // An absent Secret causes no change, but must be reported.
                queue.add(key.clone());
                while changes.next().await.is_some() {
                    queue.add(key.clone());
                }
            };
            tokio::select! {
                biased;
                () = stopped.wait() => {}
                () = notify => {}
            }
        });
        Self {
            cache,
            stop,
            _client: client,
            seen: None,
            valid: None,
            failure: None,
        }
    }

    fn refresh(&mut self, name: &ObjectName) {
        let is_synced = self.cache.is_synced();
        let Some(secret) = self.cache.get_named(name) else {
            self.failure = is_synced.then(|| NO_KEY_PAIR.to_owned());
            return;
        };
        if !self
            .seen
            .as_ref()
            .is_some_and(|seen| Arc::ptr_eq(seen, &secret))
        {
            let [chain, key] = key_pair(&secret);
            match parse(chain, key) {
                Ok(certificate) => (self.valid, self.failure) = (Some(Arc::new(certificate)), None),
                Err(failure) => self.failure = Some(failure),
            }
            self.seen = Some(secret);
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.stop.trigger();
    }
}

pub(super) fn parse(chain: &[u8], key: &[u8]) -> Result<Certificate, String> {
    check_pair(chain, key)?;
    let leaf = CertificateDer::from_pem_slice(chain).map_err(|error| error.to_string())?;
    let (_, leaf) =
        x509_parser::parse_x509_certificate(&leaf).map_err(|error| error.to_string())?;
    let alternative = leaf
        .subject_alternative_name()
        .map_err(|error| error.to_string())?;
    let names = alternative
        .iter()
        .flat_map(|it| &it.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) if !name.is_empty() && !name.starts_with('.') => {
                Some(name.to_ascii_lowercase())
            }
            _ => None,
        });
    Ok(Certificate {
        chain: String::from_utf8_lossy(chain).into_owned(),
        key: String::from_utf8_lossy(key).into_owned(),
        names: names.collect(),
    })
}
