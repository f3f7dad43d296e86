//! Tests of nftables scripts in a user namespace, as on a rootless node, where the kernel limits a transaction's size.

use std::net::Ipv4Addr;
use std::process::Command;

use corten_base::command::run;
use corten_proxy::nft;

/// The environment variable that tells a test that it has been started again in its namespaces. A process with threads
/// cannot enter a user namespace itself.
const INSIDE: &str = "CORTEN_TEST_IN_USER_NAMESPACE";

#[tokio::test]
async fn a_map_that_exceeds_one_transaction_is_loaded_completely() {
    const ELEMENTS: u32 = 10_000;
    if std::env::var_os(INSIDE).is_none() {
        let output = Command::new("unshare")
            .args(["--map-root-user", "--net"])
            .arg(std::env::current_exe().expect("the test's program"))
            .arg("a_map_that_exceeds_one_transaction_is_loaded_completely")
            .env(INSIDE, "1")
            .output()
            .expect("unshare runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("ok. 1 passed"), "{printed:.2000}");
        return;
    }
    let element = |number| format!("{} . tcp . 80 : goto c", Ipv4Addr::from_bits(number));
    let elements = Vec::from_iter((0..ELEMENTS).map(element)).join(", ");
    let script = format!(
        "add table ip t\nadd chain ip t c\n\
         add map ip t m {{ type ipv4_addr . inet_proto . inet_service : verdict; }}\n\
         add element ip t m {{ {elements} }}\n"
    );
    nft::apply(&script).await.expect("nft takes the script");
    let listed = run("nft", &["list", "ruleset"], "").await.expect("rules");
    assert_eq!(listed.matches("goto c").count(), ELEMENTS as usize);
}
