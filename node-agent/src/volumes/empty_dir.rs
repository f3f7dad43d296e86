//! Creates `emptyDir` volumes: directories on the disk, in memory, or backed by huge pages. A medium that the host
//! cannot provide is refused, and is never replaced by another medium. A volume in memory can be resized while in use.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use corten_api::quote::quote;
use corten_api::rules::quantity;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod, ResourceRequirements};
use nix::mount::MsFlags;

use super::{Access, directory_of, ensure_mounted, fs_group, make_once, mount};
use crate::container::spec::{resources, volumes_in_memory};
use crate::host::mounts::is_file_system;
use crate::traits::{SetupError, VolumeRequest};

const HUGE_PAGES: &str = "HugePages";
/// The prefix of the resource names for huge pages. The page size follows it, as in `hugepages-2Mi`.
const HUGE_PAGES_RESOURCE: &str = "hugepages-";

/// The available memory and the huge page sizes of a pod, which constrain its `emptyDir` volumes.
pub(super) struct Limits {
    memory_bytes: Option<u64>,
    /// The sizes in bytes of the huge pages that the pod or its containers request.
    page_sizes: BTreeSet<i64>,
}

impl Limits {
    pub(super) fn of(request: &VolumeRequest) -> Self {
        let node_bytes = request.node_allocatable.get("memory").copied();
        Self {
            memory_bytes: available_memory(&request.pod, node_bytes),
            page_sizes: page_sizes(&request.pod),
        }
    }
}

/// Creates an `emptyDir` volume at `dir`. An existing volume is left as it is, including any changes that the pod has
/// made.
pub(super) fn prepare(
    request: &VolumeRequest,
    limits: &Limits,
    source: &EmptyDirVolumeSource,
    dir: &Path,
) -> Result<(), SetupError> {
    // A mount at `dir` is not looked into. A privileged container may have put a file system there that hangs.
    if crate::host::mounts::is_mounted(dir) {
        return Ok(());
    }
    let access = Access::of_empty_dir(source.mode, fs_group(&request.pod));
    let medium = source.medium.as_deref().unwrap_or("");
    match medium {
        "" => make_once(dir, access),
        "Memory" => {
            // A volume without a `mode` gets the sticky bit, which a tmpfs has by default and which the kubelet leaves
            // in place. Some programs accept no `/tmp` without it.
            let sticky = if source.mode.is_none() { 0o1000 } else { 0 };
            let mode = access.mode | sticky;
            let size =
                memory_size(limits.memory_bytes, source).map(|bytes| format!("size={bytes}"));
            ensure_mounted(dir, "tmpfs", size, Access { mode, ..access })
        }
        _ if medium.starts_with(HUGE_PAGES) => {
            let size = page_size(&limits.page_sizes, medium)?;
            let pages = Some(format!("pagesize={size}"));
            ensure_mounted(dir, "hugetlbfs", pages, access)
        }
        _ => Err(SetupError::Invalid(format!(
            "unknown storage medium {}",
            quote(medium)
        ))),
    }
}

/// The direction in which a step of a pod's resize changes volumes.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Shrink,
    Grow,
}

/// Gives the size that `pod` asks for to each of its mounted volumes in memory that must change in `direction` for it.
/// `node_bytes` is the node's allocatable memory. The kernel refuses a size below what a volume holds.
pub(crate) fn resize(
    pod: &Pod,
    pod_dir: &Path,
    node_bytes: Option<i64>,
    direction: Direction,
) -> Result<(), SetupError> {
    let available = available_memory(pod, node_bytes);
    for (volume, source) in volumes_in_memory(pod) {
        let dir = directory_of(pod_dir, volume);
        if let Some(bytes) = memory_size(available, source)
            && is_file_system(&dir)
        {
            let action = format!("failed to resize volume {} to {bytes} bytes", volume.name);
            remount(&dir, bytes, direction).map_err(SetupError::host(action))?;
        }
    }
    Ok(())
}

