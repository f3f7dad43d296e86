//! Reads a peer's HTTP body into memory.
//!
//! Invariant: no frame is kept. A frame is a slice of a read buffer, which may be far larger than its payload.

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The data of `body`. Fails with the body's error, or with `LengthLimitError` beyond `bytes_max`.
pub async fn read<B>(body: B, bytes_max: usize) -> Result<Bytes, Error>
where
    B: Body<Data = Bytes, Error: Into<Error>> + Unpin,
{
    let (mut body, mut all) = (Limited::new(body, bytes_max), Vec::new());
    while let Some(frame) = body.frame().await {
        all.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(all.into())
}

#[cfg(test)]
mod tests {
    use http_body_util::{LengthLimitError, StreamBody};
    use hyper::body::Frame;

    use super::*;

    #[tokio::test]
    async fn a_frame_is_released_before_the_next_is_read() {
        let buffer = Bytes::from(b"abcd".to_vec());
        let frames = (0..3).map(|at| {
            assert!(buffer.is_unique());
            Ok::<_, Error>(Frame::data(buffer.slice(at..=at)))
        });
        let body = || StreamBody::new(futures::stream::iter(frames.clone()));
        assert_eq!(read(body(), 3).await.unwrap(), "abc");
        assert!(read(body(), 2).await.unwrap_err().is::<LengthLimitError>());
    }
}
