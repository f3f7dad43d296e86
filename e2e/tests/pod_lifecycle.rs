//! Compares the life of random pods on Corten's node agent and on upstream's kubelet. See `docs/record/pods-compared.md`.
//!
//! ```text
//! seed ─▶ generate ─▶ case ─▶ run: one pod on each node; after each step, compare their state and their way to it
//!                              └─ difference ─▶ does it repeat? ─▶ shrink ─▶ report
//! ```
//!
//! Invariant: a difference that repeats fails the test, unless `pod_lifecycle/known.tsv` lists it.

mod api;
mod case;
mod compare;
mod generate;
mod pod;
mod printer;
mod run;
mod shrink;
mod view;

use std::collections::BTreeMap;
use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{Cluster, binary, step};
use corten_e2e::image::Recipe;
use futures::future::try_join_all;
use nix::sched::{CloneFlags, setns};
use serde_json::json;

use self::api::Api;
use self::case::{Case, IMAGE, OTHER_IMAGE};
use self::run::Runner;

#[test]
#[ignore = "needs upstream's kubelet: make e2e SUITE=pod_lifecycle"]
fn pods_live_as_under_the_kubelet() -> Result<()> {
    let cluster = start_lab("podlife")?;
    let logs = binary()?.with_file_name("upstream-logs").join("pods");
    if logs.exists() {
        std::fs::remove_dir_all(&logs)?;
    }
    std::fs::create_dir_all(&logs)?;
    step(&format!("each run leaves its log in {}", logs.display()));
    // The pods' control directories lie below the root of h2, because the kubelet there sees no other files of the lab.
    let control = cluster.layout("h2")?.root.join("control");
    let kubeconfig = cluster.lab().kubeconfig();
    let network = File::open(format!("/run/netns/{}-net", cluster.lab().plan().name))?;
    let in_lab_network = std::thread::spawn(move || {
        setns(network, CloneFlags::CLONE_NEWNET)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let api = Api::connect(&kubeconfig).await?;
            let runner = Runner::new(&api, control, logs);
            tokio::select! {
                biased;
                failed = Box::pin(api.follow(pod::SIDES[0].namespace)) => failed,
                checked = Box::pin(check(&runner)) => checked,
            }
        })
    });
    in_lab_network
        .join()
        .expect("the comparison does not panic")
}

#[test]
#[ignore = "needs upstream's kubelet: make e2e SUITE=pod_lifecycle"]
fn an_exec_ends_as_under_the_kubelet() -> Result<()> {
    let cluster = start_lab("podexec")?;
    for command in [
        &["zsh"][..],
        &["/etc/passwd"],
        &["/etc"],
        &["sh", "-c", "echo out; echo error >&2; exit 255"],
    ] {
        let [theirs, ours] = pod::SIDES.map(|side| {
            let pod = format!("images-{}", side.node);
            let output = cluster
                .kubectl_output(&[&["exec", &pod, "-c", "c0", "--"], command].concat(), "")?;
            // Undo the one accepted difference between the nodes: the kubelet's message has this prefix twice.
            let prefix = "Internal error occurred: ";
            let errors = String::from_utf8(output.stderr)?.replace(&prefix.repeat(2), prefix);
            // Cut the message after this text. What follows is worded by the container runtime, and differs between the
            // nodes.
            let errors = errors
                .split_inclusive("in container: ")
                .next()
                .map(str::to_owned);
            anyhow::Ok((
                output.status.code(),
                String::from_utf8(output.stdout)?,
                errors,
            ))
        });
        assert_eq!(theirs?, ours?, "{command:?}");
    }
    Ok(())
}

