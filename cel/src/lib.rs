//! The Common Expression Language as Kubernetes uses it. Pure: no IO, no clock.
