//! Makes large volumes take turns by namespace while their files are in the agent's memory, which is from the reading
//! of their content until it is written. That happens when a pod starts, and at each refresh.
//!
//! Invariant: a volume holds no files while it waits for a turn, so volumes never wait for each other in a circle.

use corten_base::tenants::{FairPermit, FairSemaphore, Tenant};
use k8s_openapi::api::core::v1::Volume;

use super::content::{POD_BYTES_MAX, Payload, Reader};
use crate::traits::SetupError;

/// The size of the `configMap`, `secret`, `downwardAPI` and `projected` volumes that the node agent fills at one time.
/// One namespace gets a quarter of it. Volumes of up to 256 KiB do not count.
///
/// Beyond this limit, further volumes wait for their namespace's turn.
const FILLING_BYTES_MAX: u32 = 128 << 20;
/// The size up to which a volume needs no turn, as is so for nearly all volumes. A pod fills one volume at a time.
pub(super) const SMALL_BYTES: usize = 256 << 10;
/// A volume that has outgrown its turn asks for this many times the size that it has reached.
const GROWTH_FACTOR: usize = 4;

/// The turns of one node.
pub(super) struct Turns(FairSemaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(FairSemaphore::new(FILLING_BYTES_MAX, FILLING_BYTES_MAX / 4))
    }
}

impl Turns {
    /// Reads the files of `volume`, which keep their turn until they are dropped. Returns `None` for a volume whose
    /// content does not come from the API. A volume's size is not known before it is read, so one that is larger than
    /// `expected_bytes` is read again in a larger turn. Cancel-safe.
    pub(super) async fn read(
        &self,
        reader: &Reader<'_>,
        volume: &Volume,
        expected_bytes: usize,
    ) -> Result<Option<Payload>, SetupError> {
        let mut bytes = expected_bytes.max(SMALL_BYTES);
        loop {
            let turn = self.wait(&reader.request.pod_ref.namespace, bytes).await;
            let mut payload = Payload::within(bytes, turn, reader.bytes_elsewhere);
            match reader.read(volume, &mut payload).await {
                Err(_) if payload.needs_larger_turn() => {
                    bytes = POD_BYTES_MAX.min(payload.bytes * GROWTH_FACTOR);
                }
                has_content => return Ok(has_content?.then_some(payload)),
            }
        }
    }

    /// Waits until `namespace` may hold a volume of `bytes`. Returns `None` at once for a small volume.
    pub(super) async fn wait(&self, namespace: &str, bytes: usize) -> Option<FairPermit> {
        if bytes <= SMALL_BYTES {
            return None;
        }
        let units = u32::try_from(bytes).unwrap_or(FILLING_BYTES_MAX);
        Some(self.0.acquire(&Tenant::of(namespace), units).await)
    }
}