/// Starts a lab with one Corten node and one kubelet. On each node, a pod `images-NODE` runs and has pulled the images
/// that the test cases use.
fn start_lab(name: &str) -> Result<Cluster> {
    let cluster = Cluster::bare(name, 2)?.run_with_kubelet("kubelet-1.38")?;
    let mut containers = Vec::new();
    for (index, image) in [IMAGE, OTHER_IMAGE].into_iter().enumerate() {
        let script = include_str!("pod_lifecycle/container.sh");
        let recipe = Recipe {
            files: vec![("bin/container".to_owned(), script.to_owned())],
            command: vec!["/bin/container".to_owned()],
            env: vec![format!("IMAGE={image}")],
            ..Recipe::default()
        };
        cluster.push(&recipe, image.trim_start_matches("registry.test/"))?;
        containers
            .push(json!({"name": format!("c{index}"), "image": image, "command": ["sleep", "1d"]}));
    }
    for side in pod::SIDES {
        cluster.kubectl(&["create", "namespace", side.namespace])?;
        let name = format!("images-{}", side.node);
        let spec = json!({"nodeName": side.node, "containers": containers});
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        cluster.apply(&pod.to_string())?;
        cluster.ready(&[&name], Duration::from_secs(120))?;
    }
    Ok(cluster)
}

async fn check(runner: &Runner<'_>) -> Result<()> {
    let first = setting("CORTEN_ORACLE_SEED", 1)?;
    let count = setting("CORTEN_ORACLE_COUNT", 500)?;
    let runs = (first..first + count).map(async |seed| {
        let case = generate::case(seed);
        let found = runner
            .run(&case)
            .await?
            .with_context(|| format!("an invalid pod: {case}"))?;
        for difference in &found {
            eprintln!("seed {seed}, to be confirmed: {difference}");
        }
        anyhow::Ok((case, found))
    });
    let mut differing = try_join_all(runs).await?;
    differing.retain(|(_, found)| !found.is_empty());
    step(&format!(
        "{} of {count} pods differ at the first run",
        differing.len()
    ));

    let repetitions = differing
        .iter()
        .map(|(case, found)| shrink::confirm(runner, case, found.clone()));
    let repeated = try_join_all(repetitions).await?;
    let mut confirmed: BTreeMap<String, Vec<&Case>> = BTreeMap::new();
    for ((case, _), differences) in differing.iter().zip(repeated) {
        for difference in differences {
            confirmed.entry(difference).or_default().push(case);
        }
    }
    for (difference, cases) in &confirmed {
        let seeds: Vec<u64> = cases.iter().map(|case| case.seed).collect();
        eprintln!("confirmed with seeds {seeds:?}: {difference}");
    }
    step(&format!("{} differences repeat", confirmed.len()));
    report_shrunk(runner, &confirmed).await?;
    ensure!(confirmed.is_empty(), "pods: new differences");
    Ok(())
}

/// Shrinks the test cases that show confirmed differences between the kubelet and Corten, and prints the results. One
/// bug usually shows in many fields, so each test case is shrunk for only one of its differences.
async fn report_shrunk(
    runner: &Runner<'_>,
    confirmed: &BTreeMap<String, Vec<&Case>>,
) -> Result<()> {
    let mut by_seed = BTreeMap::new();
    for (difference, cases) in confirmed {
        let smallest = cases.iter().min_by_key(|case| case.parts.len());
        by_seed.extend(smallest.map(|case| (case.seed, (*case, difference))));
    }
    for (seed, (case, difference)) in by_seed {
        let small = shrink::shrink(runner, case.clone(), difference).await?;
        eprintln!(
            "\n{small}{difference}\nreplay: make e2e SUITE=pod_lifecycle SEED={seed} COUNT=1"
        );
    }
    Ok(())
}

/// Reads a number from the environment variable `name`, or returns `default` if it is unset or empty. `make e2e` passes
/// `SEED` and `COUNT` this way.
fn setting(name: &str, default: u64) -> Result<u64> {
    match std::env::var(name).unwrap_or_default().as_str() {
        "" => Ok(default),
        number => number
            .parse()
            .with_context(|| format!("{name} is not a number")),
    }
}
