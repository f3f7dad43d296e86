//! The controller that installs the StorageClass `local` and its CSIDriver once. The CSIDriver object marks the
//! installation as done, so an operator may change or delete the class. The class becomes the default only in a cluster
//! that has no default class.

use corten_api::rules::storage::{DEFAULT_CLASS, is_default, local};
use corten_client::Target;
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use serde_json::json;

use super::Storage;
use crate::starter::Starter;

const CLASS: &str = "local";

pub(super) struct DefaultClass {
    pub(super) storage: Storage,
    /// Whether the class gets the layout `directory`.
    pub(super) has_directories: bool,
}

/// What already exists when the built-in StorageClass is installed: the local CSIDriver, the class itself, and any
/// default StorageClass.
pub(super) struct View {
    has_driver: bool,
    has_class: bool,
    has_default: bool,
}

pub(super) fn start(storage: &Storage, starter: &mut Starter) {
    let controller = DefaultClass {
        storage: storage.clone(),
        has_directories: starter.config.local_class_of_directories,
    };
    let runner = starter
        .runner(controller)
        .workers(1)
        .watch(&storage.drivers, |_, _| vec![CLASS])
        .wait_for(&storage.classes);
    runner.queue().add(CLASS);
    starter.spawn(runner);
}

impl Controller for DefaultClass {
    type Key = &'static str;
    type View = View;

    fn name(&self) -> &'static str {
        "local-storageclass-controller"
    }

    fn view(&self, class: &&'static str) -> View {
        View {
            has_driver: self.storage.drivers.get("", local::DRIVER).is_some(),
            has_class: self.storage.classes.get("", class).is_some(),
            has_default: self.storage.classes.list().iter().any(|it| is_default(it)),
        }
    }

    fn plan(&self, view: &View, _now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        if view.has_driver {
            return plan;
        }
        if !view.has_class {
            let mut object = json!({
                "apiVersion": "storage.k8s.io/v1",
                "kind": "StorageClass",
                "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS[0]: (!view.has_default).to_string()}},
                "provisioner": local::DRIVER,
                "volumeBindingMode": "WaitForFirstConsumer",
                "allowVolumeExpansion": true,
            });
            if self.has_directories {
                object["parameters"] = json!({local::LAYOUT: "directory"});
            }
            plan.push(Action::Create {
                target: Target::of::<StorageClass>(),
                object,
            });
        }
        let mut driver = CSIDriver::default();
        driver.metadata.name = Some(local::DRIVER.to_owned());
        driver.spec.attach_required = Some(false);
        plan.push(Action::create(&driver));
        plan
    }
}
