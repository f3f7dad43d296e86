//! Images of another store on this machine, taken over when a pod asks for them: the hosts of a lab have what
//! `corten image import` brought.
//!
//! The other store belongs to somebody else, who may remove images at any time, so their layers are made ours: by hard links
//! where the file system allows, else by copies. Invariant: nothing is changed there.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use super::Images;
use super::store::Store;
use crate::traits::{ImageError, ImageRecord};

impl Images {
    /// The image of this name that is on this machine. One of the additional store comes before one that was pulled: who
    /// imports an image again under its name wants it used.
    pub(super) async fn present(&self, name: &str) -> Result<Option<ImageRecord>, ImageError> {
        let Some(root) = self.additional.clone() else {
            return Ok(self.store.find(name));
        };
        let (store, name) = (Arc::clone(&self.store), name.to_owned());
        let work = tokio::task::spawn_blocking(move || find(&store, &root, &name));
        work.await.map_err(|error| ImageError::Store {
            cause: error.to_string(),
        })?
    }
}

fn find(store: &Store, root: &Path, name: &str) -> Result<Option<ImageRecord>, ImageError> {
    let own = store.find(name);
    // Nothing was ever imported on most machines.
    if !root.join("images").is_dir() {
        return Ok(own);
    }
    let Some(theirs) = Store::attach(root)?.find(name) else {
        return Ok(own);
    };
    if own.as_ref().is_some_and(|own| own.id == theirs.id) {
        return Ok(own);
    }
    take_over(store, theirs).map(Some)
}

fn take_over(store: &Store, mut record: ImageRecord) -> Result<ImageRecord, ImageError> {
    for layer in &mut record.layers {
        let name = layer.file_name().unwrap_or_default().to_string_lossy();
        let own = store.layer_path(&name);
        if !own.is_dir() {
            let scratch = store.scratch();
            copy(layer, &scratch).map_err(|cause| ImageError::Store { cause })?;
            store.commit_layer(&scratch, &name)?;
        }
        *layer = own;
    }
    store.put(record)
}

/// Copies a layer with owners, modes, times, attributes and devices.
fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let run = |how: &str| {
        let mut command = Command::new("cp");
        command.args(["--archive", how, "--"]).arg(from).arg(to);
        let output = command.stdin(Stdio::null()).output();
        output.map_err(|error| format!("cannot run cp: {error}"))
    };
    if run("--link")?.status.success() {
        return Ok(());
    }
    // On another file system. What was begun goes first, or the copy would land in it.
    let _ = std::fs::remove_dir_all(to);
    let output = run("--reflink=auto")?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let first = stderr.lines().next().unwrap_or_default();
    Err(format!("cannot copy {}: {first}", from.display()))
}
