//! Tests of a member that is short of memory, through its gRPC services.

use std::time::Duration;

use bytes::Bytes;
use corten_http2::FastPath as _;
use corten_proto::etcd::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
    kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use prost::Message as _;
use tonic::{Code, Status, Streaming};

use super::*;
use crate::replica::headroom::tests::budget_at;
use crate::services::fast_path::Call;

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

impl Memory {
    fn use_memory(&self, percent: u64) {
        self.replica
            .engine()
            .headroom()
            .limit_to(budget_at(percent));
    }

    async fn put(&self, key: &'static str, bytes: usize) -> Result<(), Status> {
        let request = PutRequest {
            key: key.into(),
            value: vec![1; bytes].into(),
            ..Default::default()
        };
        KvClient::new(self.channel()).put(request).await.map(drop)
    }

    /// Opens a watch stream with one watcher for each of `keys`.
    async fn watch(&self, keys: Vec<Bytes>) -> Streaming<WatchResponse> {
        let creates = keys.into_iter().map(|key| WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key,
                ..Default::default()
            })),
        });
        let mut client = WatchClient::new(self.channel());
        let stream = client.watch(tokio_stream::iter(creates)).await;
        stream.expect("a stream").into_inner()
    }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}

/// The number of events in the next response of `stream`, or the code with which the stream has ended.
async fn next(stream: &mut Streaming<WatchResponse>) -> Result<usize, Code> {
    let response = tokio::time::timeout(TIMEOUT, stream.message()).await;
    let response = response
        .expect("a response")
        .map_err(|status| status.code())?;
    Ok(response.expect("no silent end").events.len())
}

#[tokio::test]
async fn a_member_without_memory_serves_only_small_messages() {
    let store = Memory::new();
    store.put("large", MIB).await.expect("no limit yet");
    store.put("other", MIB).await.expect("no limit yet");
    store.use_memory(95);
    let mut kv = KvClient::new(store.channel());
    let refused = [
        store.put("new", MIB).await.err(),
        kv.range(get("large")).await.err(),
    ];
    for status in refused {
        assert_eq!(status.expect("refused").code(), Code::ResourceExhausted);
    }
    store.put("small", 100).await.expect("a small put");
    kv.range(get("small")).await.expect("a small read");
    for (key, prev_kv, expected) in [
        ("large", false, None),
        ("other", true, Some(Code::Unavailable)),
    ] {
        let delete = DeleteRangeRequest {
            key: key.into(),
            prev_kv,
            ..Default::default()
        };
        let error = kv.delete_range(delete).await.err();
        assert_eq!(error.map(|status| status.code()), expected);
        assert_eq!(kv.range(get(key)).await.expect("read").get_ref().count, 0);
    }
    let mut watch = store.watch(vec!["small".into()]).await;
    assert_eq!(
        next(&mut watch).await,
        Ok(0),
        "an API server can still watch"
    );
    let mut many = store.watch(vec!["small".into(); 300]).await;
    let mut created = 0;
    while next(&mut many).await == Ok(0) {
        created += 1;
    }
    assert!(created < 256, "{created}");
}

#[tokio::test]
async fn a_response_counts_until_its_bytes_are_gone() {
    let store = Memory::new();
    store.put("large", MIB).await.expect("no limit yet");
    store.use_memory(85);
    let message = get("large").encode_to_vec();
    let length = u32::try_from(message.len()).expect("small").to_be_bytes();
    let frame = Bytes::from([&[0], &length[..], &message].concat());
    let fast_path = store.router().fast_path;
    let call = || {
        fast_path.call(
            Call::Range,
            Default::default(),
            Default::default(),
            frame.clone(),
        )
    };
    let mut unread = Vec::new();
    for _ in 0..20 {
        unread.extend(call().await);
    }
    assert_eq!(unread.len(), 15, "each takes a little over 1 of 16 MiB");
    unread.pop();
    call().await.expect("there is room again");
}

#[tokio::test]
async fn a_shortage_ends_the_largest_watch_stream_and_leaves_the_others() {
    let store = Memory::new();
    let mut large = store.watch(vec![vec![b'k'; MIB].into(); 2]).await;
    let mut small = store.watch(vec!["small".into()]).await;
    for _ in 0..2 {
        assert_eq!(next(&mut large).await, Ok(0));
    }
    assert_eq!(next(&mut small).await, Ok(0));
    let engine = store.replica.engine();
    engine.relieve_memory();
    assert_eq!(engine.watches().count(), 3, "memory is not short yet");
    store.use_memory(85);
    engine.relieve_memory();
    assert_eq!(engine.watches().count(), 1);
    assert_eq!(next(&mut large).await, Err(Code::Unavailable));
    store.put("small", 1).await.expect("a put");
    assert_eq!(next(&mut small).await, Ok(1));
}

#[tokio::test]
async fn a_large_event_ends_its_stream_when_no_memory_is_left() {
    let store = Memory::new();
    store.put("large", MIB).await.expect("no limit yet");
    let mut watch = store.watch(vec!["large".into()]).await;
    assert_eq!(next(&mut watch).await, Ok(0));
    store.use_memory(95);
    let again = PutRequest {
        key: "large".into(),
        ignore_value: true,
        ..Default::default()
    };
    KvClient::new(store.channel())
        .put(again)
        .await
        .expect("a small put");
    assert_eq!(next(&mut watch).await, Err(Code::Unavailable));
}
