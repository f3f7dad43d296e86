//! Parses the per-node details in the message of a pod's `PodScheduled` condition. Invariant: parsing is the inverse of
//! `Reason::detail`.

use corten_api::quantity::Quantity;
use corten_api::rules::quantity::base_units;

use super::{Conflict, DETAILS_LEAD, DeviceConflict, Reason};

/// The scheduling failure reasons whose per-node text has no variable part.
const PLAIN: [Reason; 22] = [
    Reason::TooManyPods,
    Reason::Ports,
    Reason::NodeAffinity,
    Reason::AddedAffinity,
    Reason::Features,
    Reason::Unschedulable,
    Reason::Affinity,
    Reason::AntiAffinity,
    Reason::ExistingAntiAffinity,
    Reason::Spread,
    Reason::SpreadLabel,
    Reason::TooManyTerms,
    Reason::Volumes(Conflict::Affinity),
    Reason::Volumes(Conflict::NoVolume),
    Reason::Volumes(Conflict::NoSpace(None)),
    Reason::Volumes(Conflict::Zone),
    Reason::Volumes(Conflict::Disk),
    Reason::Volumes(Conflict::Limit),
    Reason::Volumes(Conflict::InUse),
    Reason::Devices(DeviceConflict::AllocatedElsewhere),
    Reason::Devices(DeviceConflict::NoDevices),
    Reason::Devices(DeviceConflict::SearchLimit),
];

/// Parses the per-node details of an unschedulable pod's message. Returns the nodes that it names, closest to fitting
/// first, each with at least one reason. The result is empty for the message of another scheduler, and for a claim that
/// no node can use.
pub fn parse_details(message: &str) -> Vec<(&str, Vec<Reason>)> {
    let details = message.rsplit_once(DETAILS_LEAD).unwrap_or_default().1;
    let nodes = details.split(';').map_while(|entry| {
        let (name, rest) = entry.trim_start().split_once(" (")?;
        Some((name, reasons(rest.rsplit_once(')')?.0)?))
    });
    nodes.collect()
}

fn reasons(text: &str) -> Option<Vec<Reason>> {
    let mut parts = text.split(", ");
    let mut found = Vec::new();
    while let Some(part) = parts.next() {
        found.push(
            if let Some((resource, wanted)) = part.split_once(" wants ") {
                let number =
                    |text: &str| Some(base_units(resource, text.parse::<Quantity>().ok()?));
                let wanted = number(wanted)?;
                let room = parts.next()?.strip_prefix("free ")?;
                match room.split_once(" of ") {
                    Some((free, total)) => Reason::Insufficient {
                        resource: resource.to_owned().into(),
                        wanted,
                        free: number(free)?,
                        total: number(total)?,
                    },
                    None => Reason::Volumes(Conflict::NoSpace(Some((wanted, number(room)?)))),
                }
            } else if let Some(taint) = part.strip_prefix("taint ") {
                let (key, value) = taint.split_once('=').unwrap_or((taint, ""));
                Reason::Taint {
                    key: key.to_owned(),
                    value: value.to_owned(),
                }
            } else {
                // The per-node details do not say which CSI driver is missing, so the parsed reason gets a generic
                // text.
                let no_driver =
                    Conflict::NoDriver("a CSI driver is not installed on the node".into());
                PLAIN
                    .into_iter()
                    .chain([Reason::Volumes(no_driver)])
                    .find(|reason| reason.detail() == part)?
            },
        );
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::cluster::Cluster;
    use crate::core::explain::{NoFit, NodeReasons};
    use crate::core::node::NodeSpec;

    fn short(resource: &'static str, wanted: i64, free: i64) -> Reason {
        Reason::Insufficient {
            resource: resource.into(),
            wanted,
            free,
            total: 4 << 30,
        }
    }

    /// The message for nodes `n0`, `n1`, ... with these reasons.
    fn message(nodes: impl IntoIterator<Item = Vec<Reason>>) -> String {
        let mut cluster = Cluster::new();
        let mut no_fit = NoFit::default();
        for (slot, mut reasons) in nodes.into_iter().enumerate() {
            cluster.set_node(&format!("n{slot}"), NodeSpec::default());
            no_fit.nodes.push(NodeReasons {
                slot,
                first: reasons.remove(0),
                more: reasons,
                is_wanted: true,
            });
        }
        no_fit.message(&cluster, Some("not helpful (at all); sorry."))
    }

    #[test]
    fn every_reason_is_read_back() {
        let taint = |value: &str| Reason::Taint {
            key: "example.com/team".to_owned(),
            value: value.to_owned(),
        };
        let more = [
            vec![taint("")],
            vec![taint("red")],
            vec![Reason::Volumes(Conflict::NoDriver(
                "a CSI driver is not installed on the node".into(),
            ))],
            vec![Reason::Volumes(Conflict::NoSpace(Some((5 << 30, 123))))],
            vec![
                Reason::TooManyPods,
                short("cpu", 1_500, -200),
                short("memory", 3 << 30, 77),
            ],
            vec![short("example.com/dongle", 2, 0)],
        ];
        for reasons in PLAIN.into_iter().map(|it| vec![it]).chain(more) {
            let text = message([reasons.clone(), reasons.clone()]);
            assert_eq!(
                parse_details(&text),
                [("n0", reasons.clone()), ("n1", reasons)],
                "{text}"
            );
        }
    }

    #[test]
    fn a_message_that_is_cut_keeps_the_closest_node() {
        let text = message((0..900).map(|free| vec![short("cpu", 1_000, free)]));
        assert!(text.ends_with(" more."), "{text}");
        assert_eq!(
            parse_details(&text)[0],
            ("n899", vec![short("cpu", 1_000, 899)])
        );
    }

    #[test]
    fn upstreams_message_has_no_details() {
        assert_eq!(
            parse_details("0/3 nodes are available: 3 Insufficient cpu."),
            []
        );
    }
}
