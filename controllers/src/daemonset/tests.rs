//! Plans of a DaemonSet: where pods belong, how many there are, updates, status. `fixtures` builds the objects.

mod fixtures;
mod places;
mod pods;
mod updates;
