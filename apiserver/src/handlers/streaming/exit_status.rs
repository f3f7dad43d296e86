//! Makes sure that an exec or attach ends with an exit status, even if the connection to the node is lost.
//!
//! client-go takes a SPDY session that ends without a status for a command that has succeeded
//! (`k8s.io/client-go/tools/remotecommand/errorstream.go`). So the API server follows the frames that the node sends,
//! and reports the failure itself if the status is missing.
//!
//! Invariant: only whole frames are forwarded, so that a frame can be added whenever the node's data ends.

use corten_json::json;
use http::HeaderMap;
use http::header::{SEC_WEBSOCKET_PROTOCOL, UPGRADE};

/// The size in bytes of the largest frame that is held back until it is whole. Node agents and kubelets send at most
/// 32 KiB at once. After a larger frame, the session is only copied.
const FRAME_BYTES_MAX: usize = 256 << 10;
/// The WebSocket channel that carries the exit status.
const ERROR_CHANNEL: u8 = 3;
/// The SPDY stream that carries the exit status. client-go opens it first
/// (`k8s.io/client-go/tools/remotecommand/v2.go`).
const ERROR_STREAM: [u8; 4] = [0, 0, 0, 1];
/// The first byte of a final binary WebSocket frame, and of a close frame (RFC 6455, 5.2).
const WEBSOCKET_BINARY: u8 = 0x82;
const WEBSOCKET_CLOSE: u8 = 0x88;
/// The WebSocket close code for a normal end. After any other code, client-go ignores the status that it has received.
const CLOSE_NORMAL: u16 = 1000;
/// The first bytes of a SPDY/3 RST_STREAM frame.
const SPDY_RESET: [u8; 4] = [0x80, 3, 0, 3];
const SPDY_FLAG_FIN: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    WebSocket,
    Spdy,
}

/// Follows the frames that a node sends in one exec or attach session.
pub(super) struct Session {
    framing: Framing,
    /// Whether the protocol has a `Status` in JSON as its exit status. Older versions have plain text.
    has_json_status: bool,
    /// The `host:port` of the node agent, for the error message.
    agent: String,
    /// Whether the client still waits for the exit status, and a frame can be added for it.
    is_open: bool,
    /// Whether the last WebSocket frame has left a message unfinished.
    is_within_message: bool,
}

impl Session {
    /// The session that a node's upgrade response with these `headers` begins. `None` for a protocol that is not known.
    pub(super) fn of_response(headers: &HeaderMap, agent: &str) -> Option<Self> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let upgrade = text(UPGRADE.as_str())?.to_ascii_lowercase();
        let (framing, protocol) = match upgrade.as_str() {
            "websocket" => (Framing::WebSocket, text(SEC_WEBSOCKET_PROTOCOL.as_str())),
            "spdy/3.1" => (Framing::Spdy, text("x-stream-protocol-version")),
            _ => return None,
        };
        let has_json_status = matches!(protocol, Some("v4.channel.k8s.io" | "v5.channel.k8s.io"));
        // The clients of older WebSocket protocols get an error anyway, because the close frame is missing.
        (has_json_status || framing == Framing::Spdy).then(|| Self {
            framing,
            has_json_status,
            agent: agent.to_owned(),
            is_open: true,
            is_within_message: false,
        })
    }

    /// Returns how many bytes at the start of `pending` may be forwarded now. The caller must remove them, and pass the
    /// rest again together with later data.
    pub(super) fn forwardable(&mut self, pending: &[u8]) -> usize {
        let mut done = 0;
        while self.is_open {
            let rest = &pending[done..];
            let Some((head, payload)) = self.lengths(rest) else {
                return done;
            };
            if payload > FRAME_BYTES_MAX {
                self.is_open = false;
            } else if let Some(frame) = rest.get(..head + payload) {
                self.observe(&frame[..head], &frame[head..]);
                done += frame.len();
            } else {
                return done;
            }
        }
        pending.len()
    }

    /// The bytes with which to end the session after the node's data has ended for the reason `cause`. Empty if the
    /// node has sent the exit status.
    pub(super) fn missing_end(&self, cause: &str) -> Vec<u8> {
        if !self.is_open || self.is_within_message {
            return Vec::new();
        }
        let message = format!(
            "lost the connection to the node agent at {} before the command had ended: {cause}",
            self.agent
        );
        let status = if self.has_json_status {
            let status = json!({
                "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500, "message": message,
            });
            status.to_string()
        } else {
            message
        };
        match self.framing {
            Framing::WebSocket => {
                let error = [&[ERROR_CHANNEL], status.as_bytes()].concat();
                let close = CLOSE_NORMAL.to_be_bytes();
                let error = websocket_frame(WEBSOCKET_BINARY, &error);
                [error, websocket_frame(WEBSOCKET_CLOSE, &close)].concat()
            }
            Framing::Spdy => {
                let mut length = u32::try_from(status.len()).unwrap_or(0).to_be_bytes();
                length[0] = SPDY_FLAG_FIN;
                [&ERROR_STREAM, &length, status.as_bytes()].concat()
            }
        }
    }

    /// The lengths of the header and of the payload of the frame at the start of `bytes`. `None` if the header is not
    /// whole yet.
    fn lengths(&self, bytes: &[u8]) -> Option<(usize, usize)> {
        let number = |digits: &[u8]| {
            digits.iter().fold(0_usize, |sum, digit| {
                sum.saturating_mul(256).saturating_add(usize::from(*digit))
            })
        };
        match self.framing {
            Framing::Spdy => Some((8, number(bytes.get(5..8)?))),
            // A server's frames have no mask.
            Framing::WebSocket => match bytes.get(1)? & 0x7f {
                126 => Some((4, number(bytes.get(2..4)?))),
                127 => Some((10, number(bytes.get(2..10)?))),
                short => Some((2, short.into())),
            },
        }
    }

    fn observe(&mut self, head: &[u8], payload: &[u8]) {
        let is_end = match self.framing {
            Framing::Spdy => {
                let is_reset = head.starts_with(&SPDY_RESET) && payload.starts_with(&ERROR_STREAM);
                is_reset || head.starts_with(&ERROR_STREAM)
            }
            Framing::WebSocket => {
                let is_first = !self.is_within_message;
                let is_control = head[0] & 0x08 != 0;
                if !is_control {
                    self.is_within_message = head[0] & 0x80 == 0;
                }
                // A kubelet begins a session with an empty message, which may be on the error channel.
                let is_status = matches!(payload, [ERROR_CHANNEL, _, ..]);
                head[0] == WEBSOCKET_CLOSE || (is_status && is_first && !is_control)
            }
        };
        self.is_open = !is_end;
    }
}

