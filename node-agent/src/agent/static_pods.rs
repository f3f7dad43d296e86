//! Static pods: pods that the node runs from the files of a directory, without the API. This module reads the directory
//! and decides which static pods start and stop. [`mirror`] shows them in the API.
//!
//! Invariant: a static pod stops only if its file is gone or describes another valid pod. A file or a directory that cannot
//! be read or understood leaves it running.

mod manifest;
pub(super) mod mirror;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_base::ticks;
use corten_client::events::{EventKind, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use self::mirror::Mirrors;
use super::Workers;
use crate::config::Config;
use crate::fs_calls;
use crate::message::shortened;
use crate::node::event_reference;
use crate::pod::is_static;
use crate::worker::WorkerHandle;

/// How often the directory is read.
const INTERVAL: Duration = Duration::from_secs(2);
/// How often the event about a file that cannot be used is repeated.
const REPORT: Duration = Duration::from_secs(300);
/// The number of files in a node's directory of static pods.
///
/// Beyond this limit, no static pod of the node starts or stops, and the Node gets the event `InvalidStaticPod`.
const FILES_MAX: usize = 256;
/// The size of the manifest of one static pod, in bytes.
///
/// Beyond this limit, the file is not used, and the Node gets the event `InvalidStaticPod`.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of each file in the directory by its name, or why it cannot be read.
type Files = BTreeMap<String, Result<Vec<u8>, String>>;

/// The newest [`Listing`].
pub(super) type Listings = watch::Receiver<Arc<Listing>>;

/// What the directory of static pods asks for.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pods: Vec<Arc<Pod>>,
    /// Why each of the other files cannot be used, by the file's name.
    problems: BTreeMap<String, String>,
}

/// A static pod that has a worker.
pub(super) struct Running {
    pub(super) pod: Arc<Pod>,
    /// Whether the worker has been told to remove the pod.
    pub(super) is_removing: bool,
}

/// The static pods that have a worker, each with its present status. A pod counts until its files are removed.
pub(super) fn running(workers: &Workers) -> Vec<Running> {
    let of_worker = |worker: &WorkerHandle| {
        let shown = worker.view().map(|view| Arc::clone(&view.pod));
        Some(Running {
            pod: shown
                .or_else(|| worker.counted())
                .filter(|pod| is_static(pod))?,
            is_removing: worker.is_removing(),
        })
    };
    workers.read().values().filter_map(of_worker).collect()
}

/// Starts the tasks that read the directory of static pods and maintain the mirror pods. Returns the receiver of the
/// listings, which gets one empty listing if the node has no such directory.
pub(super) fn start(config: &Config, mirrors: Mirrors, stop: &Shutdown) -> Listings {
    let (sender, listings) = watch::channel(Arc::default());
    if let Some(directory) = config.static_pod_dir.clone() {
        let node = config.resolved_node_name();
        let reading = follow(directory, node, mirrors.recorder.clone(), sender);
        spawn_until("static-pods", stop, reading);
        spawn_until("mirror-pods", stop, Box::pin(mirrors.run()));
    } else {
        sender.send_replace(Arc::default());
    }
    listings
}

impl Listing {
    /// Parses the files of the directory. Of several files that describe one pod, the first by name counts.
    fn of(files: &Files, node: &str, now: Timestamp) -> Self {
        let mut listing = Self::default();
        for (file, text) in files {
            let text = text.as_ref().map_err(String::clone);
            let parsed = text.and_then(|text| manifest::parse(text, file, node, now));
            let problem = match parsed {
                Ok(pod) if listing.pods.iter().any(|other| has_same_name(other, &pod)) => {
                    format!("another file describes the pod {}", pod.metadata.name())
                }
                Ok(pod) => {
                    listing.pods.push(Arc::new(pod));
                    continue;
                }
                Err(problem) => problem,
            };
            listing.problems.insert(file.clone(), problem);
        }
        listing
    }

    /// The `running` pods that must stop.
    pub(super) fn to_stop(&self, running: &[Running]) -> Vec<Arc<Pod>> {
        let stays = |pod: &Pod| match self.pods.iter().find(|other| has_same_name(other, pod)) {
            Some(wanted) => wanted.metadata.uid == pod.metadata.uid,
            None => (pod.metadata.annotation(manifest::FILE))
                .is_some_and(|file| self.problems.contains_key(file)),
        };
        let stopping = running
            .iter()
            .filter(|it| !it.is_removing && !stays(&it.pod));
        stopping.map(|it| Arc::clone(&it.pod)).collect()
    }

