//! What the loss of a sandbox means for containers: addresses and namespaces are new, so what init containers had set up may
//! be gone, and they run again. Pure.

use corten_client::events::EventKind;

use super::container::{ContainerMachine, State};
use super::machine::PodMachine;
use crate::container::spec::ContainerKind;

impl PodMachine {
    /// Records the loss of the sandbox: completed init containers will run again. Has no effect on pods that are
    /// finished or never restart.
    pub fn sandbox_lost(&mut self) {
        self.initialized = false;
        self.init_position = 0;
        let policy = self.restart_policy();
        let runs_once = |container: &ContainerMachine| !container.is_restartable(policy);
        let mut apps = self
            .containers
            .iter()
            .filter(|container| container.kind == ContainerKind::App);
        let stays = self.failed.is_some()
            || self.is_frozen()
            || self.is_complete()
            || self.is_deleted()
            || apps.all(runs_once);
        if stays {
            return;
        }
        let text = "Pod sandbox changed, it will be killed and re-created.".to_owned();
        self.report(EventKind::Normal, "SandboxChanged", text, None);
        for container in &mut self.containers {
            if container.kind == ContainerKind::Init {
                container.run_again();
            }
        }
    }
}

impl ContainerMachine {
    /// Moves the exited run to the last state, and starts the next without back-off.
    pub(super) fn run_again(&mut self) {
        let fresh = Self::new(self.kind, self.spec.clone()).state;
        if let State::Ended(ended) = &self.state {
            self.last = Some(ended.clone());
            self.restart_count += 1;
            self.state = fresh;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::pod::types::{Action, Exit, Now};

    fn now() -> Now {
        Now {
            mono: Duration::from_secs(10_000),
            wall: "2026-01-01T00:00:00Z".parse().expect("a time"),
        }
    }

    fn ended(machine: &mut PodMachine, at: usize, exit_code: i32) {
        let exit = Exit {
            exit_code,
            signal: None,
            oom_killed: false,
            memory_peak: None,
            started_at: None,
            finished_at: now().wall,
            start_error: None,
            lost: false,
            message: None,
        };
        machine.containers[at].exited("id".to_owned(), exit, now());
    }

    /// A pod whose init container is through and whose app container ended with this code.
    fn lost(policy: &str, app: i32) -> PodMachine {
        let pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"restartPolicy": policy,
                "initContainers": [{"name": "i", "image": "x"}],
                "containers": [{"name": "c", "image": "x"}]},
        }))
        .expect("a pod");
        let mut machine = PodMachine::new(Arc::new(pod), Vec::new(), now());
        machine.initialized = true;
        let at = |machine: &PodMachine, name| machine.position(name).expect("a container");
        let (init, main) = (at(&machine, "i"), at(&machine, "c"));
        ended(&mut machine, init, 0);
        ended(&mut machine, main, app);
        machine.sandbox_lost();
        machine
    }

    fn init(machine: &PodMachine) -> &ContainerMachine {
        &machine.containers[machine.position("i").expect("init")]
    }

    #[test]
    fn init_containers_run_again_when_the_sandbox_was_lost() {
        for (policy, app, again) in [
            ("Always", 137, true),
            ("OnFailure", 137, true),
            ("OnFailure", 0, false), // the pod is over
            ("Never", 137, false),
        ] {
            let machine = lost(policy, app);
            let init = init(&machine);
            assert!(!machine.initialized, "{policy} {app}");
            assert_eq!(init.restart_count, u32::from(again), "{policy} {app}");
            assert_eq!(init.ended().is_none(), again, "{policy} {app}");
            assert_eq!(init.last.is_some(), again, "{policy} {app}");
            let reported = machine.actions.iter().any(|action| {
                matches!(action, Action::Report { reason, .. } if reason == "SandboxChanged")
            });
            assert_eq!(reported, again, "{policy} {app}");
        }
    }
}
