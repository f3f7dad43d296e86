//! Runs what a test has asked for beside the API server: controllers, the scheduler and simulated nodes. They reach the
//! server through channels inside the process, and elect no leader.
//!
//! Invariant: only controllers that upstream has too can run, so that no test comes to depend on one of Corten's own.

mod with;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_api::level::ApiLevel;
use corten_apiserver::{Server, User};
use corten_base::admin::{AdminServer, LoopReport, Loops};
use corten_base::shutdown::Shutdown;
use corten_client::Client;
use corten_client::cache::{Cache, CacheOptions};
use corten_client::options::ListOptions;
use corten_controllers::Controllers;
use corten_scheduler::Scheduler;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ServiceAccount;

pub(crate) use self::with::With;
use crate::nodes;

/// The name of the API server's readiness check that passes once the additions can be used.
const READINESS_CHECK: &str = "additions";
/// How long the default ServiceAccount may take to appear. It is generous, because many clusters may start at once.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// The files that some controllers need. A controller whose file is missing does not run, as on upstream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    /// The CA certificate that is published as the ConfigMap `kube-root-ca.crt`.
    pub(crate) root_ca_file: Option<PathBuf>,
    /// The private key that signs the tokens in ServiceAccount token Secrets.
    pub(crate) service_account_key_file: Option<PathBuf>,
    /// The certificate and the key of the CA that signs CertificateSigningRequests.
    pub(crate) signing_ca: Option<(PathBuf, PathBuf)>,
}

/// The additions of one cluster, ready to run. It is empty if no controller was asked for.
pub(crate) struct Additions(Option<Box<Parts>>);

struct Parts {
    with: With,
    level: ApiLevel,
    controllers: Controllers,
    scheduler: Option<Scheduler>,
    /// The client of the simulated nodes.
    client: Client,
    /// The API server's readiness checks and loop reports.
    admin: AdminServer,
    bootstrapped: BoxFuture<'static, ()>,
}

impl With {
    /// Builds the additions for `server`, which must not run yet and is going to serve `level`.
    /// The server is not ready before they are.
    pub(crate) fn prepare(
        &self,
        server: &Server,
        keys: Keys,
        level: ApiLevel,
    ) -> Result<Additions> {
        if self.controllers.is_empty() {
            return Ok(Additions(None));
        }
        // All parts are in `system:masters`, because they must work with any authorizer that a test configures. Their user
        // names are upstream's, which webhooks may look at.
        let client = |name: &str| {
            Client::from_channel(server.channel(User::authenticated(name, ["system:masters"])))
        };
        let admin = server.admin().clone();
        let controllers = controllers(keys, client("system:kube-controller-manager"))?;
        report_as_one(&admin, "controllers", controllers.admin().loops());
        let scheduler = self
            .nodes
            .map(|_| scheduler(client("system:kube-scheduler")));
        let scheduler = scheduler.transpose()?;
        if let Some(scheduler) = &scheduler {
            report_as_one(&admin, "scheduler", scheduler.admin().loops());
        }
        let starting = Err("the controllers or the simulated nodes are starting".to_owned());
        admin.readiness().set(READINESS_CHECK, starting);
        Ok(Additions(Some(Box::new(Parts {
            with: self.clone(),
            level,
            controllers: controllers.only(self.controllers.clone()),
            scheduler,
            client: client("corten:simulated-nodes"),
            admin,
            bootstrapped: Box::pin(server.bootstrapped()),
        }))))
    }
}

impl Additions {
    /// Runs the additions until `shutdown`. Work in progress is not awaited, because the API server stops at the same time.
    pub(crate) async fn run(self, shutdown: Shutdown) -> Result<()> {
        if let Some(parts) = self.0 {
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                ended = Box::pin(parts.run(&shutdown)) => ended?,
            }
        }
        shutdown.wait().await;
        Ok(())
    }
}

impl Parts {
    async fn run(self, shutdown: &Shutdown) -> Result<()> {
        self.bootstrapped.await;
        let controllers = async {
            let ended = self.controllers.run(shutdown.clone()).await;
            ended.context("the controllers have failed")
        };
        let scheduler = async {
            let Some(scheduler) = self.scheduler else {
                return Ok(());
            };
            let ended = scheduler.run(shutdown.clone()).await;
            ended.context("the scheduler has failed")
        };
        let ready = async {
            if let Some(count) = self.with.nodes {
                let loops = self.admin.loops();
                nodes::start(self.client.clone(), count, self.level, loops, shutdown).await?;
            }
            if self.with.makes_service_accounts() {
                wait_for_default_account(&self.client, shutdown).await?;
            }
            self.admin.readiness().set(READINESS_CHECK, Ok(()));
            Ok(())
        };
        tokio::try_join!(controllers, scheduler, ready).map(drop)
    }
}

fn controllers(keys: Keys, client: Client) -> Result<Controllers> {
    let (certificate, key) = keys.signing_ca.unzip();
    // A ClusterTrustBundle may hold only CA certificates. Under envtest the root file is the serving certificate, because
    // the API server is not told its CA, so no bundle is published there.
    let root_is_ca = keys.root_ca_file == certificate;
    let config = corten_controllers::Config {
        root_ca_file: keys.root_ca_file,
        service_account_private_key_file: keys.service_account_key_file,
        cluster_signing_cert_file: certificate,
        cluster_signing_key_file: key,
        leader_elect: Some(false),
        ..corten_controllers::Config::default()
    };
    let built = Controllers::build(config, Some(client));
    let controllers = built.context("cannot set up the controllers")?;
    if root_is_ca {
        return Ok(controllers);
    }
    Ok(controllers.without_trust_bundle())
}

fn scheduler(client: Client) -> Result<Scheduler> {
    let config = corten_scheduler::Config {
        admin_listen: None,
        leader_elect: false,
        ..corten_scheduler::Config::default()
    };
    Scheduler::build(config, Some(client)).context("cannot set up the scheduler")
}

/// Adds the sum of `loops` to the loop reports of `admin`, from which a skip of time learns that the cluster is idle.
fn report_as_one(admin: &AdminServer, name: &str, loops: Loops) {
    admin.loops().add(name, move || {
        let mut sum = LoopReport::default();
        for (_, report) in loops.reports() {
            sum.queued += report.queued;
            sum.running += report.running;
            sum.runs += report.runs;
            sum.retries += report.retries;
        }
        sum
    });
}

/// Waits until the namespace `default` has its ServiceAccount, without which admission refuses pods.
async fn wait_for_default_account(client: &Client, shutdown: &Shutdown) -> Result<()> {
    let watching = shutdown.child();
    let options = CacheOptions::all().select(ListOptions::namespace("default"));
    let accounts = Cache::<ServiceAccount>::start(client, options, &watching);
    let exists = |accounts: &Cache<ServiceAccount>| accounts.get("default", "default").is_some();
    let has_appeared = accounts.wait_until(ACCOUNT_TIMEOUT, exists).await;
    watching.trigger();
    ensure!(
        has_appeared,
        "the ServiceAccount default/default has not been created"
    );
    Ok(())
}
