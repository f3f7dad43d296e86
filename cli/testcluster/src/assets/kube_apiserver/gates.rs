//! The feature gates of kube-apiserver 1.35 to 1.38, and the state that each has in a test cluster.
//!
//! The states are upstream's defaults at each emulated version, except in the last rows of the table. Upstream lists
//! its gates in `test/compatibility_lifecycle/reference/feature_list.md`. A gate that upstream has removed keeps its
//! last state here, because suites that were written for an older version still name it.

use corten_api::level::ApiLevel;

use State::{Absent, Off, On, Optional};

/// The state of a feature gate at one Kubernetes version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The gate is newer than the version, so upstream refuses to set it.
    Absent,
    Off,
    On,
    /// The gate is off by default, and a test cluster can switch it on.
    Optional,
}

/// The state of the gate `name` at `level`, or `None` if upstream has no such gate.
pub(super) fn state(name: &str, level: ApiLevel) -> Option<State> {
    let has_gate = |names: &str| names.split_ascii_whitespace().any(|known| known == name);
    let (states, _) = GATES.iter().find(|(_, names)| has_gate(names))?;
    Some(states[level.index()])
}

/// Each row has the states at 1.35, 1.37 and 1.38, and the gates that have these states.
#[rustfmt::skip]
const GATES: &[([State; ApiLevel::ALL.len()], &str)] = &[
    ([Absent, Absent, Off], "\
        CSIControllerGetNodeInfo CSIGlobalMountReconstruction CertificateSigningRequestMLDSA CgroupNamespacesSupport
        CgroupOptions CloudNodeAdditionalLabelsReconciliation ConditionalAuthorization ContainerScopedProbes
        DRAExtendedResourceCapacity DRAPreemption DRASharedConsumableCapacity DynamicContainers
        DynamicNodeLocalEphemeralVolumes InPlaceNodeResourceResize KubeAPIServerWorkloadsTrust
        KubeServingCertificatesSigner LeaderElectionRecovery ManagedFieldsOptOut ManagedFieldsOptOutClient
        NetworkIsolatedPods NodeMemoryReservationPolicy PerPodPIDLimit PodCertificateMLDSA PodFailurePolicyName
        RequestCostAggregation SecurityProfileOCI ServiceAccountTokenMLDSA WorkloadControlledSwap
        WorkloadWithDeployment"),
    ([Absent, Absent, On], "\
        AllocatorPoolBufferCap ClientsAllowConnectionPool ClientsAllowConnectionPoolFailureAvoidance
        ConsistentGetFromCache OpenAPIV2LazyBuild PodLevelResourcesFixInitContainerLimits WatchCacheStallResume
        WatchFromStorageWithoutPrevKV WatchListClientConcurrentDecoding"),
    ([Absent, Off, Off], "\
        APIServerWebhookAuthenticationToken CompositePodGroup ConsistentListFromCacheSkipTimeoutFallback
        ControllerManagerReleaseLeaderElectionLockOnExit DRADerivedAttributes DRADeviceCompatibilityGroups
        DRANodeAllocatableResources DRAPartitionableDevicesType DRAResourcePoolStatus DRAWorkloadResourceClaims
        EvictionRequestAPI InterPodAffinityHostnameFastPath KubeletAllocatedPodsEndpoint NodeLifecycleConditions
        PodGroupPreemptionPolicy PodLevelResourceManagers TopologyAwareWorkloadScheduling VolumeBindMountOptions
        WorkloadWithJob"),
    ([Absent, Off, On], "\
        AtomicWriteVolumeUserFields CRIListStreaming DRAFractionalCapacityRange DRAListTypeAttributes
        DRAOptionalNodeOperations DefaultPodSysctls EmptyDirVolumeMode GRPCContainerProbeTLS H2CContainerProbe
        InPlacePodVerticalScalingMemoryBackedVolumes InPlacePodVerticalScalingSchedulerPreemption
        KubeProxyNFTablesLocalhostNodePorts SchedulerPreQueueingHints ShardedListAndWatch StatefulSetRecreateStrategy"),
    ([Absent, On, On], "\
        AtomicFIFO ClientsAllowCARotation ClientsAllowTLSCacheGC DRAResourceClaimGranularStatusAuthorization
        DeclarativeValidationBeta EtcdRangeStream ExcludeAdmissionWebhookVirtualResources ExtendWebSocketsToKubelet
        HPAGeneration HPAOptimizedSelectorStore HugepageAwareEviction InPlacePodVerticalScalingInitContainers
        ManifestBasedAdmissionControlConfig NFTablesNetlink NativeHistograms NodeControllerLeaseCircuitBreaker
        PLEGOnDemandRelist PersistentVolumeClaimUnusedSinceTime PodLevelResourcesFixDefaulting
        PodLevelResourcesFixKubeletQOSClass PodsAPI ReloadKubeletClientCAFile ResourceHealthStatusMessage
        StaleControllerConsistencyDaemonSet StaleControllerConsistencyHPA StaleControllerConsistencyJob
        StaleControllerConsistencyReplicaSet StaleControllerConsistencyStatefulSet UnlockWhileProcessingFIFO
        WatchListCompression WebhookRoundTripLoadBalancing"),
    ([Off, Off, Off], "\
        APIServingWithRoutine AllowDNSOnlyNodeCSR AllowInsecureKubeletCertificateSigningRequests
        AllowOverwriteTerminationGracePeriodSeconds CBORServingAndStorage CPUManagerPolicyAlphaOptions
        CSIVolumeHealth ChangeContainerStatusOnKubeletRestart ClientsAllowCBOR ClientsPreferCBOR
        CloudControllerManagerWatchBasedRoutesReconciliation CloudControllerManagerWebhook CoordinatedLeaderElection
        CrossNamespaceVolumeDataSource DeclarativeValidationTakeover EventedPLEG GitRepoVolumeDriver
        ImageVolumeWithDigest InPlacePodVerticalScalingExclusiveCPUs InPlacePodVerticalScalingExclusiveMemory KMSv1
        KubeletRegistrationGetOnExistsOnly LocalStorageCapacityIsolationFSQuotaMonitoring LoggingAlphaOptions
        MutablePVNodeAffinity PodAndContainerStatsFromCRI PodLogsQuerySplitStreams QOSReserved
        ReduceDefaultCrashLoopBackOffDecay RuntimeClassInImageCriApi SchedulerAsyncAPICalls SeparateCacheWatchRPC
        StorageVersionAPI TaintTolerationComparisonOperators TopologyManagerPolicyAlphaOptions
        UserNamespacesHostNetworkSupport WindowsHostNetwork"),
    ([Off, Off, On], "ContainerStopSignals WindowsCPUAndMemoryAffinity"),
    ([Off, On, On], "\
        CRDObservedGenerationTracking ClusterTrustBundle ClusterTrustBundleProjection ComponentFlagz ComponentStatusz
        ConcurrentWatchObjectDecode ConstrainedImpersonation CustomCPUCFSQuotaPeriod DRAConsumableCapacity
        DRADeviceBindingConditions DRADeviceTaintRules DRADeviceTaints DRAExtendedResource DRAPartitionableDevices
        HPAScaleToZero InPlacePodLevelResourcesVerticalScaling KubeletInUserNamespace MemoryQoS
        MutablePodResourcesForSuspendedJobs MutableSchedulingDirectivesForSuspendedJobs NodeDeclaredFeatures
        NodeLogQuery PodCertificateRequest RelaxedServiceNameValidation ResourceHealthStatus
        RestartAllContainersOnContainerExits SELinuxMount ServiceCIDRStatusFieldWiping StorageCapacityScoring
        StorageVersionMigrator StrictIPCIDRValidation UnknownVersionInteroperabilityProxy VolumeLimitScaling
        WatchCacheInitializationPostStartHook"),
    ([On, On, On], "\
        APIResponseCompression APIServerIdentity AggregatedDiscoveryRemoveBetaType AllowParsingUserUIDFromCertAuth
        AllowServiceExternalIPs AuthorizePodWebsocketUpgradeCreatePermission CPUManagerPolicyBetaOptions
        CPUManagerPolicyOptions CRDValidationRatcheting CSIServiceAccountTokenSecrets
        ClearingNominatedNodeNameAfterBinding ContainerCheckpoint ContainerRestartRules ContextualLogging
        CustomResourceFieldSelectors DRAAdminAccess DRAPrioritizedList DRAResourceClaimDeviceStatus
        DRASchedulerFilterTimeout DeclarativeValidation DeploymentReplicaSetTerminatingReplicas
        DetectCacheInconsistency DisableAllocatorDualWrite DisableCPUQuotaWithExclusiveCPUs
        DisableNodeKubeProxyVersion DynamicResourceAllocation EnvFiles ExecProbeTimeout
        ExternalServiceAccountTokenSigner GracefulNodeShutdown GracefulNodeShutdownBasedOnPodPriority
        HPAConfigurableTolerance HostnameOverride ImageMaximumGCAge ImageVolume InOrderInformers
        InOrderInformersBatchProcess InPlacePodVerticalScaling InformerResourceVersion JobManagedBy KubeProxyIPVS
        KubeletCgroupDriverFromCRI KubeletCrashLoopBackOffMax KubeletEnsureSecretPulledImages KubeletFineGrainedAuthz
        KubeletPSI KubeletPodResourcesDynamicResources KubeletPodResourcesGet KubeletPodResourcesListUseActivePods
        KubeletSeparateDiskGC KubeletServiceAccountTokenForCredentialProviders KubeletTracing ListFromCacheSnapshot
        LoggingBetaOptions MatchLabelKeysInPodAffinity MatchLabelKeysInPodTopologySpread
        MatchLabelKeysInPodTopologySpreadSelectorMerge MultiCIDRServiceAllocator MutableCSINodeAllocatableCount
        NFTablesProxyMode NodeInclusionPolicyInPodTopologySpread NodeSwap NominatedNodeNameForExpectation
        OpenAPIEnums OpportunisticBatching PodDeletionCost PodLevelResources PodObservedGenerationTracking
        PodReadyToStartContainersCondition PodSchedulingReadiness PodTopologyLabelsAdmission PortForwardWebsockets
        PreferSameTrafficDistribution ProcMountType RecoverVolumeExpansionFailure RecursiveReadOnlyMounts
        RelaxedEnvironmentVariableValidation ReloadKubeletServerCertificateFile RemoteRequestHeaderUID
        RotateKubeletServerCertificate SELinuxChangePolicy SELinuxMountReadWriteOncePod SchedulerAsyncPreemption
        SchedulerPopFromBackoffQ SeparateTaintEvictionController ServiceAccountNodeAudienceRestriction
        ServiceAccountTokenJTI ServiceAccountTokenNodeBinding ServiceAccountTokenNodeBindingValidation
        ServiceAccountTokenPodNodeInfo SizeBasedListCostEstimate StatefulSetSemanticRevisionComparison
        StorageNamespaceIndex StorageVersionHash StructuredAuthenticationConfigurationEgressSelector
        StructuredAuthenticationConfigurationJWKSMetrics SupplementalGroupsPolicy SystemdWatchdog
        TokenRequestServiceAccountUIDValidation TopologyManagerPolicyBetaOptions TopologyManagerPolicyOptions
        TranslateStreamCloseWebsocketRequests UnauthenticatedHTTP2DOSMitigation UserNamespacesSupport
        VolumeAttributesClass WatchList WatchListClient WinDSR WinOverlay WindowsGracefulNodeShutdown"),
    ([Off, Optional, Optional], "GenericWorkload"),
    ([Optional, On, On], "MutatingAdmissionPolicy"),
    // Upstream has this gate off when it emulates 1.35, although 1.35.0 had it on.
    ([On, On, On], "MaxUnavailableStatefulSet"),
    // Upstream has this gate on since 1.37, but Corten does not have the feature.
    ([Off, Off, Off], "AllowUnsafeMalformedObjectDeletion"),
    // This name stands for all alpha gates. The name `AllBeta` is refused, because either value changes some gates.
    ([Off, Off, Off], "AllAlpha"),
];
