//! Device plugins: their registration, the devices that each lists, and the calls to them.
//!
//! Invariant: a resource that a plugin has once registered stays known, also across a reboot. A pod that asks for it
//! then waits for the plugin, instead of starting without its devices.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use corten_api::names::qualified_name;
use corten_api::rules::quantity;
use corten_api::validation::resources::is_extended_resource;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_proto::plugins::device::device_plugin_client::DevicePluginClient;
use corten_proto::plugins::device::registration_server::{Registration, RegistrationServer};
use corten_proto::plugins::device::{self, DevicePluginOptions, Empty, RegisterRequest};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::save;
use crate::plugins::{self, Handler, Plugin};
use crate::supervisor::record::read_json;
use crate::traits::SetupError;

/// An annotation that the node agent sets on its Node. It lists, separated by commas, those of the Node's extended
/// resources that come from device plugins.
pub const ANNOTATION: &str = "node.corten.dev/device-plugins";
const VERSION: &str = "v1beta1";
/// How long a registering device plugin has to answer on its own socket. This is the kubelet's value
/// (`pkg/kubelet/cm/devicemanager/plugin/v1beta1/client.go`).
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the Node still shows the capacity of a device plugin that has gone away. This is the kubelet's value
/// (`pkg/kubelet/cm/devicemanager/types.go`).
const CAPACITY_GRACE: Duration = Duration::from_secs(300);

/// The resources of device plugins, by name.
pub type Resources = BTreeMap<String, Resource>;

/// One extended resource, such as `nvidia.com/gpu`.
#[derive(Clone)]
pub struct Resource {
    /// The resource's devices, by ID. Empty while its plugin is away.
    pub devices: BTreeMap<String, device::Device>,
    connection: Option<Connection>,
    /// How many devices the resource last had, and when its plugin left.
    last: (usize, Instant),
}

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) client: DevicePluginClient<Channel>,
    pub(super) options: DevicePluginOptions,
}

/// The registered device plugins.
pub struct Plugins {
    resources: watch::Sender<Resources>,
    /// For each resource, the handle that stops the task that watches its plugin's device list. That task holds this
    /// lock while it changes its resource.
    followers: Mutex<HashMap<String, Shutdown>>,
    /// The directory with one file per device plugin resource, which records the resource's name and device count.
    dir: PathBuf,
    stop: Shutdown,
}

/// Registers device plugins, both through `kubelet.sock` and through the directory `plugins_registry`.
#[derive(Clone)]
pub(super) struct Registrar {
    pub(super) plugins: Arc<Plugins>,
    /// The directory with `kubelet.sock` and the device plugins' own sockets.
    pub(super) dir: PathBuf,
}

impl Resource {
    /// The IDs of the devices that may be given to a pod.
    pub fn healthy(&self) -> impl Iterator<Item = &String> {
        self.devices
            .values()
            .filter(|it| it.health == "Healthy")
            .map(|it| &it.id)
    }

    /// The resource's capacity for the Node's status. It counts unhealthy devices too, and drops to 0 once the plugin
    /// has been away for longer than a grace period.
    pub fn capacity(&self) -> usize {
        if self.connection.is_some() || self.last.1.elapsed() < CAPACITY_GRACE {
            self.last.0
        } else {
            0
        }
    }

    fn absent(count: usize) -> Self {
        Self {
            devices: BTreeMap::new(),
            connection: None,
            last: (count, Instant::now()),
        }
    }
}

impl Plugins {
    /// Starts with the device plugin resources that are recorded in `dir`. Their plugins count as absent until they
    /// register.
    pub(super) fn new(dir: PathBuf, stop: &Shutdown) -> Self {
        let files = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let known = files.filter_map(|it| read_json::<(String, usize)>(&it.path()).ok());
        Self {
            resources: watch::Sender::new(
                known
                    .map(|(name, count)| (name, Resource::absent(count)))
                    .collect(),
            ),
            followers: Mutex::default(),
            dir,
            stop: stop.clone(),
        }
    }

