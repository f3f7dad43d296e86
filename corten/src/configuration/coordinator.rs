//! The coordinator of changes of the configuration. It runs on every server, and saves each next decision in the
//! configuration's ConfigMap. There is no leader election, because every write is a compare-and-swap.
//!
//! Invariant: timeouts are measured by this process's monotonic clock, and only for as long as it can read the API.

use std::time::Duration;

use anyhow::Result;
use corten_client::cache::Cache;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::time::Instant;

use super::objects::{self, NAME, Record};
use super::plan::{View, plan};
use super::state::Status;
use crate::host::context::Context;
use crate::host::seed::NAMESPACE;
use crate::rollout::log_new_failure;

/// The shortest time between two decisions during a change. Each decision lists all Nodes, so the pause grows with the
/// time that the last one took.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// How many times as long as a decision took the coordinator pauses after it.
const PAUSE_FACTOR: u32 = 5;
/// The time between two looks at the ConfigMap while no change is in progress. A new change is acted on at once.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn run(context: &Context, records: &Cache<ConfigMap>) {
    let mut observed = None;
    let mut last_failure = String::new();
    loop {
        let object = records.get(NAMESPACE, NAME);
        let record = object.as_deref().and_then(|map| Record::parse(map).ok());
        let mut interval = IDLE_INTERVAL;
        if let Some(record) = record.filter(|record| record.status.change.is_some()) {
            let begin = Instant::now();
            let result = advance(context, record, &mut observed).await;
            interval = BUSY_INTERVAL;
            if result.is_ok() {
                interval = interval.max(begin.elapsed() * PAUSE_FACTOR);
            } else {
                // While the API is down, no host can report. So the time until then must not count against a host.
                observed = None;
            }
            log_new_failure(&mut last_failure, result, "cannot advance the change");
        }
        records
            .wait_until(interval, |cache| cache.get(NAMESPACE, NAME) != object)
            .await;
    }
}

/// Makes and saves one decision. `observed` holds the last status that was seen, and since when.
async fn advance(
    context: &Context,
    mut record: Record,
    observed: &mut Option<(Status, Instant)>,
) -> Result<()> {
    let client = &context.client;
    observed.take_if(|(status, _)| *status != record.status);
    let (_, since) = observed.get_or_insert_with(|| (record.status.clone(), Instant::now()));
    let unchanged = since.elapsed();
    let document = objects::document(client, record.status.wanted()).await?;
    let hosts = objects::hosts(&objects::nodes(client).await?, &document);
    let view = View {
        status: &record.status,
        hosts: &hosts,
        unchanged,
        step_id: &format!("{:016x}", rand::random::<u64>()),
    };
    if let Some(status) = plan(&view) {
        record.status = status;
        if record.save(client).await? {
            tracing::info!(change = ?record.status.change, "the change of the configuration went on");
        }
    }
    Ok(())
}
