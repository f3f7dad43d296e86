//! Handles the loss of a pod's sandbox in the pod state machine. A new sandbox has new addresses and namespaces, so
//! what the init containers had set up may be gone, and they run again. Does no I/O.

use corten_api::rules::container::ContainerKind;
use corten_client::events::EventKind;

use super::container::{ContainerMachine, State};
use super::machine::{PodMachine, SetupState};
use super::types::Now;

impl PodMachine {
    /// Records that the pod's gVisor sandbox has died. No container starts until there is a new one.
    pub(super) fn sandbox_died(&mut self, cause: &str) {
        if self.sandbox != SetupState::Ready {
            return;
        }
        self.sandbox = SetupState::Dead;
        let message = format!("The pod's gVisor sandbox has died: {cause}");
        self.report(EventKind::Warning, "SandboxDied", message, None);
        for container in &mut self.containers {
            if container.state == State::Pulling {
                container.state =
                    ContainerMachine::new(container.kind, container.spec.clone()).state;
            }
        }
    }

    /// Asks for a new sandbox in place of a dead one, once the exits of all containers are known. Those exits decide
    /// whether the pod runs again at all.
    pub(super) fn plan_new_sandbox(&mut self, now: Now) {
        let are_exits_known = self.containers.iter().all(ContainerMachine::is_quiet);
        if self.sandbox != SetupState::Dead || self.stop.is_some() || !are_exits_known {
            return;
        }
        if self.is_complete() {
            return;
        }
        let retry_at = now.mono + self.sandbox_backoff.delay(now.mono);
        self.sandbox_backoff.tried(retry_at);
        self.sandbox_lost();
        if self.failed.is_none() && !self.is_deleted() {
            self.sandbox = SetupState::Absent { retry_at };
        }
    }

    /// Records that the pod has lost its sandbox, so that completed init containers run again in the new sandbox.
    ///
    /// The pod fails instead if none of its app containers may be restarted and a completed init container may not be
    /// restarted either. A pod that has already finished is left as it is.
    pub fn sandbox_lost(&mut self) {
        self.initialized = false;
        self.init_position = 0;
        if self.failed.is_some() || self.is_frozen() || self.is_complete() || self.is_deleted() {
            return;
        }
        let policy = self.restart_policy();
        let of_kind = |kind| {
            let containers = self.containers.iter();
            containers.filter(move |container| container.kind == kind)
        };
        let runs_once = |container: &ContainerMachine| !container.is_restartable(policy);
        if of_kind(ContainerKind::App).all(runs_once) {
            if of_kind(ContainerKind::Init).all(|init| init.ended().is_none()) {
                return;
            }
            if of_kind(ContainerKind::Init).any(|init| runs_once(init) && init.ended().is_some()) {
                // An init container that has already run may not be restarted, so it cannot prepare a new sandbox, and
                // the pod fails. The kubelet also creates no new sandbox for such a pod, but leaves it Pending forever.
                let message = "Pod sandbox was lost after an init container that may not run again";
                self.end_for("SandboxLost", message.to_owned());
                return;
            }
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
    /// Moves the container's exited run to its last state, so that the next run starts without back-off. Does nothing
    /// if the container has not exited.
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

    /// A pod that has lost its sandbox after its init container completed. `app` is the app container's exit code, or
    /// `None` if that container has not started.
    fn lost(policy: &str, app: Option<i32>) -> PodMachine {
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
        let init = at(&machine, "i");
        let main = at(&machine, "c");
        ended(&mut machine, init, 0);
        if let Some(exit_code) = app {
            ended(&mut machine, main, exit_code);
        }
        machine.sandbox_lost();
        machine
    }

    fn init(machine: &PodMachine) -> &ContainerMachine {
        &machine.containers[machine.position("i").expect("init")]
    }

    // Regression test: after the loss of the sandbox, the app container used to start without what the init container
    // had set up.
    #[test]
    fn a_pod_whose_init_container_may_not_run_again_fails_with_its_sandbox() {
        let reason = |machine: PodMachine| machine.failed.map(|(reason, _)| reason);
        assert_eq!(reason(lost("Never", None)).as_deref(), Some("SandboxLost"));
        assert_eq!(reason(lost("Never", Some(255))), None);
        assert!(init(&lost("OnFailure", None)).ended().is_none());
    }

    #[test]
    fn init_containers_run_again_when_the_sandbox_was_lost() {
        for (policy, app, again) in [
            ("Always", 137, true),
            ("OnFailure", 137, true),
            ("OnFailure", 0, false), // the pod is over
            ("Never", 137, false),
        ] {
            let machine = lost(policy, Some(app));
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
