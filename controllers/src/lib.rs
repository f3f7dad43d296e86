//! Corten's controllers, the counterpart of kube-controller-manager. Each is one module whose `start` function names the
//! kinds it watches; `app` lists them and `corten_client::runner` runs them. See `docs/recipes/add-a-controller.md`.
//! Invariant: controllers keep no durable state and interact only through API objects.

pub mod app;
pub mod cached_kind;
mod claims;
pub mod config;
mod finalizer;
mod history;
mod names;
mod ownership;
pub mod root_certificates;
mod services;
mod starter;

pub mod accounttoken;
mod autoscaler;
mod bootstraptoken;
pub mod certificates;
pub mod cronjob;
pub mod custom_kinds;
pub mod daemonset;
pub mod deployment;
pub mod disruption;
pub mod endpoints;
pub mod endpointslice;
pub mod garbage;
pub mod gateway;
pub mod ingress;
pub mod job;
pub mod jobttl;
pub mod loadbalancer;
pub mod namespace;
pub mod node;
pub mod pods;
pub mod protection;
pub mod quota;
pub mod replicaset;
mod resourceclaim;
pub mod rootca;
pub mod serviceaccount;
pub mod servicecidr;
pub mod signing;
pub mod statefulset;
mod volumes;

pub use app::Controllers;
pub use config::Config;
