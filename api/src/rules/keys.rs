//! Kubernetes' well-known labels, annotations, taints, finalizers and other names that more than one module uses.
//!
//! Source: the reference page "Well-Known Labels, Annotations and Taints".

/// The label that holds a node's host name.
pub const LABEL_HOSTNAME: &str = "kubernetes.io/hostname";
/// The label that holds a node's operating system.
pub const LABEL_OS: &str = "kubernetes.io/os";
/// The label that holds a node's processor architecture.
pub const LABEL_ARCH: &str = "kubernetes.io/arch";
/// The label that holds a node's machine type.
pub const LABEL_INSTANCE_TYPE: &str = "node.kubernetes.io/instance-type";
/// The label that holds a node's zone.
pub const LABEL_ZONE: &str = "topology.kubernetes.io/zone";
/// The label that holds a node's region.
pub const LABEL_REGION: &str = "topology.kubernetes.io/region";
/// The deprecated form of [`LABEL_OS`].
pub const LABEL_OS_BETA: &str = "beta.kubernetes.io/os";
/// The deprecated form of [`LABEL_ARCH`].
pub const LABEL_ARCH_BETA: &str = "beta.kubernetes.io/arch";
/// The deprecated form of [`LABEL_INSTANCE_TYPE`].
pub const LABEL_INSTANCE_TYPE_BETA: &str = "beta.kubernetes.io/instance-type";
/// The deprecated form of [`LABEL_ZONE`].
pub const LABEL_ZONE_BETA: &str = "failure-domain.beta.kubernetes.io/zone";
/// The deprecated form of [`LABEL_REGION`].
pub const LABEL_REGION_BETA: &str = "failure-domain.beta.kubernetes.io/region";
/// The label of nodes that do not count when the health of their zone is judged. Its value is ignored.
pub const LABEL_EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";
/// The label of an EndpointSlice that names the Service to which the slice belongs.
pub const LABEL_SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label that marks the Endpoints and EndpointSlices of a headless Service.
pub const LABEL_HEADLESS: &str = "service.kubernetes.io/headless";
/// The label of Endpoints that are not mirrored to EndpointSlices.
pub const LABEL_SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The label of an Endpoints object that names the controller which manages it.
pub const LABEL_ENDPOINTS_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// The label of an EndpointSlice that names the controller which manages it.
pub const LABEL_SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The label of an IPAddress that names the allocator which manages it.
pub const LABEL_IP_MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
/// The annotation that marks a mirror pod, which represents a node's static pod in the API.
pub const MIRROR_POD: &str = "kubernetes.io/config.mirror";
/// The pod annotation with the cost of deleting the pod. When a ReplicaSet scales down, it deletes its cheapest pods
/// first.
pub const POD_DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// The annotation with the manifest of the last client-side apply.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The annotation with which a Deployment, ReplicaSet or Job names a Workload object in its namespace.
pub const WORKLOAD_NAME: &str = "scheduling.k8s.io/workload-name";
/// The annotation that names a pod group template of the Workload object in [`WORKLOAD_NAME`].
pub const GROUP_TEMPLATE_NAME: &str = "scheduling.k8s.io/group-template-name";
/// The annotation that names the CompositePodGroup to which a Job's pod group belongs.
pub const PARENT_COMPOSITE_POD_GROUP: &str = "scheduling.k8s.io/parent-compositepodgroup";
/// The annotation of Deployments and their ReplicaSets that numbers the rollouts.
pub const DEPLOYMENT_REVISION: &str = "deployment.kubernetes.io/revision";
/// An annotation that you set on a namespace, PersistentVolumeClaim or CustomResourceDefinition. With any value but
/// `false`, the API server refuses to delete the object. A protected claim also protects its namespace.
pub const DELETION_PROTECTION: &str = "corten.dev/deletion-protection";
/// An annotation that you set on a Deployment, StatefulSet or DaemonSet. With the value `true`, the workload gets a
/// rolling restart when a ConfigMap or Secret that its pods use changes.
pub const RESTART_ON_CHANGE: &str = "corten.dev/restart-on-change";
/// An annotation that you set on any object. It lists reasons of `corten why`, separated by commas, and silences the
/// findings with those reasons that begin at the object, pass through it or end at it.
pub const WHY_IGNORE: &str = "corten.dev/why-ignore";
/// An annotation that the controllers set on a workload that has `corten.dev/restart-on-change`. It holds, as JSON,
/// digests of the ConfigMaps and Secrets that the workload uses, by which a change is detected.
pub const CONFIG_DIGESTS: &str = "corten.dev/config-digests";
/// An annotation that the host daemon sets on its Node. It holds, as JSON, the host's report on its release and on the
/// progress of an upgrade.
pub const HOST_REPORT: &str = "corten.dev/host-report";
/// An annotation that the host daemon sets on its Node. It holds, as JSON, the host's report on how its settings differ
/// from the cluster's configuration, and on the progress of a change.
pub const CONFIG_REPORT: &str = "corten.dev/config-report";
/// An annotation that the node agent sets on its Node while it lacks a tunnel to an API server, and for ten minutes
/// after a tunnel was cut during a log, exec or port-forward. It holds a message that says what has happened.
pub const TUNNEL_PROBLEM: &str = "corten.dev/tunnel-problem";
/// The label that has the value `true` on the simulated nodes of a test cluster. No node agent runs on such a node.
pub const LABEL_SIMULATED_NODE: &str = "simulation.corten.dev/node";
/// The ConfigMap in `kube-system` that says which revision of the cluster's configuration is in force, and how far a
/// change is. Each revision is a Secret whose name begins with this name.
pub const CONFIGURATION_CONFIG_MAP: &str = "corten-config";
/// The ConfigMap in `kube-system` that holds the state of a cluster upgrade.
pub const UPGRADE_CONFIG_MAP: &str = "corten-upgrade";
/// The ConfigMap in `kube-system` that has a key for each pool of load balancer addresses.
pub const POOLS_CONFIG_MAP: &str = "load-balancer-pools";
/// The scheduler of pods without a `schedulerName`.
pub const DEFAULT_SCHEDULER: &str = "default-scheduler";
/// An annotation that the scheduler sets on the Lease of its leader election. It holds the names of the scheduler's
/// profiles, separated by commas. A pod chooses one of them with `spec.schedulerName`.
pub const SCHEDULER_PROFILES: &str = "corten.dev/scheduler-profiles";
/// An annotation that the scheduler and the controllers set on the Lease of their leader election while they are busy, and
/// node agents on that of their node. It holds, as JSON, the namespaces that cause most of their work, for `corten top tenants`.
pub const TENANTS: &str = "corten.dev/tenants";
/// The ConfigMap in each namespace that holds the cluster's CA certificate.
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";
/// The annotation that turns on zone hints for a Service.
pub const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
/// The deprecated form of [`TOPOLOGY_MODE`].
pub const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
/// The annotation that marks a StorageClass as the default.
pub const DEFAULT_STORAGE_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The deprecated form of [`DEFAULT_STORAGE_CLASS`].
pub const DEFAULT_STORAGE_CLASS_BETA: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// The deprecated annotation that named the StorageClass of a PersistentVolume or PersistentVolumeClaim before the
/// field `spec.storageClassName` existed.
pub const STORAGE_CLASS_BETA: &str = "volume.beta.kubernetes.io/storage-class";
/// The deprecated annotation that held the mount options of a PersistentVolume before the field `spec.mountOptions`
/// existed.
pub const MOUNT_OPTIONS_BETA: &str = "volume.beta.kubernetes.io/mount-options";
/// The annotation on a PersistentVolume that names a group which the containers of its pods get.
pub const VOLUME_GROUP: &str = "pv.beta.kubernetes.io/gid";
/// The taint of a node whose Ready condition is False.
pub const TAINT_NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The taint of a node whose Ready condition is Unknown.
pub const TAINT_UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The taint of a cordoned node.
pub const TAINT_UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// The taint of a node that is short of memory.
pub const TAINT_MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";
/// The taint of a node that is short of disk space.
pub const TAINT_DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
/// The taint of a node that is short of process IDs.
pub const TAINT_PID_PRESSURE: &str = "node.kubernetes.io/pid-pressure";
/// The taint of a node without a pod network.
pub const TAINT_NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";
/// The taint by which an administrator says that a node is shut down.
pub const TAINT_OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The finalizer that keeps a PersistentVolume from being deleted while it is bound to a claim.
pub const FINALIZER_VOLUME: &str = "kubernetes.io/pv-protection";
/// The finalizer that keeps a PersistentVolumeClaim while a pod uses it.
pub const FINALIZER_CLAIM: &str = "kubernetes.io/pvc-protection";
/// The finalizer that keeps a VolumeAttributesClass while it is in use.
pub const FINALIZER_ATTRIBUTES_CLASS: &str = "kubernetes.io/vac-protection";
/// The finalizer that keeps a PodGroup until its pods have ended.
pub const FINALIZER_POD_GROUP: &str = "scheduling.k8s.io/podgroup-protection";
/// The signer of client certificates for the API server.
pub const SIGNER_CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// The signer of the API server's serving certificates.
pub const SIGNER_SERVING: &str = "kubernetes.io/kube-apiserver-serving";
/// The signer of nodes' client certificates.
pub const SIGNER_KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// The signer of nodes' serving certificates.
pub const SIGNER_KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
/// The `signerName` of CertificateSigningRequests that were created before signer names existed.
pub const SIGNER_LEGACY: &str = "kubernetes.io/legacy-unknown";
/// The type of a Secret with a certificate and its key.
pub const SECRET_TYPE_TLS: &str = "kubernetes.io/tls";
/// The type of a Secret with a bootstrap token.
pub const SECRET_TYPE_BOOTSTRAP_TOKEN: &str = "bootstrap.kubernetes.io/token";
/// The key in a bootstrap token's Secret that binds the token to one node's name.
pub const BOOTSTRAP_NODE_NAME: &str = "corten-node-name";
/// A key that the API server sets in the `extra` user info of a request with a bootstrap token. Its value is the name
/// of the node to which the token is bound.
pub const EXTRA_BOOTSTRAP_NODE_NAME: &str = "corten.dev/bootstrap-node-name";
/// The key in a bootstrap token's Secret that, if `true`, gives the token's extra groups only to the first client that
/// claims those groups.
pub const BOOTSTRAP_SINGLE_USE: &str = "corten-single-use";

/// The PriorityClass of the pods without which a node does not work.
pub const SYSTEM_NODE_CRITICAL: &str = "system-node-critical";
