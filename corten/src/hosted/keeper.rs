//! `corten keeper`: the process that does for one release of the Helm chart `helm/corten` what templates cannot. It
//! issues and renews certificates, manages the store's membership and cluster level, and publishes a kubeconfig and a
//! join token.
//!
//! The control plane keeps running without the keeper. The keeper is ready when everything is as requested, which `helm
//! --wait` relies on. Invariant: the keeper writes no field that the chart renders, and all its state is in Secrets, so
//! it may be killed at any time.

mod address;
mod join;
mod level;
mod management;
mod membership;
mod pki;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_base::admin::{AdminServer, Readiness};
use corten_base::shutdown::Shutdown;
use corten_base::telemetry::TelemetryConfig;
use jiff::Timestamp;

use crate::hosted::members::{self, Connection, Consistency};
use crate::hosted::{ControlPlane, FOUNDER, secret_file};
use address::Address;
use corten_syntax::duration::parse_period;
use management::{Data, Management, StoreSet};
use membership::Change;
use pki::Consumer;

/// Lifetime of all leaf certificates, nodes' included.
pub(crate) const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
/// The port on which the keeper, the process that manages a hosted control plane, serves health checks and metrics.
const ADMIN_PORT: u16 = 10262;
/// The pause between two reconcile passes of `corten keeper` while there is work to do. `INTERVAL_IDLE` applies while
/// everything is ready. The keeper polls instead of watching, because a pass reads only about 15 objects by name, and
/// watching them would need as many streams.
const INTERVAL_BUSY: Duration = Duration::from_millis(500);
const INTERVAL_IDLE: Duration = Duration::from_secs(5);
/// The time limit for one reconcile pass of the keeper, so that a pass cannot hang on a dead connection.
const PASS_TIMEOUT: Duration = Duration::from_secs(60);
/// The key in the keeper's state Secret that records that the store has been bootstrapped. It is set to the store's
/// cluster ID the first time that a member responds.
const FOUNDED: &str = "founded";

/// Arguments of `corten keeper`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    plane: ControlPlane,
    /// Number of store members.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    members: u8,
    /// The DNS name or IPv4 address under which nodes and users reach the hosted API server. Default: the address of
    /// the API's Service.
    #[arg(long)]
    address: Option<String>,
    /// How long after an upgrade the store's cluster level stays unchanged, so that a rollback remains possible, as in
    /// 24h.
    #[arg(long, default_value = "24h", value_parser = parse_period)]
    soak: Duration,
    /// Set this if the store's data is deleted together with its StatefulSet. The keeper's record that the cluster
    /// exists is then deleted with the StatefulSet too.
    #[arg(long)]
    ephemeral: bool,
}

struct Keeper {
    options: Options,
    management: Management,
    readiness: Readiness,
    /// The contents of the keeper's own certificate files, as they are in its PKI directory.
    credentials: Data,
    tokens: join::Publisher,
}

/// Runs the keeper's reconcile loop until SIGTERM. Fails only at startup, for example outside a pod with a service
/// account.
pub async fn run(options: Options, telemetry: &TelemetryConfig) -> Result<()> {
    let _guard = corten_base::process::init(telemetry, "keeper")?;
    let shutdown = Shutdown::new();
    shutdown.on_signals()?;
    let admin = AdminServer::new("keeper");
    let mut keeper = Keeper {
        management: Management::connect(&options.plane)?,
        options,
        readiness: admin.readiness(),
        credentials: Data::new(),
        tokens: join::Publisher::default(),
    };
    keeper
        .readiness
        .set("reconcile", Err("starting".to_owned()));
    admin
        .serve(
            crate::hosted::settings::listen(ADMIN_PORT),
            None,
            shutdown.clone(),
        )
        .await?;
    loop {
        tokio::select! {
            biased;
            () = shutdown.wait() => return Ok(()),
            // Cancelling a pass at shutdown is safe, because each of its writes is complete in itself.
            () = Box::pin(keeper.pass()) => {}
        }
    }
}

