//! Clusters on one machine, for a first look and for tests, and the commands that go with them.

pub mod apply;
pub mod bench;
pub mod lab;
pub mod rootless;
pub mod status;
pub mod up;
