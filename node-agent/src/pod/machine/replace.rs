//! Restarts containers whose image changed in the pod spec. Pure.

use std::time::Duration;

use corten_api::rules::container::ContainerKind;

use super::PodMachine;
use crate::pod::types::Now;

/// How long a container keeps running after its image has changed in the pod's spec. Several changes in a row then
/// cause one restart, and the client that made a change still reads the old status. Upstream's kubelet also reports the
/// change up to 1 s later.
const SETTLE: Duration = Duration::from_millis(500);

impl PodMachine {
    pub(super) fn plan_replacements(&mut self, now: Now) {
        let grace = self.grace();
        for at in 0..self.containers.len() {
            let container = &mut self.containers[at];
            // An init container finishes its work with the image that it began with.
            let is_outdated = container.is_outdated() && container.kind != ContainerKind::Init;
            let Some(run) = container.run_mut().filter(|run| run.stop.is_none()) else {
                continue;
            };
            if !is_outdated {
                run.replace_at = None;
                continue;
            }
            if *run.replace_at.get_or_insert(now.mono + SETTLE) > now.mono {
                continue;
            }
            container.again = true;
            self.stop_container(
                at,
                grace,
                self.restart_message(at, "definition changed"),
                now,
            );
        }
    }
}