/// Sets the size of the tmpfs at `dir`, if that changes it in `direction`.
fn remount(dir: &Path, bytes: u64, direction: Direction) -> io::Result<()> {
    let found = rustix::fs::statvfs(dir)?;
    let block_bytes = found.f_frsize.max(1);
    let blocks = bytes.div_ceil(block_bytes);
    let used_blocks = found.f_blocks.saturating_sub(found.f_bfree);
    match (blocks.cmp(&found.f_blocks), direction) {
        // The kernel's own error for a size below the usage is only "Invalid argument".
        (Ordering::Less, Direction::Shrink) if blocks < used_blocks => Err(io::Error::other(
            format!("it holds {} bytes", used_blocks * block_bytes),
        )),
        (Ordering::Less, Direction::Shrink) | (Ordering::Greater, Direction::Grow) => {
            mount(dir, "tmpfs", MsFlags::MS_REMOUNT, &format!("size={bytes}"))
        }
        _ => Ok(()),
    }
}

/// The smaller one of the pod's memory limit and the node's allocatable memory `node_bytes`.
fn available_memory(pod: &Pod, node_bytes: Option<i64>) -> Option<u64> {
    let sizes = [node_bytes, resources::of_pod(pod, None).memory_bytes];
    sizes.into_iter().flatten().filter_map(positive).min()
}

/// The size in bytes of an `emptyDir` in memory. The content counts as the pod's memory, so the `sizeLimit` is capped at
/// the memory that is `available` to the pod.
fn memory_size(available: Option<u64>, source: &EmptyDirVolumeSource) -> Option<u64> {
    let limit = source.size_limit.as_ref();
    let asked = limit
        .and_then(|limit| quantity::whole(&limit.0))
        .and_then(positive);
    available.into_iter().chain(asked).min()
}

fn positive(bytes: i64) -> Option<u64> {
    u64::try_from(bytes).ok().filter(|bytes| *bytes > 0)
}

fn page_sizes(pod: &Pod) -> BTreeSet<i64> {
    let spec = pod.spec.as_ref();
    let lists = spec.into_iter().flat_map(|spec| {
        let containers = spec
            .containers
            .iter()
            .chain(spec.init_containers.iter().flatten());
        let own = containers.filter_map(|container| container.resources.as_ref());
        own.chain(&spec.resources)
    });
    let names = lists.flat_map(|list: &ResourceRequirements| list.requests.iter().flatten());
    names
        .filter_map(|(name, _)| quantity::whole(name.strip_prefix(HUGE_PAGES_RESOURCE)?))
        .collect()
}

/// The page size in bytes for an `emptyDir` medium such as `HugePages-2Mi`. It must be among the sizes that the pod's
/// containers request, which are in `asked`.
fn page_size(asked: &BTreeSet<i64>, medium: &str) -> Result<i64, SetupError> {
    let wanted = match medium.strip_prefix(HUGE_PAGES).unwrap_or_default() {
        "" if asked.len() > 1 => {
            return Err(SetupError::Invalid(format!(
                "medium: {medium} can't be used if container requests multiple huge page sizes"
            )));
        }
        "" => asked.first().copied(),
        size => quantity::whole(size.trim_start_matches('-')).filter(|size| asked.contains(size)),
    };
    wanted.ok_or_else(|| SetupError::Invalid(
        format!(
            "medium {medium}: hugePages storage requested, but there is no resource request for huge pages"
        )
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn huge_pages_have_a_size_that_the_pod_asks_for() {
        for (asked, medium, wanted) in [
            (&["hugepages-2Mi"][..], "HugePages", Ok(2 << 20)),
            (&["hugepages-2Mi"], "HugePages-2Mi", Ok(2 << 20)),
            (
                &["hugepages-2Mi", "hugepages-1Gi"],
                "HugePages-1Gi",
                Ok(1 << 30),
            ),
            (
                &["hugepages-2Mi"],
                "HugePages-1Gi",
                Err("no resource request"),
            ),
            (
                &["hugepages-2Mi", "hugepages-1Gi"],
                "HugePages",
                Err("multiple"),
            ),
            (&["memory"], "HugePages", Err("no resource request")),
            (&[], "HugePages", Err("no resource request")),
        ] {
            let requests: serde_json::Map<_, _> = asked
                .iter()
                .map(|name| ((*name).to_owned(), json!("1Gi")))
                .collect();
            let container = json!({"name": "c", "resources": {"requests": requests}});
            let pod = serde_json::from_value(json!({"spec": {"containers": [container]}}));
            match (page_size(&page_sizes(&pod.expect("a pod")), medium), wanted) {
                (Ok(size), Ok(wanted)) => assert_eq!(size, wanted),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (found, _) => panic!("{asked:?} {medium}: {found:?}"),
            }
        }
    }
}
