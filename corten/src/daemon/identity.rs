//! The host daemon's task that keeps the records of the host's identity current, in `host.toml` and in the cluster. It
//! stops the host when another machine has taken the identity over, which a host that was cut off learns only late.

use std::time::Duration;

use anyhow::Result;

use crate::host::config::Installation;
use crate::host::context::Context;
use crate::host::identity::machine::Machine;
use crate::host::identity::{self, Refusal, holder};
use crate::host::tick;

/// How often the cluster is asked which machine holds the identity.
const INTERVAL: Duration = Duration::from_secs(60);
/// How soon the cluster is asked again if it did not answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Fails if this machine may not run under the host's identity. If another machine holds it, the roles and containers
/// that still run here are stopped first.
pub(super) async fn admit(installation: &Installation) -> Result<()> {
    let outcome = identity::verify(installation).await;
    if let Err(Refusal::Superseded { .. }) = outcome {
        identity::halt(installation).await?;
    }
    Ok(outcome?)
}

pub(super) async fn run(context: Context) {
    loop {
        let interval = match refresh(&context).await {
            Ok(None) => INTERVAL,
            Ok(Some(evidence)) => return give_up(&context, evidence).await,
            Err(error) => {
                tracing::debug!("cannot refresh the records of this host's identity: {error:#}");
                RETRY_INTERVAL
            }
        };
        if !tick(interval, &context.shutdown).await {
            return;
        }
    }
}

/// Records that another machine holds the identity, and stops the roles, the containers and the daemon.
pub(super) async fn give_up(context: &Context, evidence: String) {
    let refusal = identity::supersede(&context.installation, evidence);
    tracing::error!("stopping this host: {refusal}");
    if let Err(error) = identity::halt(&context.installation).await {
        tracing::error!("cannot stop all roles and containers: {error:#}");
    }
    context.shutdown.trigger();
}

/// Brings both records up to date. If another machine holds the identity, returns what showed that.
async fn refresh(context: &Context) -> Result<Option<String>> {
    let installation = identity::reload(&context.installation)?;
    // A role that started may have found the other machine first.
    if let Some(evidence) = &installation.host.superseded {
        return Ok(Some(evidence.clone()));
    }
    identity::check(&installation)?;
    let published = holder::published(&installation, &context.client).await?;
    if let Some(evidence) = holder::newer_than_saved(&installation, published) {
        return Ok(Some(evidence));
    }
    let Some(installation) = complete_record(&installation, published)? else {
        anyhow::bail!("the host lacks its address, or a command is changing host.toml");
    };
    if let Some(own) = installation.host.generation.filter(|own| *own > published) {
        holder::publish(&installation, &context.client, own).await?;
    }
    Ok(None)
}

/// Writes into `host.toml` the hardware as it is now, and a generation if the host has none: it has just joined or
/// taken over, or it comes from release 0.2. Returns the installation as saved, or `None` if that must wait.
fn complete_record(
    installation: &Installation,
    published: holder::Generation,
) -> Result<Option<Installation>> {
    let lock = crate::cluster::lock::open(&installation.layout.config_dir(), ".lock")?;
    if lock.try_lock().is_err() {
        return Ok(None);
    }
    let mut current = identity::reload(installation)?;
    let host = &mut current.host;
    let Some(machine) = Machine::detect(host.ip) else {
        return Ok(None);
    };
    if host.generation.is_none() || host.machine.as_ref() != Some(&machine) {
        host.generation
            .get_or_insert(published.after_takeover(jiff::Timestamp::now()));
        host.machine = Some(machine);
        current.advance(current.host.stage)?;
    }
    Ok(Some(current))
}
