//! The scheduler's event recorders, one for each profile. As in upstream, an Event's source is the name of the profile.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_base::shutdown::Shutdown;
use corten_client::Client;
use corten_client::events::Recorder;

use crate::core::pod::PodInfo;
use crate::upstream_config::Configuration;

/// The event recorders by scheduler name. The handle is cheap to clone.
#[derive(Clone)]
pub(super) struct Recorders(Arc<BTreeMap<String, Recorder>>);

impl Recorders {
    pub(super) fn start(client: &Client, scheduling: &Configuration, shutdown: &Shutdown) -> Self {
        let start = |name: &String| (name.clone(), Recorder::start(client, name, "", shutdown));
        Self(Arc::new(scheduling.profiles.keys().map(start).collect()))
    }

    /// The recorder for what happens while `pod` is scheduled.
    pub(super) fn of(&self, pod: &PodInfo) -> &Recorder {
        self.0
            .get(&pod.scheduler_name)
            .expect("only the pods of the scheduler's profiles are queued")
    }
}