fn websocket_frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let head = match u8::try_from(payload.len()) {
        Ok(short @ ..126) => vec![first, short],
        _ => {
            let [high, low] = u16::try_from(payload.len()).unwrap_or(0).to_be_bytes();
            vec![first, 126, high, low]
        }
    };
    [&head, payload].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(upgrade: &str, protocol_header: &'static str) -> Session {
        let mut headers = HeaderMap::new();
        headers.insert(UPGRADE, upgrade.parse().unwrap());
        headers.insert(protocol_header, "v4.channel.k8s.io".parse().unwrap());
        Session::of_response(&headers, "n1:10250").unwrap()
    }

    /// Cuts the node's `frames` at each byte. The client must get whole frames only, and then the server's own status
    /// unless it has got the node's, which is the last frame.
    fn check_every_cut(new: impl Fn() -> Session, frames: &[Vec<u8>]) {
        let all = frames.concat();
        for cut in 0..=all.len() {
            let mut session = new();
            let forwarded = session.forwardable(&all[..cut]);
            let ends = (0..=frames.len()).map(|count| frames[..count].concat().len());
            assert_eq!(Some(forwarded), ends.filter(|end| *end <= cut).max());
            let added = session.missing_end("cut");
            assert_eq!(added.is_empty(), cut == all.len(), "{cut}");
            assert_eq!(session.forwardable(&added), added.len());
            assert!(session.missing_end("cut").is_empty());
        }
    }

    #[test]
    fn a_session_that_is_cut_anywhere_ends_with_a_status() {
        let binary = |payload: &[u8]| websocket_frame(WEBSOCKET_BINARY, payload);
        let frames = [binary(&[3]), binary(&[1; 300]), binary(b"\x03{}")];
        check_every_cut(|| session("websocket", "sec-websocket-protocol"), &frames);
        let frames = [
            vec![0x80, 3, 0, 2, 0, 0, 0, 4, 0, 0, 0, 1],
            vec![0, 0, 0, 3, 0, 0, 0, 2, b'h', b'i'],
            vec![0, 0, 0, 1, 0, 0, 0, 2, b'{', b'}'],
        ];
        check_every_cut(|| session("SPDY/3.1", "x-stream-protocol-version"), &frames);
    }

    #[test]
    fn a_huge_frame_is_not_held_back() {
        let mut session = session("websocket", "sec-websocket-protocol");
        let head = [
            WEBSOCKET_BINARY,
            127,
            255,
            255,
            255,
            255,
            255,
            255,
            255,
            255,
        ];
        assert_eq!(session.forwardable(&head), head.len());
    }
}
