//! The usage of claims, for the metrics `kubelet_volume_stats_*` and for `/stats/summary`. Drivers and NFS servers are
//! asked when a pod's volumes are refreshed, never during a scrape.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::storage::pod_claims;
use corten_base::admin::Registry;
use corten_client::ObjectName;
use corten_proto::plugins::csi::node_service_capability::rpc::Type as Capability;
use corten_proto::plugins::csi::volume_usage::Unit;
use corten_proto::plugins::csi::{NodeGetVolumeStatsRequest, VolumeUsage};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use rustix::fs::StatVfs;

use super::records::{Record, VolumeDir};
use super::{Storage, host_volume};
use crate::host::mounts;
use crate::traits::{ClaimUsage, Fill, VolumeRequest};
use crate::volumes::nfs;

/// The time limit for a `NodeGetVolumeStats` call. It is short, because a slow answer would delay the start of the pod.
const TIMEOUT: Duration = Duration::from_secs(5);

type Gauge = (&'static str, &'static str, Unit, fn(&VolumeUsage) -> i64);
type Sample = (ObjectName, Vec<VolumeUsage>);

const GAUGES: [Gauge; 6] = [
    (
        "kubelet_volume_stats_capacity_bytes",
        "Size of the volume",
        Unit::Bytes,
        |it| it.total,
    ),
    (
        "kubelet_volume_stats_available_bytes",
        "Free space",
        Unit::Bytes,
        |it| it.available,
    ),
    (
        "kubelet_volume_stats_used_bytes",
        "Used space",
        Unit::Bytes,
        |it| it.used,
    ),
    (
        "kubelet_volume_stats_inodes",
        "Inodes of the volume",
        Unit::Inodes,
        |it| it.total,
    ),
    (
        "kubelet_volume_stats_inodes_free",
        "Free inodes",
        Unit::Inodes,
        |it| it.available,
    ),
    (
        "kubelet_volume_stats_inodes_used",
        "Used inodes",
        Unit::Inodes,
        |it| it.used,
    ),
];

/// The claim and the latest usage of each mounted volume, by the path of the pod's volume directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Stats(Arc<Mutex<HashMap<PathBuf, Sample>>>);

impl Stats {
    pub(super) fn forget(&self, dir: &VolumeDir) {
        self.0.lock().remove(&dir.path);
    }

    /// Forgets the NFS volumes of the pod `uid` that are no longer mounted.
    pub(super) fn forget_shares(&self, uid: &str) {
        let is_of_pod = |path: &PathBuf| path.iter().any(|part| part == uid);
        let mut samples = self.0.lock();
        samples.retain(|path, _| !is_of_pod(path) || mounts::is_mounted(path));
    }
}

impl Storage {
    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(self.stats.clone()));
    }

    pub(crate) fn claim_usage(&self, pod: &Pod) -> Vec<ClaimUsage> {
        let samples = self.stats.0.lock();
        let measured = pod_claims(pod).filter_map(|(volume, claim)| {
            let name = ObjectName::new(pod.metadata.namespace(), &claim);
            let (_, usage) = samples.values().find(|(other, _)| *other == name)?;
            let fill = |unit| {
                let found = usage.iter().find(|it| it.unit() == unit)?;
                Some(Fill {
                    total: found.total,
                    used: found.used,
                    available: found.available,
                })
            };
            Some(ClaimUsage {
                volume: volume.name.clone(),
                claim: name.name.clone(),
                bytes: fill(Unit::Bytes),
                inodes: fill(Unit::Inodes),
            })
        });
        measured.collect()
    }

    /// Asks a volume's CSI driver for its usage and stores the result for the metrics. A volume that cannot be measured
    /// has no series.
    pub(super) async fn measure(&self, request: &VolumeRequest, dir: &VolumeDir, record: &Record) {
        let driver = self
            .drivers
            .get(&record.driver_name)
            .ok()
            .filter(|it| it.supports(Capability::GetVolumeStats));
        let (Some(driver), Some(claim)) = (driver, &record.claim) else {
            return self.stats.forget(dir);
        };
        let call = NodeGetVolumeStatsRequest {
            volume_id: record.volume_handle.clone(),
            volume_path: dir.target(),
            staging_target_path: self.staging_target(&driver, record),
        };
        let Ok(Ok(response)) =
            tokio::time::timeout(TIMEOUT, driver.node().node_get_volume_stats(call)).await
        else {
            return self.stats.forget(dir);
        };
        let claim = ObjectName::new(&request.pod_ref.namespace, claim);
        self.stats
            .0
            .lock()
            .insert(dir.path.clone(), (claim, response.into_inner().usage));
    }

    /// Asks the servers of a pod's NFS PersistentVolumes for their usage, and stores the results for the metrics. As with
    /// the kubelet, the figures describe the whole exported file system.
    pub(super) async fn measure_shares(&self, request: &VolumeRequest) {
        for (wanted, claim) in pod_claims(&request.pod) {
            let path = host_volume::read_record(request, wanted).map(|it| it.host_path);
            let Some(path) = path.filter(|path| nfs::is_volume(&request.pod_dir, path)) else {
                continue;
            };
            let measured = nfs::usage(&path).await;
            let claim = ObjectName::new(&request.pod_ref.namespace, &claim);
            // The mount is checked under the lock, so that no sample can be added after the pod's teardown.
            let mut samples = self.stats.0.lock();
            match measured {
                Ok(found) if mounts::is_mounted(&path) => {
                    samples.insert(path, (claim, usage_of(&found)))
                }
                _ => samples.remove(&path),
            };
        }
    }
}

/// The bytes and inodes of a file system, computed as in upstream's `pkg/volume/util/fs/fs.go`.
fn usage_of(found: &StatVfs) -> Vec<VolumeUsage> {
    let of = |unit: Unit, size: u64, total: u64, free: u64, available: u64| {
        let amount = |count: u64| i64::try_from(count.saturating_mul(size)).unwrap_or(i64::MAX);
        VolumeUsage {
            unit: unit.into(),
            total: amount(total),
            available: amount(available),
            used: amount(total.saturating_sub(free)),
        }
    };
    let size = found.f_bsize;
    vec![
        of(
            Unit::Bytes,
            size,
            found.f_blocks,
            found.f_bfree,
            found.f_bavail,
        ),
        of(Unit::Inodes, 1, found.f_files, found.f_ffree, found.f_ffree),
    ]
}

impl Collector for Stats {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        // Pods that share a claim give one series.
        let claims: BTreeMap<_, _> = self.0.lock().values().cloned().collect();
        for (name, help, unit, value) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (claim, usage) in &claims {
                if let Some(usage) = usage.iter().find(|it| it.unit() == unit) {
                    let labels = [
                        ("namespace", claim.namespace.as_str()),
                        ("persistentvolumeclaim", claim.name.as_str()),
                    ];
                    ConstGauge::new(value(usage)).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}
