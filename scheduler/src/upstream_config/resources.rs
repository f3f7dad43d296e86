//! Reads the arguments of the plugins NodeResourcesFit and NodeResourcesBalancedAllocation.

use corten_api::field::Path;
use corten_api::validation::names;
use serde::Deserialize;

use super::Problems;
use super::arguments::Arguments;
use crate::core::profile::{CPU_AND_MEMORY, Profile, ScoredResource, Shape, Strategy};

/// The highest score of a point of a shape in the file. The scheduler's own scores go up to 100.
const POINT_SCORE_MAX: i64 = 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct FitArgs {
    ignored_resources: Vec<String>,
    ignored_resource_groups: Vec<String>,
    scoring_strategy: Option<ScoringStrategy>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ScoringStrategy {
    r#type: String,
    resources: Vec<Resource>,
    requested_to_capacity_ratio: Option<Ratio>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Ratio {
    shape: Vec<Point>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct BalancedArgs {
    resources: Vec<Resource>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Resource {
    name: String,
    /// The weight among the listed resources. 0 stands for 1.
    weight: i64,
}

/// A point of a scoring function: a utilization in percent, and its score from 0 to 10.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Point {
    utilization: i32,
    score: i32,
}

impl Arguments for FitArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        let list = path.child("ignoredResources");
        for (index, name) in self.ignored_resources.iter().enumerate() {
            problems
                .invalid
                .invalid_each(&list.index(index), name, names::qualified_name(name));
        }
        let list = path.child("ignoredResourceGroups");
        for (index, group) in self.ignored_resource_groups.iter().enumerate() {
            let mut details = names::qualified_name(group);
            details.extend(
                group
                    .contains('/')
                    .then(|| "must not contain '/'".to_owned()),
            );
            problems
                .invalid
                .invalid_each(&list.index(index), group, details);
        }
        let fit = &mut profile.fit;
        fit.ignored_resources = self.ignored_resources;
        fit.ignored_groups = self.ignored_resource_groups;
        if let Some(scoring) = self.scoring_strategy {
            let at = path.child("scoringStrategy");
            fit.strategy = scoring.strategy(&at, problems);
            fit.resources = scored(&scoring.resources, 100, &at.child("resources"), problems);
        }
    }
}

impl ScoringStrategy {
    fn strategy(&self, path: &Path<'_>, problems: &mut Problems) -> Strategy {
        const RATIO: &str = "RequestedToCapacityRatio";
        let at = path.child("requestedToCapacityRatio");
        let ratio = self.requested_to_capacity_ratio.as_ref();
        if ratio.is_some() && self.r#type != RATIO {
            problems
                .invalid
                .forbidden(&at, format!("only for the type {RATIO}"));
        }
        match self.r#type.as_str() {
            "LeastAllocated" => Strategy::LeastAllocated,
            "MostAllocated" => Strategy::MostAllocated,
            RATIO => {
                let points = ratio.map_or(&[][..], |ratio| &ratio.shape);
                Strategy::RequestedToCapacityRatio(shape(points, &at.child("shape"), problems))
            }
            other => {
                let types = ["LeastAllocated", "MostAllocated", RATIO];
                problems
                    .invalid
                    .not_supported(&path.child("type"), other, &types);
                Strategy::LeastAllocated
            }
        }
    }
}

impl Arguments for BalancedArgs {
    fn apply(self, path: &Path<'_>, profile: &mut Profile, problems: &mut Problems) {
        let list = path.child("resources");
        for (index, resource) in self.resources.iter().enumerate() {
            if self.resources[..index]
                .iter()
                .any(|earlier| earlier.name == resource.name)
            {
                problems
                    .invalid
                    .duplicate(&list.index(index), resource.name.as_str());
            }
        }
        profile.balanced = scored(&self.resources, 1, &list, problems);
    }
}

/// Validates a list of resources, whose weights may go up to `weight_max`. An empty list stands for CPU and memory.
fn scored(
    resources: &[Resource],
    weight_max: i64,
    path: &Path<'_>,
    problems: &mut Problems,
) -> Vec<ScoredResource> {
    if resources.is_empty() {
        return CPU_AND_MEMORY.to_vec();
    }
    let read = |(index, resource): (usize, &Resource)| {
        let at = path.index(index);
        let weight = problems.within(&at.child("weight"), resource.weight, 0..=weight_max);
        ScoredResource {
            name: resource.name.as_str().into(),
            weight: weight.max(1),
        }
    };
    resources.iter().enumerate().map(read).collect()
}

/// Validates the points of a scoring function, and scales their scores to the range from 0 to 100.
pub(super) fn shape(points: &[Point], path: &Path<'_>, problems: &mut Problems) -> Shape {
    if points.is_empty() {
        problems.invalid.required(path, "at least one point");
    }
    if !points.is_sorted_by(|earlier, later| earlier.utilization < later.utilization) {
        let detail = "the utilization must increase from point to point";
        problems.invalid.invalid_without_value(path, detail);
    }
    let read = |(index, point): (usize, &Point)| {
        let at = path.index(index);
        let utilization = problems.within(&at.child("utilization"), point.utilization, 0..=100);
        let score = problems.within(&at.child("score"), point.score, 0..=POINT_SCORE_MAX);
        (utilization, score * 100 / POINT_SCORE_MAX)
    };
    Shape(points.iter().enumerate().map(read).collect())
}
