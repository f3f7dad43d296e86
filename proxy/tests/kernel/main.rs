//! The proxy's rules in a real kernel.

mod policy;
mod services;
