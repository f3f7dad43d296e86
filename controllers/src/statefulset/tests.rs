//! Plans of a StatefulSet: order, identity, storage, updates, status. `fixtures` builds the objects.

mod fixtures;
mod pods;
mod storage;
mod updates;