    /// Adds each device plugin resource that the Node's annotation lists but the agent does not know, and marks its
    /// plugin as absent. The agent lacks such resources when the host was reinstalled while its Node object remained.
    pub fn expect_those_of(&self, node: &Node) {
        for name in listed_in(node).filter(|it| self.get(it).is_none()) {
            let count = quantity::of(
                node.status.as_ref().and_then(|it| it.capacity.as_ref()),
                name,
            );
            let count = count.and_then(|it| usize::try_from(it).ok()).unwrap_or(0);
            self.resources.send_modify(|all| {
                all.entry(name.to_owned())
                    .or_insert_with(|| Resource::absent(count));
            });
        }
    }

    /// A receiver that has the current device plugin resources, and is notified of each change.
    pub fn subscribe(&self) -> watch::Receiver<Resources> {
        self.resources.subscribe()
    }

    /// The resource `name`, if a device plugin provides it or once did.
    pub(super) fn get(&self, name: &str) -> Option<Resource> {
        self.resources.borrow().get(name).cloned()
    }

    pub(super) fn connection(&self, name: &str) -> Result<Connection, SetupError> {
        let connection = self
            .resources
            .borrow()
            .get(name)
            .and_then(|it| it.connection.clone());
        connection.ok_or_else(|| {
            SetupError::Pending(format!("the device plugin for {name} is not registered"))
        })
    }

    /// Registers the device plugin at `channel` for the resource `name`, in place of any earlier plugin, and starts
    /// watching its device list.
    async fn register(
        self: &Arc<Self>,
        name: &str,
        versions: &[String],
        channel: Channel,
    ) -> Result<(), SetupError> {
        if !versions.iter().any(|it| it == VERSION) {
            return Err(SetupError::Invalid(format!(
                "the plugin offers {versions:?}, but only {VERSION} is supported"
            )));
        }
        if !is_extended_resource(name) || !qualified_name(name).is_empty() {
            return Err(SetupError::Invalid(format!(
                "{name:?} is not the name of an extended resource, as vendor.com/gpu is"
            )));
        }
        let mut client = DevicePluginClient::new(channel);
        let options = options(&mut client)
            .await
            .map_err(SetupError::plugin(format!(
                "the device plugin for {name} does not answer"
            )))?;
        let count = self.get(name).map_or(0, |it| it.last.0);
        self.record(name, count).await?;
        let replaced = Shutdown::new();
        let mut followers = self.followers.lock();
        if let Some(old) = followers.insert(name.to_owned(), replaced.clone()) {
            old.trigger();
        }
        let connection = Some(Connection {
            client: client.clone(),
            options,
        });
        self.resources.send_modify(|all| {
            all.entry(name.to_owned())
                .or_insert_with(|| Resource::absent(0))
                .connection = connection;
        });
        let this = Arc::clone(self);
        let name = name.to_owned();
        tracing::info!(resource = name, "device plugin registered");
        spawn_until("device-plugin", &self.stop, async move {
            tokio::select! {
                biased;
                () = replaced.wait() => {}
                // It is safe to cancel this watch of the device list when another plugin replaces this one, because the
                // new plugin sends its complete list.
                ended = Box::pin(this.follow(&name, client, &replaced)) => {
                    tracing::warn!(resource = name, error = ended.err().map(|it| it.to_string()), "the device plugin has left");
                    this.change(&name, &replaced, |it| *it = Resource::absent(it.last.0));
                }
            }
        });
        Ok(())
    }

    async fn follow(
        &self,
        name: &str,
        mut client: DevicePluginClient<Channel>,
        replaced: &Shutdown,
    ) -> tonic::Result<()> {
        let mut lists = client.list_and_watch(Empty {}).await?.into_inner();
        while let Some(list) = lists.message().await? {
            let devices: BTreeMap<_, _> = list
                .devices
                .into_iter()
                .map(|it| (it.id.clone(), it))
                .collect();
            if self.get(name).is_some_and(|it| it.last.0 != devices.len()) {
                // A failed write is ignored. The resource's name is on disk already, and the count only serves for
                // display.
                let _ = self.record(name, devices.len()).await;
            }
            self.change(name, replaced, |resource| {
                (resource.last.0, resource.devices) = (devices.len(), devices)
            });
        }
        Ok(())
    }

