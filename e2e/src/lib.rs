//! The black-box test harness: a lab of real processes, a registry with locally built images, and kubectl.
//!
//! Each test has its own named lab and directory, and removes them even if it fails.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! conformance          upstream's suite against a lab
//! shell, snapshots     a user's shell on a lab; upstream's snapshot controller in one
//! cilium               Cilium in a lab
//! guest                a lab's host as a virtual machine, with Debian's kernel
//! user_host            a host with an ordinary user, for `corten up --rootless`
//! background, machine  background commands; a machine for `corten up`
//! vm                   virtual machines with the package
//! cluster              one lab, driven through kubectl
//! mount_namespaces     directories that each host of a lab has for itself
//! registry             an OCI registry beside a lab
//! image, load, wait    test images; HTTP load; waiting for a predicate
//! ```

pub mod background;
pub mod cilium;
pub mod cluster;
pub mod conformance;
pub mod guest;
pub mod image;
pub mod load;
pub mod machine;
pub mod mount_namespaces;
pub mod registry;
pub mod shell;
pub mod snapshots;
pub mod user_host;
pub mod vm;
pub mod wait;

pub use cluster::Cluster;
