//! The domains that nodes lie in: for each topology key that anyone asks for, a small number per node. Counting per domain
//! is then indexing, not hashing. Invariant: `ids[slot]` is `NONE` exactly when the node lacks the label or does not exist.

use std::collections::HashMap;
use std::sync::Arc;

use super::node::NodeInfo;

/// The node is in no domain of the key.
pub const NONE: u32 = u32::MAX;

/// Clusters have a few keys, but pods can name any. Beyond this all are computed again.
const KEYS_LIMIT: usize = 256;
/// The longest label key. The key of a spread constraint can have any length.
const KEY_BYTES_MAX: usize = 253 + 1 + 63;

/// One topology key.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The domain of each node slot. Shared with contexts, copied when nodes change under them.
    pub ids: Arc<Vec<u32>>,
    values: HashMap<String, u32>,
}

impl Topology {
    /// How many domains were ever seen; ids are below it.
    pub fn domains(&self) -> usize {
        self.values.len()
    }

    fn set(&mut self, slot: usize, value: Option<&String>) {
        let id = match value {
            None => NONE,
            Some(value) => match self.values.get(value) {
                Some(id) => *id,
                None => {
                    let id = u32::try_from(self.values.len()).expect("fewer domains than 2^32");
                    self.values.insert(value.clone(), id);
                    id
                }
            },
        };
        let ids = Arc::make_mut(&mut self.ids);
        if ids.len() <= slot {
            ids.resize(slot + 1, NONE);
        }
        ids[slot] = id;
    }

    /// Sums counts by slot into counts per domain.
    pub fn sum<'a>(&self, per_node: impl IntoIterator<Item = (&'a usize, &'a u32)>) -> Vec<i64> {
        let mut sums = vec![0; self.domains()];
        for (slot, count) in per_node {
            if let Some(id) = self.ids.get(*slot).filter(|id| **id != NONE) {
                sums[*id as usize] += i64::from(*count);
            }
        }
        sums
    }
}

/// All topology keys in use.
#[derive(Clone, Debug, Default)]
pub struct Topologies {
    keys: HashMap<String, Topology>,
}

impl Topologies {
    /// The topology of a key, computed at its first use. Its ids may differ from those of an earlier call.
    pub fn of(&mut self, key: &str, nodes: &[NodeInfo]) -> &Topology {
        // No node has such a label, nor one with the empty key.
        let key = if key.len() > KEY_BYTES_MAX { "" } else { key };
        if !self.keys.contains_key(key) {
            if self.keys.len() >= KEYS_LIMIT {
                self.keys.clear();
            }
            let mut topology = Topology::default();
            for (slot, node) in nodes.iter().enumerate() {
                topology.set(
                    slot,
                    node.spec.as_ref().and_then(|spec| spec.labels.get(key)),
                );
            }
            self.keys.insert(key.to_owned(), topology);
        }
        &self.keys[key]
    }

    /// A node appeared, changed its labels or went away.
    pub fn update(&mut self, slot: usize, node: &NodeInfo) {
        for (key, topology) in &mut self.keys {
            topology.set(
                slot,
                node.spec.as_ref().and_then(|spec| spec.labels.get(key)),
            );
        }
        // Values that no node has any more are forgotten by computing the key again.
        self.keys
            .retain(|_, it| it.domains() <= 2 * it.ids.len() + 16);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_too_long_for_a_label_is_not_kept() {
        let mut topologies = Topologies::default();
        topologies.of(&"k".repeat(KEY_BYTES_MAX + 1), &[]);
        assert!(topologies.keys.keys().all(String::is_empty));
    }

    #[test]
    fn the_keys_that_are_kept_have_a_limit() {
        let mut topologies = Topologies::default();
        for key in 0..=KEYS_LIMIT {
            topologies.of(&key.to_string(), &[]);
        }
        assert!(topologies.keys.len() <= KEYS_LIMIT);
    }
}
