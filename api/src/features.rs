//! The features that depend on the cluster's [`ApiLevel`]: kinds, fields and newly valid values. The features have the
//! names of upstream's feature gates.
//!
//! Invariant: this table alone says from which level a feature is on. Other code asks [`Feature::is_on`].

mod fields;

use std::collections::HashMap;
use std::sync::LazyLock;

pub use fields::drop_disabled;

use crate::level::ApiLevel;

const V37: Option<ApiLevel> = Some(ApiLevel::V37);
const V38: Option<ApiLevel> = Some(ApiLevel::V38);
/// Marks a feature that is off at every API level, because upstream has it off by default or Corten does not implement
/// it. See docs/status.md and docs/differences.md.
const NEVER: Option<ApiLevel> = None;

struct Row {
    feature: Feature,
    since: Option<ApiLevel>,
    /// The fields and resources that the feature adds. A field is written `GoStruct.jsonName`, and is gated wherever
    /// that struct is used. A resource is written `group/version/plural`.
    adds: &'static [&'static str],
}

macro_rules! features {
    ($($name:ident: $since:ident $adds:expr;)*) => {
        /// An API feature that is off at one or more API levels.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = concat!("Upstream's gate `", stringify!($name), "`.")] $name,)*
        }

        const TABLE: &[Row] = &[$(Row { feature: Feature::$name, since: $since, adds: &$adds },)*];
    };
}

