//! Struct fields that are values in Go, not pointers. They exist even if the client omits them, so their presence has
//! no meaning.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use super::{Field, Shape, Type};

/// By-value in every type, except those in [`OPTIONAL`].
const PARTS: [&str; 3] = ["metadata", "spec", "status"];
const OPTIONAL: (&str, &str) = ("CustomResourceSubresources", "status");
/// One line for each of Go's structs, with the fields by their names in JSON.
const BY_VALUE: &str = "\
APIGroup preferredVersion\n\
AllocationResult devices\n\
Binding target\n\
ClusterRoleBinding roleRef\n\
Container resources\n\
ContainerResourceMetricSource target\n\
ContainerResourceMetricStatus current\n\
ContainerStatus lastState state\n\
CronJobSpec jobTemplate\n\
CustomResourceDefinitionSpec names\n\
CustomResourceDefinitionStatus acceptedNames\n\
DaemonSetSpec template updateStrategy\n\
DeploymentSpec strategy template\n\
Endpoint conditions\n\
EphemeralContainer resources\n\
Event deprecatedSource involvedObject regarding source\n\
ExternalMetricSource metric target\n\
ExternalMetricStatus current metric\n\
FlowSchemaSpec priorityLevelConfiguration\n\
HTTPIngressPath backend\n\
HorizontalPodAutoscalerSpec scaleTargetRef\n\
IngressServiceBackend port\n\
IngressStatus loadBalancer\n\
JobSpec template\n\
LimitedPriorityLevelConfiguration limitResponse\n\
MutatingWebhook clientConfig\n\
NetworkPolicySpec podSelector\n\
NodeDaemonEndpoints kubeletEndpoint\n\
NodeStatus daemonEndpoints nodeInfo\n\
ObjectMetricSource describedObject metric target\n\
ObjectMetricStatus current describedObject metric\n\
PersistentVolumeClaimSpec resources\n\
PodTemplate template\n\
PodsMetricSource metric target\n\
PodsMetricStatus current metric\n\
PreferredSchedulingTerm preference\n\
ReplicaSetSpec template\n\
ResourceClaimSpec devices\n\
ResourceMetricSource target\n\
ResourceMetricStatus current\n\
ResourceSliceSpec pool\n\
RoleBinding roleRef\n\
SelfSubjectReviewStatus userInfo\n\
ServiceStatus loadBalancer\n\
StatefulSetSpec template updateStrategy\n\
TokenReviewStatus user\n\
ValidatingWebhook clientConfig\n\
VolumeAttachmentSpec source\n\
WeightedPodAffinityTerm podAffinityTerm\n\
";

static BY_STRUCT: LazyLock<ByStruct> = LazyLock::new(|| by_struct(BY_VALUE));

/// Fields by the name of Go's struct.
pub(crate) type ByStruct = HashMap<&'static str, HashSet<&'static str>>;

/// Reads lines of a struct and its fields, with blanks between.
pub(crate) fn by_struct(lines: &'static str) -> ByStruct {
    let line = |line: &'static str| {
        let (name, fields) = line.split_once(' ')?;
        Some((name, fields.split(' ').collect()))
    };
    lines.lines().filter_map(line).collect()
}

impl Type {
    /// Whether the field is a struct that every object of this type has.
    pub fn always_has(&self, field: &Field) -> bool {
        let name = self.go_name();
        matches!(field.shape, Shape::Object(_))
            && if PARTS.contains(&field.name) {
                (name, field.name) != OPTIONAL
            } else {
                BY_STRUCT
                    .get(name)
                    .is_some_and(|fields| fields.contains(field.name))
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema;

    #[test]
    fn every_struct_and_field_is_there() {
        let known = |name: &str, field: &str| {
            let mut types = schema::types().iter().filter(|ty| ty.go_name() == name);
            types.any(|ty| ty.field(field).is_some_and(|field| ty.always_has(field)))
        };
        for (name, fields) in BY_STRUCT.iter() {
            for field in fields {
                assert!(known(name, field), "{name}.{field}");
            }
        }
    }
}
