//! The message of a gang that does not fit. Invariant: `parse` is the inverse of `Display`, whatever follows after a colon.

use std::fmt;

const OTHER_POD: &str = "cannot be satisfied: see podgroup/";

/// How far a gang got. Its text starts as upstream's does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    pub min_count: usize,
    /// The pods that have a node, or would have got one.
    pub scheduled: usize,
    /// The pods that were not tried, because they are too few.
    pub remaining: usize,
    /// The name of the last pod that was tried. Its message and the group's go on with the reasons.
    pub pod: String,
}

impl Shortfall {
    /// The message of the pods other than that one. It has nothing that changes from one attempt to the next.
    pub fn for_other_pods(&self, group: &str) -> String {
        format!("minCount ({}) {OTHER_POD}{group}", self.min_count)
    }

    /// Whether a pod's message is that of a gang which does not fit, with or without the details.
    pub fn is_in(message: &str) -> bool {
        message.contains(OTHER_POD) || Self::parse(message).is_some()
    }

    /// Reads the message of a pod's or a group's condition. The second value is the rest, with the reasons of the nodes.
    pub fn parse(message: &str) -> Option<(Self, &str)> {
        let (min_count, rest) = message
            .strip_prefix("minCount (")?
            .split_once(") cannot be satisfied: ")?;
        let (scheduled, rest) = rest.split_once(" scheduled, ")?;
        let (remaining, rest) = rest.split_once(" remaining; pod ")?;
        let (pod, rest) = rest.split_once(" does not fit")?;
        let shortfall = Self {
            min_count: min_count.parse().ok()?,
            scheduled: scheduled.parse().ok()?,
            remaining: remaining.parse().ok()?,
            pod: pod.to_owned(),
        };
        Some((shortfall, rest.trim_start_matches(": ")))
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            min_count,
            scheduled,
            remaining,
            pod,
        } = self;
        write!(
            f,
            "minCount ({min_count}) cannot be satisfied: {scheduled} scheduled, {remaining} remaining; pod {pod} does not fit"
        )
    }
}