features! {
    CELEscapedFields: V37 [];
    ClusterTrustBundle: V37 ["certificates.k8s.io/v1/clustertrustbundles", "VolumeProjection.clusterTrustBundle"];
    ConstrainedImpersonation: V37 [];
    DRAConsumableCapacity: V37 [
        "Device.allowMultipleAllocations", "DeviceCapacity.requestPolicy", "DeviceConstraint.distinctAttribute",
        "ExactDeviceRequest.capacity", "DeviceSubRequest.capacity", "AllocatedDeviceStatus.shareID",
        "DeviceRequestAllocationResult.shareID", "DeviceRequestAllocationResult.consumedCapacity",
    ];
    DRADeviceBindingConditions: V37 [
        "Device.bindsToNode", "Device.bindingConditions", "Device.bindingFailureConditions",
        "DeviceRequestAllocationResult.bindingConditions", "DeviceRequestAllocationResult.bindingFailureConditions",
    ];
    DRADeviceTaintRules: V37 ["resource.k8s.io/v1/devicetaintrules"];
    DRADeviceTaints: V37 ["Device.taints", "ExactDeviceRequest.tolerations", "DeviceSubRequest.tolerations"];
    DRAExtendedResource: V37 ["DeviceClassSpec.extendedResourceName", "PodStatus.extendedResourceClaimStatus"];
    DRAPartitionableDevices: V37 [
        "ResourceSliceSpec.perDeviceNodeSelection", "ResourceSliceSpec.sharedCounters",
        "Device.consumesCounters", "Device.nodeName", "Device.nodeSelector", "Device.allNodes",
    ];
    DRAResourceClaimGranularStatusAuthorization: V37 [];
    DeclarativeValidationBeta: V37 [];
    // Upstream has the `GenericWorkload` gate off by default.
    GenericWorkload: V37 ["scheduling.k8s.io/v1beta1/podgroups", "scheduling.k8s.io/v1beta1/workloads", "PodSpec.schedulingGroup"];
    HPAGeneration: V37 ["HorizontalPodAutoscalerCondition.observedGeneration"];
    HPAScaleToZero: V37 [];
    InPlacePodLevelResourcesVerticalScaling: V37 ["PodStatus.allocatedResources", "PodStatus.resources"];
    InPlacePodVerticalScalingInitContainers: V37 [];
    KubeletInUserNamespace: V37 ["NodeSystemInfo.runningInUserNamespace"];
    ManifestBasedAdmissionControlConfig: V37 [];
    MutablePodResourcesForSuspendedJobs: V37 [];
    MutatingAdmissionPolicy: V37 [
        "admissionregistration.k8s.io/v1/mutatingadmissionpolicies",
        "admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings",
    ];
    NodeDeclaredFeatures: V37 ["NodeStatus.declaredFeatures"];
    PersistentVolumeClaimUnusedSinceTime: V37 [];
    PodCertificateRequest: V37 ["certificates.k8s.io/v1/podcertificaterequests", "VolumeProjection.podCertificate"];
    RelaxedServiceNameValidation: V37 [];
    PodLevelResourcesFixDefaulting: V37 [];
    // Upstream made these four changes without a gate.
    BindingNodeNameValidation: V37 [];
    ImageVolumeReferenceValidation: V37 [];
    PodResizeValidator: V37 [];
    SafeTcpSysctls: V37 [];
    RestartAllContainersOnContainerExits: V37 [];
    ResourceHealthStatus: V37 ["ContainerStatus.allocatedResourcesStatus", "ResourceHealth.message"];
    StorageVersionMigrator: V37 ["storagemigration.k8s.io/v1/storageversionmigrations"];
    StrictIPCIDRValidation: V37 [];
    VolumeLimitScaling: V37 ["CSIDriverSpec.preventPodSchedulingIfMissing"];

    AtomicWriteVolumeUserFields: V38 [
        "ConfigMapVolumeSource.defaultUser", "DownwardAPIVolumeSource.defaultUser", "ProjectedVolumeSource.defaultUser",
        "SecretVolumeSource.defaultUser", "ClusterTrustBundleProjection.user", "DownwardAPIVolumeFile.user",
        "KeyToPath.user", "PodCertificateProjection.user", "ServiceAccountTokenProjection.user",
    ];
    CELIncludes: V38 [];
    ContainerStopSignals: V38 ["Lifecycle.stopSignal"];
    DRAListTypeAttributes: V38 [
        "DeviceAttribute.bools", "DeviceAttribute.ints", "DeviceAttribute.strings", "DeviceAttribute.versions",
    ];
    DRAOptionalNodeOperations: V38 ["ResourceSliceSpec.skipNodeOperations", "DeviceRequestAllocationResult.skipNodeOperations"];
    // Upstream has no gate for the stricter validation of DRA objects or for the field `DeviceTaintSelector.all`. That
    // field is refused at lower levels and not dropped, because dropping `all: false` would leave a selector that
    // taints every device.
    DRAStrictValidation: V38 [];
    DeviceTaintSelectorAll: V38 [];
    EmptyDirVolumeMode: V38 ["EmptyDirVolumeSource.mode"];
    GRPCContainerProbeTLS: V38 ["GRPCAction.mode"];
    H2CContainerProbe: V38 ["HTTPGetAction.protocol"];
    InPlacePodVerticalScalingMemoryBackedVolumes: V38 [];
    InPlacePodVerticalScalingSchedulerPreemption: V38 ["NodeSpec.podPreemptionPolicy"];
    PodGroupPreemptionPolicy: V38 ["PodGroupSpec.preemptionPolicy", "PodGroupTemplate.preemptionPolicy"];
    // Upstream changed these two rules for PodGroups and Workloads without a gate.
    PodGroupDisruptionModeValidation: V38 [];
    PodGroupUnboundedPriority: V38 [];
    PodLevelResourcesFixInitContainerLimits: V38 [];
    ShardedListAndWatch: V38 [];
    StatefulSetRecreateStrategy: V38 [];
    // Upstream made these three rules for pods stricter without a gate.
    BindingMetadataValidation: V38 [];
    EphemeralContainerNameValidation: V38 [];
    PodLevelQuotaConstraints: V38 [];
    // Upstream made these three changes without a gate.
    CertificateKindsGeneration: V38 [];
    PodCertificateRequestMLDSAKeys: V38 [];
    WorkloadAnnotationValidation: V38 [];

    CSIControllerGetNodeInfo: NEVER ["CSINodeSpec.driverRegistrations"];
    CSIVolumeHealth: NEVER ["CSINode.status", "PersistentVolumeClaimStatus.healthStatus", "PodStatus.volumeStatuses"];
    CgroupNamespacesSupport: NEVER [
        "Container.hostCgroupNamespace", "EphemeralContainer.hostCgroupNamespace", "NodeRuntimeHandlerFeatures.cgroupNamespaces",
    ];
    CgroupOptions: NEVER ["SecurityContext.cgroupOptions"];
    CompositePodGroup: NEVER ["PodGroupSpec.parentCompositePodGroupName", "WorkloadSpec.compositePodGroupTemplates"];
    ConditionalAuthorization: NEVER [
        "SubjectAccessReviewSpec.authorizationOptions", "SelfSubjectAccessReviewSpec.authorizationOptions",
        "SubjectAccessReviewStatus.conditionalDecision",
    ];
    CoordinatedLeaderElection: NEVER ["LeaseSpec.strategy", "LeaseSpec.preferredHolder"];
    DRADerivedAttributes: NEVER ["ExactDeviceRequest.derivedAttributes", "DeviceSubRequest.derivedAttributes"];
    DRADeviceCompatibilityGroups: NEVER ["DeviceCounterConsumption.compatibilityGroups"];
    DRAExtendedResourceCapacity: NEVER ["DeviceClassSpec.extendedResourceRequest"];
    DRANodeAllocatableResources: NEVER ["Device.nodeAllocatableResources", "PodStatus.extraNodeAllocatableResources"];
    DRAPartitionableDevicesType: NEVER ["ResourceSliceSpec.partitionTypeAttribute"];
    DRASharedConsumableCapacity: NEVER [
        "Counter.consumptionPolicy", "CounterRequirement.valueFrom", "DeviceRequestAllocationResult.consumedCounters",
    ];
    DRAWorkloadResourceClaims: NEVER [
        "PodGroupSpec.resourceClaims", "PodGroupTemplate.resourceClaims", "PodGroupStatus.resourceClaimStatuses",
    ];
    DynamicKubeletConfig: NEVER ["NodeSpec.configSource"];
    EvictionRequestAPI: NEVER ["PodSpec.evictionResponders"];
    ImageVolumeWithDigest: NEVER ["VolumeMountStatus.volumeStatus"];
    NetworkIsolatedPods: NEVER ["PodSpec.podNetwork"];
    PodFailurePolicyName: NEVER ["PodFailurePolicyRule.name"];
    TopologyAwareWorkloadScheduling: NEVER ["PodGroupSpec.schedulingConstraints", "PodGroupTemplate.schedulingConstraints"];
    VolumeBindMountOptions: NEVER ["VolumeMount.bindMountOptions"];
    WorkloadWithDeployment: NEVER ["DeploymentSpec.scheduling"];
    WorkloadWithJob: NEVER ["JobSpec.scheduling"];
}

impl Feature {
    /// Whether a cluster at `level` has the feature.
    pub fn is_on(self, level: ApiLevel) -> bool {
        TABLE[self as usize]
            .since
            .is_some_and(|since| since <= level)
    }

    /// The feature that adds a field (`GoStruct.jsonName`) or a resource (`group/version/plural`); `None` if every level has it.
    pub fn adding(name: &str) -> Option<Self> {
        // The first write of a pod asks this for thousands of fields, so the table is indexed.
        static INDEX: LazyLock<HashMap<&str, Feature>> = LazyLock::new(|| {
            let entries = |row: &'static Row| row.adds.iter().map(|name| (*name, row.feature));
            TABLE.iter().flat_map(entries).collect()
        });
        INDEX.get(name).copied()
    }

    /// All fields and resources that any feature adds.
    #[cfg(test)]
    pub(crate) fn additions() -> impl Iterator<Item = &'static str> {
        TABLE.iter().flat_map(|row| row.adds).copied()
    }
}