    /// The pods that must start now. A pod waits until its predecessor of the same name is gone, whose ports it may need.
    pub(super) fn to_start(&self, running: &[Running]) -> Vec<Arc<Pod>> {
        let is_free = |pod: &&Arc<Pod>| !running.iter().any(|it| has_same_name(&it.pod, pod));
        self.pods.iter().filter(is_free).cloned().collect()
    }
}

fn has_same_name(left: &Pod, right: &Pod) -> bool {
    left.metadata.name == right.metadata.name && left.metadata.namespace == right.metadata.namespace
}

/// Reads `directory` periodically, and records events on the Node about what it cannot use. Sends the listing when it
/// changes, and in each round while it has pods, because one of them may wait for its predecessor. Never returns.
async fn follow(
    directory: PathBuf,
    node: String,
    recorder: Recorder,
    listings: watch::Sender<Arc<Listing>>,
) {
    let mut known = None;
    let mut reported = BTreeSet::new();
    let mut reported_at = tokio::time::Instant::now();
    loop {
        let path = directory.clone();
        let read = fs_calls::run_within(&directory, move || read_files(&path)).await;
        let mut problems = BTreeSet::new();
        match read.and_then(|files| files) {
            Ok(files) if known.as_ref() == Some(&files) => {
                listings.send_if_modified(|listing| !listing.pods.is_empty());
            }
            Ok(files) => {
                listings.send_replace(Arc::new(Listing::of(&files, &node, Timestamp::now())));
                known = Some(files);
            }
            Err(error) => problems.extend([format!("{}: {error}", directory.display())]),
        }
        for (file, problem) in &listings.borrow().problems {
            problems.insert(format!("{}: {problem}", directory.join(file).display()));
        }
        if reported_at.elapsed() >= REPORT {
            reported.clear();
            reported_at = tokio::time::Instant::now();
        }
        for problem in problems.difference(&reported) {
            tracing::warn!("cannot use {problem}");
            let message = format!("Cannot use {problem}");
            let regarding = event_reference(&node);
            recorder.record(
                regarding,
                EventKind::Warning,
                "InvalidStaticPod",
                shortened(&message),
            );
        }
        reported = problems;
        ticks::next(INTERVAL).await;
    }
}

/// Reads the regular files of `directory` that are not hidden. A directory that does not exist has none.
fn read_files(directory: &Path) -> io::Result<Files> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Files::new()),
        entries => entries?,
    };
    let mut files = Files::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || entry.path().is_dir() {
            continue;
        }
        if files.len() == FILES_MAX {
            return Err(io::Error::other(format!("it has over {FILES_MAX} files")));
        }
        let text = read_file(&entry.path()).map_err(|error| error.to_string());
        files.insert(name, text);
    }
    Ok(files)
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut text = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut text)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it has over {FILE_BYTES_MAX} bytes"
        )));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The listing of files that are given as pairs of a name and the image of the pod `web`. An empty image is invalid.
    fn listing(files: &[(&str, &str)]) -> Listing {
        let file = |(name, image): &(&str, &str)| {
            let text = format!(
                "metadata: {{name: web}}\nspec: {{containers: [{{name: c, image: '{image}'}}]}}"
            );
            ((*name).to_owned(), Ok(text.into_bytes()))
        };
        Listing::of(&files.iter().map(file).collect(), "h1", Timestamp::now())
    }

    #[test]
    fn a_pod_stops_only_for_a_missing_file_or_a_valid_successor_which_then_waits() {
        let pod = listing(&[("a", "1")]).pods.remove(0);
        let running = [Running {
            pod,
            is_removing: false,
        }];
        for (files, stops) in [
            (&[("a", "1")][..], false),
            (&[("a", "")], false),
            (&[("a", "1"), ("a.bak", "0")], false),
            (&[("a", "2")], true),
            (&[("a", ""), ("b", "2")], true),
            (&[], true),
        ] {
            let listing = listing(files);
            assert_eq!(
                listing.to_stop(&running).len(),
                usize::from(stops),
                "{files:?}"
            );
            assert_eq!(listing.to_start(&running), [], "{files:?}");
        }
        assert_eq!(
            listing(&[("a", "2"), ("a.bak", "1")]).to_start(&[]).len(),
            1
        );
    }
}