    /// Applies `change` to the resource `name`, unless the plugin that causes it has been `replaced`. The end of an old
    /// plugin's stream must not remove the devices of its successor.
    fn change(&self, name: &str, replaced: &Shutdown, change: impl FnOnce(&mut Resource)) {
        let _alone = self.followers.lock();
        if !replaced.is_triggered() {
            self.resources
                .send_modify(|all| all.get_mut(name).map(change).unwrap_or_default());
        }
    }

    async fn record(&self, name: &str, count: usize) -> Result<(), SetupError> {
        // Name the file by a hash, because a resource's name may be longer than a file name can be.
        let file = hex::encode(<sha2::Sha256 as sha2::Digest>::digest(name));
        save(&self.dir.join(file), &(name, count)).await
    }
}

/// The resources in the Node's [`ANNOTATION`].
pub fn listed_in(node: &Node) -> impl Iterator<Item = &str> {
    let text = node
        .metadata
        .annotations
        .as_ref()
        .and_then(|it| it.get(ANNOTATION));
    text.into_iter()
        .flat_map(|it| it.split(','))
        .filter(|it| is_extended_resource(it))
}

/// Asks a device plugin for its options. It retries until the dial timeout, because a plugin may register a moment
/// before it listens.
async fn options(client: &mut DevicePluginClient<Channel>) -> tonic::Result<DevicePluginOptions> {
    let deadline = tokio::time::Instant::now() + DIAL_TIMEOUT;
    let mut last = Status::deadline_exceeded("no answer in time");
    while let Ok(answer) =
        tokio::time::timeout_at(deadline, client.get_device_plugin_options(Empty {})).await
    {
        match answer {
            Err(status) if status.code() == tonic::Code::Unavailable => last = status,
            other => return other.map(Response::into_inner),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        if tokio::time::Instant::now() >= deadline {
            break;
        }
    }
    Err(last)
}

impl Registrar {
    /// Removes all sockets in the device plugin directory, and then serves a new `kubelet.sock`. Some plugins register
    /// again when their own socket disappears, and others when `kubelet.sock` is created.
    pub(super) fn start(&self) -> io::Result<()> {
        for socket in plugins::sockets(&self.dir)
            .into_iter()
            .filter(|it| it.parent() == Some(&self.dir))
        {
            std::fs::remove_file(socket)?;
        }
        let listener = plugins::listen(&self.dir.join("kubelet.sock"))?;
        let routes = Routes::new(RegistrationServer::new(self.clone()));
        spawn_until(
            "device-plugins",
            &self.plugins.stop,
            plugins::serve(listener, routes),
        );
        Ok(())
    }
}

#[async_trait]
impl Registration for Registrar {
    async fn register(&self, request: Request<RegisterRequest>) -> tonic::Result<Response<Empty>> {
        let RegisterRequest {
            version,
            endpoint,
            resource_name,
        } = request.into_inner();
        let result = if Path::new(&endpoint).file_name() == Some(endpoint.as_ref()) {
            self.plugins
                .register(
                    &resource_name,
                    &[version],
                    plugins::channel(&self.dir.join(endpoint)),
                )
                .await
        } else {
            Err(SetupError::Invalid(format!(
                "the endpoint {endpoint:?} is not a file name"
            )))
        };
        result.map(|()| Response::new(Empty {})).map_err(|error| {
            tracing::warn!(%error, "cannot register a device plugin");
            Status::unknown(error.to_string())
        })
    }
}

#[async_trait]
impl Handler for Registrar {
    fn kind(&self) -> &str {
        "DevicePlugin"
    }

    async fn register(&self, plugin: &Plugin) -> Result<(), SetupError> {
        self.plugins
            .register(&plugin.name, &plugin.versions, plugin.channel.clone())
            .await
    }

    /// Does nothing, because a device plugin counts as gone when its `ListAndWatch` stream ends.
    async fn deregister(&self, _: &Plugin) {}
}
