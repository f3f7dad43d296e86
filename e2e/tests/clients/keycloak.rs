//! Login with a real OpenID Connect provider. `keycloak.sh` has the steps.

use anyhow::Result;
use corten::cluster::roles::Role;
use corten_e2e::cluster::Cluster;

#[test]
#[ignore = "needs Keycloak"]
fn a_user_logs_in_before_and_after_a_change_of_the_issuers_key() -> Result<()> {
    let cluster = Cluster::bare("keycloak", 1)?;
    let file = cluster
        .dir()
        .join("authentication.yaml")
        .display()
        .to_string();
    std::fs::write(
        &file,
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n",
    )?;
    let setting = format!("security.authentication_config = '{file}'");
    cluster
        .lab()
        .override_setting("h1", Role::Apiserver, &setting)?;
    super::run_script(&cluster.run()?, "keycloak", &file)
}
