//! Creates `emptyDir` volumes: directories on the disk, in memory, or backed by huge pages. A medium that the host
//! cannot provide is refused, and is never replaced by another medium.

use std::collections::BTreeSet;
use std::path::Path;

use corten_api::quote::quote;
use corten_api::rules::quantity;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod, ResourceRequirements};

use super::{Access, ensure_mounted, fs_group, make_once};
use crate::container::spec::resources;
use crate::traits::{SetupError, VolumeRequest};

const HUGE_PAGES: &str = "HugePages";
/// The prefix of the resource names for huge pages. The page size follows it, as in `hugepages-2Mi`.
const HUGE_PAGES_RESOURCE: &str = "hugepages-";

/// The memory limit and the huge page sizes of a pod, which constrain its `emptyDir` volumes.
pub(super) struct Limits {
    memory_bytes: Option<i64>,
    /// The sizes in bytes of the huge pages that the pod or its containers request.
    page_sizes: BTreeSet<i64>,
}

impl Limits {
    pub(super) fn of(request: &VolumeRequest) -> Self {
        Self {
            memory_bytes: resources::of_pod(&request.pod, None).memory_bytes,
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
    let access = Access::of_empty_dir(fs_group(&request.pod));
    let medium = source.medium.as_deref().unwrap_or("");
    match medium {
        "" => make_once(dir, access),
        "Memory" => {
            // The volume gets the sticky bit, which a tmpfs has by default and which the kubelet leaves in place. Some
            // programs accept no `/tmp` without it.
            let mode = access.mode | 0o1000;
            let size = memory_size(request, limits, source);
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

/// The tmpfs `size` option for an `emptyDir` in memory. The content counts as the pod's memory, so the `sizeLimit` is
/// capped at the pod's memory limit and the node's allocatable memory.
fn memory_size(
    request: &VolumeRequest,
    limits: &Limits,
    source: &EmptyDirVolumeSource,
) -> Option<String> {
    let asked = source.size_limit.as_ref().map(|limit| &limit.0);
    let sizes = [
        request.node_allocatable.get("memory").copied(),
        limits.memory_bytes,
        asked.and_then(|limit| quantity::whole(limit)),
    ];
    let smallest = sizes.into_iter().flatten().filter(|bytes| *bytes > 0).min();
    smallest.map(|bytes| format!("size={bytes}"))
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
