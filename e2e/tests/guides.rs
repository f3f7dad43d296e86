//! The `kubectl` lines of guides, as they are written, each guide in an empty namespace.

use anyhow::Result;
use corten_e2e::cluster::Cluster;
use corten_e2e::image::{build, web};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test]
fn guides_work_from_an_empty_cluster() -> Result<()> {
    let cluster = Cluster::start("guides", 1, 1)?;
    let image = build(&web("1"), "corten/demo:1", cluster.dir())?;
    cluster.corten("h1", &["image", "import", &image.to_string_lossy()])?;
    for guide in ["network-policies", "load-balancers"] {
        cluster.kubectl(&["create", "namespace", guide])?;
        cluster.shows(&["get", "serviceaccounts", "-n", guide], &["default"])?;
        let text = std::fs::read_to_string(format!("{ROOT}/docs/guides/{guide}.md"))?;
        for line in text
            .lines()
            .filter_map(|it| it.strip_prefix("    kubectl "))
        {
            let words: Vec<String> = line
                .split(' ')
                .map(|it| it.replace("examples/", &format!("{ROOT}/examples/")))
                .collect();
            cluster.kubectl(
                &["-n", guide]
                    .into_iter()
                    .chain(words.iter().map(String::as_str))
                    .collect::<Vec<_>>(),
            )?;
        }
        cluster.shows(&["exec", "-n", guide, "backend", "--", "true"], &[])?;
    }
    Ok(())
}
