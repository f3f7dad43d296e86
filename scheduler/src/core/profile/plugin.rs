//! The plugins and extension points of kube-scheduler. Corten's scheduler has no plugins: their names stand for its
//! built-in filters and scores, so that upstream's configuration files can turn those on and off.

use std::fmt;

/// A plugin of kube-scheduler whose work Corten's scheduler does. The variants have upstream's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plugin {
    SchedulingGates,
    PrioritySort,
    NodeName,
    NodeUnschedulable,
    TaintToleration,
    NodeAffinity,
    NodePorts,
    DeferredPodScheduling,
    NodeResourcesFit,
    VolumeRestrictions,
    NodeVolumeLimits,
    VolumeBinding,
    VolumeZone,
    PodTopologySpread,
    InterPodAffinity,
    DynamicResources,
    DefaultPreemption,
    NodeResourcesBalancedAllocation,
    ImageLocality,
    DefaultBinder,
    NodeDeclaredFeatures,
    GangScheduling,
}

/// A step of a scheduling attempt at which kube-scheduler calls plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExtensionPoint {
    PreEnqueue,
    QueueSort,
    PreFilter,
    Filter,
    PostFilter,
    PreScore,
    Score,
    Reserve,
    Permit,
    PreBind,
    Bind,
    PostBind,
    PlacementGenerate,
    PlacementScore,
    PlacementFeasible,
    PodGroupPostFilter,
}

/// A set of plugins, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Plugins(u32);

impl Plugin {
    /// All plugins. The default profile has every one of them.
    pub const ALL: [Self; 22] = [
        Self::SchedulingGates,
        Self::PrioritySort,
        Self::NodeName,
        Self::NodeUnschedulable,
        Self::TaintToleration,
        Self::NodeAffinity,
        Self::NodePorts,
        Self::DeferredPodScheduling,
        Self::NodeResourcesFit,
        Self::VolumeRestrictions,
        Self::NodeVolumeLimits,
        Self::VolumeBinding,
        Self::VolumeZone,
        Self::PodTopologySpread,
        Self::InterPodAffinity,
        Self::DynamicResources,
        Self::DefaultPreemption,
        Self::NodeResourcesBalancedAllocation,
        Self::ImageLocality,
        Self::DefaultBinder,
        Self::NodeDeclaredFeatures,
        Self::GangScheduling,
    ];

    /// The plugin with this name in a configuration file, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|plugin| plugin.to_string() == name)
    }

    /// The weight of the plugin's score in the default profile (`pkg/scheduler/apis/config/v1/default_plugins.go`).
    pub fn default_weight(self) -> i32 {
        match self {
            Self::TaintToleration => 3,
            Self::NodeAffinity
            | Self::PodTopologySpread
            | Self::InterPodAffinity
            | Self::DynamicResources => 2,
            _ => 1,
        }
    }

    /// Whether upstream's plugin can be enabled at `point`.
    pub fn extends(self, point: ExtensionPoint) -> bool {
        use ExtensionPoint::{
            Bind, Filter, PlacementFeasible, PlacementScore, PodGroupPostFilter, PostFilter,
            PreBind, PreEnqueue, PreFilter, PreScore, QueueSort, Reserve, Score,
        };
        let points: &[ExtensionPoint] = match self {
            Self::SchedulingGates => &[PreEnqueue],
            Self::PrioritySort => &[QueueSort],
            Self::NodeName
            | Self::NodePorts
            | Self::VolumeRestrictions
            | Self::NodeVolumeLimits
            | Self::VolumeZone
            | Self::NodeDeclaredFeatures => &[PreFilter, Filter],
            Self::NodeUnschedulable => &[Filter],
            Self::TaintToleration => &[Filter, PreScore, Score],
            Self::NodeAffinity | Self::PodTopologySpread | Self::InterPodAffinity => {
                &[PreFilter, Filter, PreScore, Score]
            }
            Self::DeferredPodScheduling => &[PreFilter, Filter, Bind],
            Self::NodeResourcesFit => &[PreFilter, Filter, PreScore, Score, PlacementScore],
            Self::VolumeBinding => &[PreFilter, Filter, PreScore, Score, Reserve, PreBind],
            Self::DynamicResources => &[
                PreEnqueue,
                PreFilter,
                Filter,
                PostFilter,
                Score,
                Reserve,
                PreBind,
                PodGroupPostFilter,
            ],
            Self::DefaultPreemption => &[PreEnqueue, PostFilter, Reserve, PodGroupPostFilter],
            Self::NodeResourcesBalancedAllocation => &[PreScore, Score],
            Self::ImageLocality => &[Score],
            Self::DefaultBinder => &[Bind],
            Self::GangScheduling => &[PreEnqueue, PlacementFeasible],
        };
        points.contains(&point)
    }
}

impl fmt::Display for Plugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl ExtensionPoint {
    /// All extension points.
    pub const ALL: [Self; 16] = [
        Self::PreEnqueue,
        Self::QueueSort,
        Self::PreFilter,
        Self::Filter,
        Self::PostFilter,
        Self::PreScore,
        Self::Score,
        Self::Reserve,
        Self::Permit,
        Self::PreBind,
        Self::Bind,
        Self::PostBind,
        Self::PlacementGenerate,
        Self::PlacementScore,
        Self::PlacementFeasible,
        Self::PodGroupPostFilter,
    ];

    /// The extension point's key in a configuration file, such as `preFilter`.
    pub fn key(self) -> String {
        let mut key = format!("{self:?}");
        key[..1].make_ascii_lowercase();
        key
    }
}

impl Plugins {
    /// The plugins that filter nodes in the default profile.
    pub fn default_filters() -> Self {
        Plugin::ALL
            .into_iter()
            .filter(|plugin| plugin.extends(ExtensionPoint::Filter))
            .collect()
    }

    /// Whether `plugin` is in the set.
    #[inline]
    pub fn has(self, plugin: Plugin) -> bool {
        self.0 & (1 << plugin as u32) != 0
    }
}

impl FromIterator<Plugin> for Plugins {
    fn from_iter<I: IntoIterator<Item = Plugin>>(plugins: I) -> Self {
        let bits = plugins.into_iter().map(|plugin| 1 << plugin as u32);
        Self(bits.fold(0, |set, bit: u32| set | bit))
    }
}
