//! `corten history` and `corten undo` on real clusters, and rolling on a change of configuration.

mod namespace;
mod objects;