impl Keeper {
    async fn pass(&mut self) {
        let outcome = tokio::time::timeout(PASS_TIMEOUT, Box::pin(self.reconcile())).await;
        self.report("reconcile", outcome.context("timed out").flatten());
        let idle = self
            .readiness
            .run()
            .iter()
            .all(|(_, outcome)| outcome.is_ok());
        tokio::time::sleep(if idle { INTERVAL_IDLE } else { INTERVAL_BUSY }).await;
    }

    /// Runs one pass over the hosted control plane's keys, store membership, cluster level and Secrets. The membership
    /// and level steps report their own readiness and do not stop the pass when they fail. They come before the API's
    /// address is needed, because a pending load balancer must not delay the repair of a store member.
    async fn reconcile(&mut self) -> Result<()> {
        let set = self.management.store_set().await?;
        let roots = self.roots().await?;
        self.renew_own_credentials(&roots)?;

        let connect = |consistency| {
            members::connect(&self.options.plane, pki::KEEPER_STORE_CLIENT, consistency)
        };
        let (store, consistency) = match connect(Consistency::Linearizable).await {
            Ok(store) => (Ok(store), Consistency::Linearizable),
            Err(_) => (
                connect(Consistency::Serializable).await,
                Consistency::Serializable,
            ),
        };
        let state = self.update_state(&set, store.as_ref().ok()).await?;
        let founded = state.contains_key(FOUNDED);
        self.publish_store_secret(&set, &roots, founded).await?;
        // Stop here until the store's bootstrap is recorded, so that no role except the store gets credentials before
        // then. No client can write to the store in the meantime, so no write is lost if the bootstrap has to be
        // repeated.
        ensure!(
            founded,
            "waiting for the first store pod to found the cluster"
        );

        let membership = self
            .change_membership(&set, store.as_ref().ok(), consistency)
            .await;
        self.report("membership", membership);
        if let Ok(store) = &store {
            self.report(
                "level",
                level::finalize_after(self.options.soak, &state, store).await,
            );
        }
        let address = self.publish_client_secrets(&set, &roots).await?;
        let mut secret = self.management.secret("join").await?;
        self.tokens
            .refresh(
                &self.options.plane,
                &address,
                pki::get(&roots, "ca.crt")?,
                &mut secret.data,
            )
            .await?;
        self.management.save(&secret, Some(&set)).await
    }

    /// Reads the cluster's CAs and root keys from their Secret, and creates them the first time. The Secret has no
    /// owner, because volumes and backups outlive the Helm release and are useless without these keys.
    async fn roots(&self) -> Result<Data> {
        let mut secret = self.management.secret("pki").await?;
        if secret.data.is_empty() {
            ensure!(
                !self
                    .management
                    .secret("state")
                    .await?
                    .data
                    .contains_key(FOUNDED),
                "Secret {} is missing although the cluster exists; restore it from your copy",
                self.options.plane.object("pki")
            );
            secret.data = pki::create_roots()?;
            self.management.save(&secret, None).await?;
        } else if !secret.data.contains_key("front-proxy-ca.crt") {
            // Add the front-proxy CA, which a cluster that was created by an older release lacks.
            pki::add_ca(&mut secret.data, crate::cluster::identities::FRONT_PROXY_CA)?;
            self.management.save(&secret, None).await?;
        } else if pki::repair_roots(&mut secret.data, Timestamp::now())? {
            self.management.save(&secret, None).await?;
        }
        Ok(secret.data)
    }

    fn renew_own_credentials(&mut self, roots: &Data) -> Result<()> {
        let mut renewed = self.credentials.clone();
        Consumer::keeper().renew(roots, &mut renewed, Timestamp::now())?;
        if renewed != self.credentials {
            for (key, value) in &renewed {
                corten_base::pki::write_private(&secret_file(key), value)?;
            }
            self.credentials = renewed;
        }
        Ok(())
    }

    async fn update_state(&self, set: &StoreSet, store: Option<&Connection>) -> Result<Data> {
        let mut state = self.management.secret("state").await?;
        if let Some(store) = store {
            state.data.insert(
                FOUNDED.to_owned(),
                format!("{:x}", store.membership.cluster_id),
            );
        }
        if set.rolled_out && self.management.api_rolled_out().await? {
            level::start_soak(
                &mut state.data,
                corten_store::known_level(),
                Timestamp::now(),
            );
        }
        self.management
            .save(&state, self.options.ephemeral.then_some(set))
            .await?;
        Ok(state.data)
    }

