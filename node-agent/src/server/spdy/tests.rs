//! Tests of the SPDY server with a simulated client: the frames and headers that real clients send, and malformed
//! input.

use bytes::Bytes;
use corten_base::tenants::Shares;
use proptest::prelude::*;
use tokio::io::AsyncWriteExt;

use super::connection::Connection;
use super::frame::{self, Frame, Frames};
use super::headers::{Decoder, Encoder};
use crate::server::allowance::{Allowance, CHUNK_BYTES, SESSION_BYTES, STREAM_BYTES};

#[test]
fn headers_survive_the_shared_compression_state() {
    let mut encoder = Encoder::new();
    let mut decoder = Decoder::new();
    for round in 0..50 {
        let id = round.to_string();
        let block = encoder.encode(&[("streamtype", "data"), ("port", "8080"), ("requestid", &id)]);
        let headers = decoder.decode(&block).expect("decodes");
        assert_eq!(headers[2], ("requestid".to_owned(), id));
    }
}

#[tokio::test]
async fn a_stream_is_opened_read_and_answered() {
    let (client, server) = tokio::io::duplex(1 << 16);
    let allowance = Allowance::new(&Shares::new(1 << 30), "d").expect("room");
    let mut connection = Connection::start(server, allowance);
    let (read, mut write) = tokio::io::split(client);
    let mut frames = Frames::new(read);
    let headers = Encoder::new().encode(&[("streamType", "data")]);
    for sent in [
        Frame::SynStream {
            id: 1,
            fin: false,
            headers,
        },
        Frame::Data {
            id: 1,
            fin: true,
            data: Bytes::from_static(b"hello"),
        },
        Frame::Ping { id: 7 },
    ] {
        write.write_all(&frame::encode(&sent)).await.expect("send");
    }
    let stream = connection.accept().await.expect("a stream");
    assert_eq!(stream.header("streamtype"), Some("data"));
    let (mut data, writer) = stream.split();
    assert_eq!(data.recv().await.expect("data"), "hello");
    assert!(
        data.recv().await.is_none(),
        "the client has ended its direction"
    );
    writer
        .send(Bytes::from_static(b"back"))
        .await
        .expect("connected");
    writer.finish().await;
    let mut seen = Vec::new();
    while seen.len() < 4 {
        seen.push(frames.read().await.expect("frame").expect("open"));
    }
    assert!(seen.contains(&Frame::Ping { id: 7 }));
    assert!(seen.contains(&Frame::Data {
        id: 1,
        fin: false,
        data: Bytes::from_static(b"back")
    }));
    assert!(seen.contains(&Frame::Data {
        id: 1,
        fin: true,
        data: Bytes::new()
    }));
}

#[tokio::test]
async fn a_large_data_frame_is_read_in_pieces_and_only_the_last_ends_the_stream() {
    let sent = Vec::from_iter((0..=250).cycle().take(2 * CHUNK_BYTES + 5));
    let large = Frame::Data {
        id: 1,
        fin: true,
        data: sent.clone().into(),
    };
    let bytes = [frame::encode(&large), frame::encode(&Frame::Ping { id: 7 })].concat();
    let mut frames = Frames::new(&bytes[..]);
    for (piece, fin) in sent.chunks(CHUNK_BYTES).zip([false, false, true]) {
        let data = Bytes::copy_from_slice(piece);
        assert!(frames.read().await.expect("a frame") == Some(Frame::Data { id: 1, fin, data }));
    }
    assert_eq!(
        frames.read().await.expect("a frame"),
        Some(Frame::Ping { id: 7 })
    );
}

#[tokio::test]
async fn streams_beyond_the_share_of_a_namespace_are_reset_and_leave_room_for_others() {
    let memory = Shares::new(20 << 20);
    let (client, server) = tokio::io::duplex(1 << 16);
    let allowance = Allowance::new(&memory, "careless").expect("room");
    let mut connection = Connection::start(server, allowance);
    let (read, mut write) = tokio::io::split(client);
    let mut frames = Frames::new(read);
    let mut encoder = Encoder::new();
    let mut streams = Vec::new();
    for id in (1..200).step_by(2) {
        // A stream that the client has half-closed counts too.
        let headers = encoder.encode(&[]);
        let open = Frame::SynStream {
            id,
            fin: true,
            headers,
        };
        write.write_all(&frame::encode(&open)).await.expect("sent");
        if frames.read().await.expect("an answer") != Some(Frame::Reset { id }) {
            streams.push(connection.accept().await.expect("a stream"));
        }
    }
    assert_eq!(streams.len(), 37);
    assert_eq!(memory.used(), SESSION_BYTES + 37 * STREAM_BYTES);
    assert!(Allowance::new(&memory, "quiet").is_ok());
    drop(streams);
    assert_eq!(memory.used(), SESSION_BYTES);
}

proptest! {
    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..512)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
        runtime.block_on(async {
            let mut frames = Frames::new(&bytes[..]);
            while let Ok(Some(frame)) = frames.read().await {
                if let Frame::SynStream { headers, .. } = frame {
                    let _ = Decoder::new().decode(&headers);
                }
            }
        });
        let _ = Decoder::new().decode(&bytes);
    }
}
