//! Plans of a DaemonSet: where pods belong, how many there are, updates, status. `fixtures` builds the objects.

mod eligibility;
mod fixtures;
mod pods;
mod updates;