    async fn publish_store_secret(
        &self,
        set: &StoreSet,
        roots: &Data,
        founded: bool,
    ) -> Result<()> {
        let consumer = Consumer::store(&self.options.plane);
        let mut secret = self.management.secret(consumer.secret).await?;
        consumer.renew(roots, &mut secret.data, Timestamp::now())?;
        secret.data.remove(FOUNDER);
        // Allow the first pod to bootstrap the store only while the StatefulSet has one replica. More replicas prove an
        // earlier bootstrap, even if the state Secret was deleted.
        if !founded && set.replicas == 1 {
            let uid = set
                .first_pod_uid
                .clone()
                .context("the first store pod does not exist yet")?;
            secret.data.insert(FOUNDER.to_owned(), uid);
        }
        self.management.save(&secret, Some(set)).await
    }

    /// Makes at most one change to the store's membership or replica count. Returns `Ok` only if no change is needed,
    /// so that a change in progress shows as not ready.
    async fn change_membership(
        &self,
        set: &StoreSet,
        store: Option<&Connection>,
        consistency: Consistency,
    ) -> Result<()> {
        let members = store.map_or(&[][..], |store| &store.membership.members);
        let admin = || {
            store
                .map(|store| &store.admin)
                .context("no store member responds")
        };
        let Some(change) = membership::plan(self.options.members, set, members, consistency) else {
            return Ok(());
        };
        match change {
            Change::Scale(replicas) => self.management.scale(replicas).await?,
            Change::Add(ordinal) => {
                admin()?.add(&self.options.plane.peer_url(ordinal)).await?;
            }
            Change::Remove(member) => admin()?.remove(member.id).await?,
            Change::Wait(reason) => bail!("waiting for {reason}"),
        }
        bail!("in progress: {change:?}")
    }

    /// Writes the Secrets with the credentials of the API server and the other clients, and returns the API's address.
    /// While that address is unknown, it writes everything that does not depend on it and then fails.
    async fn publish_client_secrets(&self, set: &StoreSet, roots: &Data) -> Result<Address> {
        let plane = &self.options.plane;
        let now = Timestamp::now();
        let mut secret = self.management.secret("apiserver").await?;
        let service = self.management.api_service().await;
        // Fall back to the last recorded address, because a failed lookup must not remove names from the API server's
        // certificate.
        let last = Address::recorded(&secret.data);
        let current = async {
            Address::of(
                &service?,
                self.options.address.as_deref(),
                last.as_ref(),
                plane.networks().family(),
            )
            .await
        }
        .await;
        let address = current.as_ref().ok().or(last.as_ref());
        Consumer::apiserver(plane, address).renew(roots, &mut secret.data, now)?;
        if let Some(address) = address {
            address.record(&mut secret.data);
        }
        self.management.save(&secret, Some(set)).await?;

        for consumer in Consumer::clients() {
            let mut secret = self.management.secret(consumer.secret).await?;
            consumer.renew(roots, &mut secret.data, now)?;
            if let (pki::KUBECONFIG, Some(address)) = (consumer.secret, address) {
                let kubeconfig = pki::kubeconfig(plane, address, &secret.data)?;
                secret.data.insert(pki::KUBECONFIG.to_owned(), kubeconfig);
            }
            self.management.save(&secret, Some(set)).await?;
        }
        current
    }

    /// Sets a readiness check, and logs when it changes.
    fn report(&self, check: &str, outcome: Result<()>) {
        let outcome = outcome.map_err(|error| format!("{error:#}"));
        if self.readiness.run_one(check).as_ref() != Some(&outcome) {
            match &outcome {
                Ok(()) => tracing::info!(check, "ready"),
                Err(reason) => tracing::warn!(check, reason, "not ready"),
            }
        }
        self.readiness.set(check, outcome);
    }
}
