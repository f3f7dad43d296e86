//! Reads and encodes SPDY/3 frames. The bytes from the peer are untrusted, so a large data frame is read in
//! pieces, and the size of any other frame is limited.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::server::allowance::CHUNK_BYTES;

const CONTROL: u8 = 0x80;
const VERSION: u16 = 3;
const FLAG_FIN: u8 = 1;

/// A SPDY frame, with only the fields that this server uses.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    SynStream {
        id: u32,
        fin: bool,
        headers: Bytes,
    },
    SynReply {
        id: u32,
        headers: Bytes,
    },
    Data {
        id: u32,
        fin: bool,
        data: Bytes,
    },
    Reset {
        id: u32,
    },
    Ping {
        id: u32,
    },
    GoAway,
    /// A SPDY frame that is ignored, such as SETTINGS, WINDOW_UPDATE or HEADERS.
    Other,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("connection: {0}")]
    Io(#[from] std::io::Error),
    #[error("frame of {0} bytes is too large")]
    TooLarge(usize),
    #[error("frame is malformed: {0}")]
    Malformed(&'static str),
}

/// The source of a connection's frames.
pub(super) struct Frames<R> {
    io: R,
    /// The header of the frame that is being read.
    head: [u8; 8],
    /// How many bytes of that frame's payload have not been read.
    unread: usize,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(super) fn new(io: R) -> Self {
        Self {
            io,
            head: [0; 8],
            unread: 0,
        }
    }

    /// Reads the next frame, or the next piece of a large data frame. Returns `None` if the connection ends between
    /// frames. Not cancel-safe, so a single task must do all reading.
    pub(super) async fn read(&mut self) -> Result<Option<Frame>, FrameError> {
        let Self { io, head, unread } = self;
        if *unread == 0 {
            match io.read(&mut head[..1]).await? {
                0 => return Ok(None),
                _ => io.read_exact(&mut head[1..]).await?,
            };
            *unread = usize::from(head[5]) << 16 | usize::from(head[6]) << 8 | usize::from(head[7]);
        }
        if head[0] & CONTROL != 0 && *unread > CHUNK_BYTES {
            return Err(FrameError::TooLarge(*unread));
        }
        let mut payload = vec![0; CHUNK_BYTES.min(*unread)];
        io.read_exact(&mut payload).await?;
        *unread -= payload.len();
        let fin = head[4] & FLAG_FIN != 0 && *unread == 0;
        parse(*head, fin, payload.into()).map(Some)
    }
}

fn parse(head: [u8; 8], fin: bool, mut payload: Bytes) -> Result<Frame, FrameError> {
    if head[0] & CONTROL == 0 {
        let id = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
        return Ok(Frame::Data {
            id,
            fin,
            data: payload,
        });
    }
    if u16::from_be_bytes([head[0] & !CONTROL, head[1]]) != VERSION {
        return Err(FrameError::Malformed("not SPDY/3"));
    }
    let mut number = || {
        if payload.remaining() >= 4 {
            Ok(payload.get_u32() & 0x7fff_ffff)
        } else {
            Err(FrameError::Malformed("too short"))
        }
    };
    let frame = match u16::from_be_bytes([head[2], head[3]]) {
        1 => {
            let id = number()?;
            number()?; // associated stream
            if payload.remaining() < 2 {
                return Err(FrameError::Malformed("too short"));
            }
            payload.advance(2); // priority and slot
            Frame::SynStream {
                id,
                fin,
                headers: payload,
            }
        }
        2 => {
            let id = number()?;
            Frame::SynReply {
                id,
                headers: payload,
            }
        }
        3 => Frame::Reset { id: number()? },
        6 => Frame::Ping { id: number()? },
        7 => Frame::GoAway,
        _ => Frame::Other,
    };
    Ok(frame)
}

/// Encodes a SPDY frame for sending.
pub(super) fn encode(frame: &Frame) -> Bytes {
    let mut out = BytesMut::new();
    match frame {
        Frame::Data { id, fin, data } => {
            out.put_u32(*id);
            put_length(&mut out, u8::from(*fin) * FLAG_FIN, data.len());
            out.put_slice(data);
        }
        Frame::SynStream { id, fin, headers } => {
            control(&mut out, 1, u8::from(*fin) * FLAG_FIN, headers.len() + 10);
            out.put_u32(*id);
            out.put_u32(0);
            out.put_u16(0);
            out.put_slice(headers);
        }
        Frame::SynReply { id, headers } => {
            control(&mut out, 2, 0, headers.len() + 4);
            out.put_u32(*id);
            out.put_slice(headers);
        }
        Frame::Reset { id } => {
            control(&mut out, 3, 0, 8);
            out.put_u32(*id);
            out.put_u32(CANCEL);
        }
        Frame::Ping { id } => {
            control(&mut out, 6, 0, 4);
            out.put_u32(*id);
        }
        Frame::GoAway => {
            control(&mut out, 7, 0, 8);
            out.put_u32(0);
            out.put_u32(0);
        }
        Frame::Other => {}
    }
    out.freeze()
}

/// The status code CANCEL of SPDY's RST_STREAM frame, which means that the stream is no longer wanted.
const CANCEL: u32 = 5;

fn control(out: &mut BytesMut, kind: u16, flags: u8, length: usize) {
    out.put_u16(u16::from(CONTROL) << 8 | VERSION);
    out.put_u16(kind);
    put_length(out, flags, length);
}

fn put_length(out: &mut BytesMut, flags: u8, length: usize) {
    let length = u32::try_from(length).expect("our own frames are below the limit");
    assert!(length < 1 << 24, "our own frames are below the limit");
    out.put_u32(u32::from(flags) << 24 | length);
}
