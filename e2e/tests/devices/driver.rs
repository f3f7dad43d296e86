//! A DRA driver for the test. A prepared claim gives containers the variable `CLAIM` and the device `/dev/widget`.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use anyhow::{Context, Result};
use corten_base::tasks::{TaskKind, spawn};
use corten_node_agent::plugins;
use corten_proto::plugins::dra::dra_plugin_server::{DraPlugin, DraPluginServer};
use corten_proto::plugins::dra_health::{dra_resource_health_server as v1alpha1, v1_server as v1};
use corten_proto::plugins::registration::registration_server::{Registration, RegistrationServer};
use corten_proto::plugins::{dra, dra_health, registration};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::{Request, Response, Status};

pub(crate) const NAME: &str = "widgets.example.com";
const CDI_KIND: &str = "example.com/widget";

type Reply<T> = Result<Response<T>, Status>;
type Reports = ReceiverStream<tonic::Result<dra_health::Reports>>;

/// The only version of the service `DRAResourceHealth` that a driver serves.
#[derive(Clone, Copy)]
pub(crate) enum HealthVersion {
    V1,
    V1alpha1,
}

pub(crate) struct Driver {
    cdi_dir: PathBuf,
    health_version: HealthVersion,
    calls: Mutex<Vec<String>>,
    /// The sender for the most recently opened stream of device health reports.
    health: Mutex<Option<mpsc::Sender<tonic::Result<dra_health::Reports>>>>,
    /// Set once the node agent has answered the driver's registration.
    pub(crate) registered: OnceLock<()>,
}

impl Driver {
    /// Starts the test's DRA driver on `socket`. The driver serves until the returned runtime is dropped.
    pub(crate) fn serve(
        socket: &Path,
        cdi_dir: &Path,
        health_version: HealthVersion,
    ) -> Result<(Arc<Driver>, Runtime)> {
        std::fs::create_dir_all(cdi_dir)?;
        let driver = Arc::new(Driver {
            cdi_dir: cdi_dir.to_owned(),
            health_version,
            calls: Mutex::default(),
            health: Mutex::default(),
            registered: OnceLock::new(),
        });
        let runtime = Runtime::new()?;
        let _entered = runtime.enter();
        let server = tonic::transport::Server::builder()
            .add_service(DraPluginServer::from_arc(driver.clone()))
            .add_service(RegistrationServer::from_arc(driver.clone()));
        let server = match health_version {
            HealthVersion::V1 => {
                server.add_service(v1::DraResourceHealthServer::from_arc(driver.clone()))
            }
            HealthVersion::V1alpha1 => {
                server.add_service(v1alpha1::DraResourceHealthServer::from_arc(driver.clone()))
            }
        };
        spawn(
            "driver",
            TaskKind::Background,
            server.serve_with_incoming(UnixListenerStream::new(plugins::listen(socket)?)),
        );
        Ok((driver, runtime))
    }

    /// The calls that the driver has received, in order, each as `prepare CLAIM` or `unprepare CLAIM`.
    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().expect("no holder panics").clone()
    }

    /// Reports the device that every claim gets as unhealthy. The report is valid for `timeout_seconds`.
    pub(crate) fn report_unhealthy(&self, message: &str, timeout_seconds: i64) -> Result<()> {
        let devices = vec![dra_health::Report {
            device: Some(dra_health::DeviceName {
                pool: "h1".into(),
                name: "widget".into(),
            }),
            health: dra_health::Health::Unhealthy.into(),
            timeout_seconds,
            message: message.into(),
        }];
        let stream = self.health.lock().expect("no holder panics").clone();
        Ok(stream
            .context("the agent does not watch")?
            .try_send(Ok(dra_health::Reports { devices }))?)
    }

    fn open_health_stream(&self) -> Response<Reports> {
        let (sender, reports) = mpsc::channel(4);
        *self.health.lock().expect("no holder panics") = Some(sender);
        Response::new(ReceiverStream::new(reports))
    }

    /// Records a call of the driver for `claim`, and returns the path of the claim's CDI spec file.
    fn record(&self, verb: &str, claim: &dra::Claim) -> PathBuf {
        self.calls
            .lock()
            .expect("no holder panics")
            .push(format!("{verb} {}", claim.name));
        self.cdi_dir.join(format!("{}.json", claim.uid))
    }
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(
        &self,
        _: Request<registration::InfoRequest>,
    ) -> Reply<registration::PluginInfo> {
        let health = match self.health_version {
            HealthVersion::V1 => "v1.DRAResourceHealth",
            HealthVersion::V1alpha1 => "v1alpha1.DRAResourceHealth",
        };
        Ok(Response::new(registration::PluginInfo {
            r#type: "DRAPlugin".into(),
            name: NAME.into(),
            endpoint: String::new(),
            supported_versions: vec!["v1.DRAPlugin".into(), health.into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<registration::RegistrationStatus>,
    ) -> Reply<registration::RegistrationStatusResponse> {
        self.registered.get_or_init(|| ());
        Ok(Response::new(Default::default()))
    }
}

#[tonic::async_trait]
impl DraPlugin for Driver {
    async fn node_prepare_resources(
        &self,
        request: Request<dra::NodePrepareResourcesRequest>,
    ) -> Reply<dra::NodePrepareResourcesResponse> {
        let mut response = dra::NodePrepareResourcesResponse::default();
        for claim in request.into_inner().claims {
            let edits = json!({"env": [format!("CLAIM={}", claim.name)],
                "deviceNodes": [{"path": "/dev/widget", "hostPath": "/dev/zero"}],
                "mounts": [{"hostPath": self.cdi_dir, "containerPath": "/specs", "options": ["ro", "bind"]}]});
            let spec = json!({"cdiVersion": "0.5.0", "kind": CDI_KIND, "devices": [{"name": claim.uid, "containerEdits": edits}]});
            std::fs::write(self.record("prepare", &claim), spec.to_string())?;
            let device = dra::Device {
                pool_name: "h1".into(),
                device_name: "widget".into(),
                cdi_device_ids: vec![format!("{CDI_KIND}={}", claim.uid)],
                ..Default::default()
            };
            response
                .claims
                .entry(claim.uid)
                .or_default()
                .devices
                .push(device);
        }
        Ok(Response::new(response))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<dra::NodeUnprepareResourcesRequest>,
    ) -> Reply<dra::NodeUnprepareResourcesResponse> {
        let mut response = dra::NodeUnprepareResourcesResponse::default();
        for claim in request.into_inner().claims {
            std::fs::remove_file(self.record("unprepare", &claim))?;
            response.claims.insert(claim.uid, Default::default());
        }
        Ok(Response::new(response))
    }
}

#[tonic::async_trait]
impl v1::DraResourceHealth for Driver {
    type NodeWatchResourcesStream = Reports;

    async fn node_watch_resources(&self, _: Request<dra_health::WatchRequest>) -> Reply<Reports> {
        Ok(self.open_health_stream())
    }
}

#[tonic::async_trait]
impl v1alpha1::DraResourceHealth for Driver {
    type NodeWatchResourcesStream = Reports;

    async fn node_watch_resources(&self, _: Request<dra_health::WatchRequest>) -> Reply<Reports> {
        Ok(self.open_health_stream())
    }
}
