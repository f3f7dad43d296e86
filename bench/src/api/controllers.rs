//! A controller manager on a [`ControlPlane`], without leader election. Dropping it kills it.

use std::fs;

use anyhow::Result;
use serde_json::json;

use super::servers::{ControlPlane, Launch};
use crate::harness::Side;
use crate::harness::process::Process;

/// corten-controllers or kube-controller-manager.
pub struct ControllerManager(Process);

impl ControllerManager {
    /// Starts the controller manager of the plane's side with these further flags. Does not wait until it is ready.
    ///
    /// It logs to `<side>-controllers.log`, beside the servers' logs.
    pub fn start(plane: &ControlPlane, extra_flags: &[&str]) -> Result<Self> {
        let Launch { program, pki, log } = &plane.launch;
        let server = format!("https://localhost:{}", plane.admin.port);
        let ca = pki.at("ca", "crt");
        let mut flags = vec![
            "--leader-elect=false".to_owned(),
            format!("--root-ca-file={}", ca.display()),
        ];
        flags.extend(extra_flags.iter().map(|flag| (*flag).to_owned()));
        if plane.side == Side::Theirs {
            // An administrator needs no tokens for the single controllers.
            let user = json!({"client-certificate": pki.at("admin", "crt"), "client-key": pki.at("admin", "key")});
            let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
                "clusters": [{"name": "c", "cluster": {"server": server, "certificate-authority": ca}}],
                "users": [{"name": "c", "user": user}],
                "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}]});
            let path = pki.at("admin", "kubeconfig");
            fs::write(&path, config.to_string())?;
            flags.push(format!("--kubeconfig={}", path.display()));
            flags.push("--secure-port=0".to_owned());
        } else {
            flags.extend([
                format!("--server={server}"),
                format!("--ca={}", ca.display()),
                format!("--cert={}", pki.at("controller", "crt").display()),
                format!("--key={}", pki.at("controller", "key").display()),
            ]);
        }
        Process::start(program, &flags, log.clone()).map(Self)
    }

    /// The tail of its log.
    pub fn last_lines(&self) -> String {
        self.0.last_lines()
    }
}
