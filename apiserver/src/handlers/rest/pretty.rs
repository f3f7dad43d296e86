//! Serializes a whole response as compact or indented JSON, YAML or protobuf.

use bytes::Bytes;
use corten_api::status::Status;
use corten_json::Value;

use super::binary;
use super::negotiate::Format;

/// Serializes a value in the given format.
pub(super) fn write(value: &Value, format: Format, pretty: bool) -> Result<Bytes, Status> {
    let bytes = match (format, pretty) {
        (Format::Json, false) => serde_json::to_vec(value).map_err(Status::internal)?,
        (Format::Json, true) => {
            let mut bytes = serde_json::to_vec_pretty(value).map_err(Status::internal)?;
            bytes.push(b'\n');
            bytes
        }
        (Format::Yaml, _) => serde_saphyr::to_string(value)
            .map_err(Status::internal)?
            .into_bytes(),
        (Format::Protobuf, _) => return Ok(binary::object(value)),
    };
    Ok(bytes.into())
}
