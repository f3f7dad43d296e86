//! Imports images on demand from an additional local store, so lab hosts see what `corten image import` added.
//!
//! The owner of the additional store may remove images at any time, so layers are hard-linked or copied. Invariant: the
//! additional store is never modified.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::Images;
use super::store::{Entry, Store};
use crate::traits::ImageError;

impl Images {
    /// Finds a local image. The additional store takes precedence over a pulled image, so that a re-imported image is
    /// used.
    pub(super) async fn present(&self, name: &str) -> Result<Option<Entry>, ImageError> {
        // An additional store that does not answer is skipped, so that pods still get the node's own images.
        let root = match &self.additional {
            Some(root) if crate::fs_calls::probe(root).await.is_ok() => Some(root.clone()),
            _ => None,
        };
        let name = name.to_owned();
        let lookup = move |store: &Store| match root {
            Some(root) => find(store, &root, &name),
            None => Ok(store.entry(&name)),
        };
        self.store.read(lookup).await?
    }
}

fn find(store: &Store, root: &Path, name: &str) -> Result<Option<Entry>, ImageError> {
    let own = store.entry(name);
    // On most machines no image was ever imported, so the additional store does not exist.
    if !root.join("images").is_dir() {
        return Ok(own);
    }
    let Some(theirs) = Store::attach(root)?.entry(name) else {
        return Ok(own);
    };
    if own
        .as_ref()
        .is_some_and(|own| own.record.id == theirs.record.id)
    {
        return Ok(own);
    }
    take_over(store, theirs)?;
    Ok(store.entry(name))
}

fn take_over(store: &Store, entry: Entry) -> Result<(), ImageError> {
    let Entry { mut record, access } = entry;
    for layer in &mut record.layers {
        let name = layer.file_name().unwrap_or_default().to_string_lossy();
        let own = store.layer_path(&name);
        if !own.is_dir() {
            let scratch = store.scratch();
            copy(layer, &scratch).map_err(|error| ImageError::Store {
                cause: error.to_string(),
            })?;
            store.commit_layers(&[(&scratch, &name)])?;
        }
        *layer = own;
    }
    store.put(record, access).map(drop)
}

/// The timeout for copying one layer from the additional image store. It is enough for a layer of 100 GB on a slow
/// disk.
const COPY_TIMEOUT: Duration = Duration::from_hours(1);

/// Copies a layer with owners, modes, times, attributes and devices.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let run = |how: &str| {
        let mut command = Command::new("cp");
        command.args(["--archive", how, "--"]).arg(from).arg(to);
        corten_base::command::output_within(&mut command, "", COPY_TIMEOUT)
    };
    if run("--link")?.status.success() {
        return Ok(());
    }
    // Hard links fail across file systems. Remove the partial tree first, or the copy would be nested in it.
    let _ = crate::tree::remove(to);
    let output = run("--reflink=auto")?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let first = stderr.lines().next().unwrap_or_default();
    Err(io::Error::other(format!(
        "cannot copy {}: {first}",
        from.display()
    )))
}
