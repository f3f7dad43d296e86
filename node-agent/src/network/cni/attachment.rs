//! One attempt to attach a pod to a CNI network, as it is recorded on disk.
//!
//! Invariant: the record has all that DEL needs. The configuration may have changed by then, and `portmap` removes
//! its rules only if it is given the ports again.

use std::io;
use std::path::{Path, PathBuf};

use corten_api::rules::ip::Family;
use nix::mount::{MntFlags, umount2};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::call::{Call, Programs};
use super::list::{List, Plugin};
use super::pod;
use crate::container::sandbox::is_pinned;
use crate::supervisor::record::{boot_id, write_json_durably};
use crate::traits::{NetworkError, NetworkRequest, PodIps};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Attachment {
    /// New for each attempt: `host-local` refuses a second ADD for one ID, also after a reboot.
    pub(super) container_id: String,
    boot_id: String,
    /// A mount of the pod's network namespace, where the agents of Istio and Cilium look for it.
    pub(super) netns: PathBuf,
    arguments: String,
    pub(super) programs: Programs,
    /// The plugins that need a DEL.
    list: List,
    /// That of the last plugin; `None` until all have succeeded.
    result: Option<Value>,
    pub(super) ips: PodIps,
}

impl Attachment {
    /// Fails if a plugin is not installed, so that no other has to be undone for it.
    pub(super) fn new(
        request: &NetworkRequest,
        list: List,
        programs: &Programs,
        netns_dir: &Path,
    ) -> Result<Self, NetworkError> {
        for plugin in &list.plugins {
            programs.find(&plugin.program)?;
        }
        let (first, second) = (uuid::Uuid::new_v4(), uuid::Uuid::new_v4());
        let container_id = format!("{}{}", first.simple(), second.simple());
        Ok(Self {
            arguments: pod::arguments(&request.pod_ref, &container_id),
            container_id,
            boot_id: boot_id(),
            netns: netns_dir.join(format!("cni-{first}")),
            programs: programs.clone(),
            list: list.with_capabilities(&pod::capabilities(request)?),
            result: None,
            ips: Vec::new(),
        })
    }

    /// Whether containers of this boot may have been given its addresses.
    pub(super) fn is_complete(&self) -> bool {
        self.was_added() && self.boot_id == boot_id()
    }

    pub(super) fn was_added(&self) -> bool {
        self.result.is_some()
    }

    /// Whether the pod has to wait for the remaining DELs. It does not for a plugin that was uninstalled, as Istio's is
    /// with the mesh.
    pub(super) fn holds_pod(&self) -> bool {
        let is_installed = |plugin: &Plugin| self.programs.find(&plugin.program).is_ok();
        self.is_complete() && self.list.plugins.iter().any(is_installed)
    }

    /// Writes the record so that it survives a power loss, as the files of `host-local` do.
    pub(super) async fn save(&self, file: &Path) -> Result<(), NetworkError> {
        let (record, path) = (self.clone(), file.to_owned());
        let write = move || {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            write_json_durably(&path, &record)
        };
        let written = corten_base::tasks::blocking(write).await;
        written
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|cause| NetworkError::Write(file.to_owned(), cause))
    }

    /// Calls ADD on each plugin in turn. After a failure, those that were not called are no longer listed.
    pub(super) async fn add(
        &mut self,
        primary: Family,
        pid_file: &Path,
    ) -> Result<(), NetworkError> {
        let mut result = None;
        for (index, plugin) in self.list.plugins.iter().enumerate() {
            let call = self.call("ADD", plugin, result.as_ref(), pid_file);
            let is_last = index + 1 == self.list.plugins.len();
            let check = |stdout: Vec<u8>| match serde_json::from_slice::<Value>(&stdout) {
                Ok(it) if is_last && it.is_object() && pod::addresses(&it, primary).is_empty() => {
                    Err(call.failed(&format!(
                        "its result has no address for {}: {it}",
                        pod::INTERFACE
                    )))
                }
                Ok(it) if it.is_object() => Ok(it),
                _ => Err(call.failed(&format!(
                    "its result is no JSON object: {:?}",
                    String::from_utf8_lossy(&stdout)
                ))),
            };
            match self.programs.run(&call).await.and_then(check) {
                Ok(next) => result = Some(next),
                Err(error) => {
                    self.list.plugins.truncate(index + 1);
                    return Err(error);
                }
            }
        }
        self.ips = result
            .iter()
            .flat_map(|it| pod::addresses(it, primary))
            .collect();
        self.result = result;
        Ok(())
    }

    /// Calls DEL on each plugin, last first. One that fails stays listed, and does not keep the others from cleaning up.
    pub(super) async fn delete(&mut self, pid_file: &Path) -> Result<(), NetworkError> {
        let previous = self
            .result
            .as_ref()
            .filter(|_| self.list.is_at_least("0.4.0"));
        let (mut failed, mut outcome) = (Vec::new(), Ok(()));
        for plugin in self.list.plugins.iter().rev() {
            if let Err(error) = self
                .programs
                .run(&self.call("DEL", plugin, previous, pid_file))
                .await
            {
                failed.insert(0, plugin.clone());
                outcome = outcome.and(Err(error));
            }
        }
        self.list.plugins = failed;
        outcome
    }

    /// Removes its mount of the namespace.
    pub(super) fn unpin(&self) -> io::Result<()> {
        let _ = umount2(&self.netns, MntFlags::MNT_DETACH);
        match std::fs::remove_file(&self.netns) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    fn call<'a>(
        &self,
        command: &'static str,
        plugin: &'a Plugin,
        previous: Option<&Value>,
        pid_file: &'a Path,
    ) -> Call<'a> {
        // Given a plain file, DEL fails and keeps the address. Given nothing, it leaves the interface.
        let netns = is_pinned(&self.netns).then(|| self.netns.display().to_string());
        Call {
            command,
            program: &plugin.program,
            input: self.list.input(plugin, previous),
            variables: vec![
                ("CNI_CONTAINERID", self.container_id.clone()),
                ("CNI_NETNS", netns.unwrap_or_default()),
                ("CNI_IFNAME", pod::INTERFACE.to_owned()),
                ("CNI_ARGS", self.arguments.clone()),
            ],
            pid_file: Some(pid_file),
        }
    }
}
