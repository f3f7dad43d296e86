//! Tests of the API server's transactions on a real store, behind a relay that loses responses.

use std::sync::Arc;

use corten_api::status::Status;
use corten_proto::etcd::etcdserverpb::kv_client::KvClient;
use corten_proto::etcd::etcdserverpb::kv_server::{Kv, KvServer};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response};

use super::*;
use crate::storage::Endpoints;

/// A failure that the test's relay, a gRPC proxy in front of the store, injects into the next transaction.
enum Fault {
    /// The transaction is applied, then the given transactions are applied, and the response is lost.
    ResponseLost(Vec<Txn>),
    /// The transaction is lost before it is applied, and the given transactions are applied instead.
    RequestLost(Vec<Txn>),
    NoLeader,
    NoSpace,
}

struct Relay {
    store: Channel,
    fault: Arc<Mutex<Option<Fault>>>,
}

type Answer<T> = Result<Response<T>, tonic::Status>;

#[tonic::async_trait]
impl Kv for Relay {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        self.kv().range(request.into_inner()).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        let fault = self.fault.lock().take();
        let others = match fault {
            None => return self.kv().txn(request.into_inner()).await,
            Some(Fault::NoLeader) => {
                return Err(tonic::Status::unavailable("etcdserver: no leader"));
            }
            Some(Fault::NoSpace) => {
                return Err(tonic::Status::resource_exhausted(
                    "etcdserver: mvcc: database space exceeded",
                ));
            }
            Some(Fault::RequestLost(others)) => others,
            Some(Fault::ResponseLost(others)) => {
                self.kv().txn(request.into_inner()).await?;
                others
            }
        };
        for other in others {
            let committed = direct(&self.store).commit(&other).await;
            assert!(matches!(committed, Ok(Committed::Applied(_))));
        }
        Err(tonic::Status::unavailable("etcdserver: request timed out"))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        self.kv().put(request.into_inner()).await
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Answer<pb::DeleteRangeResponse> {
        self.kv().delete_range(request.into_inner()).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Answer<pb::CompactionResponse> {
        self.kv().compact(request.into_inner()).await
    }
}

impl Relay {
    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.store.clone())
    }
}

fn direct(channel: &Channel) -> Store {
    Store::new(Endpoints::in_process(channel.clone()), None)
}

/// The revision at which `commit_under` creates the store key `old`, before it commits the transaction under test.
const FIRST: Revision = Revision::new(2);

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Commits `txn` under `fault`. Returns the outcome, and the value of the transaction's key afterwards.
async fn commit_under(fault: Fault, txn: Txn) -> (Result<Committed, Error>, Option<Bytes>) {
    let store = corten_store_services::memory::channel();
    let first = direct(&store)
        .commit(&Txn::create("old", bytes("0"), None))
        .await;
    assert!(matches!(first, Ok(Committed::Applied(FIRST))));
    let relay = KvServer::new(Relay {
        store: store.clone(),
        fault: Arc::new(Mutex::new(Some(fault))),
    });
    let connector = tower::service_fn(move |_: http::Uri| {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let incoming = futures::StreamExt::chain(
            tokio_stream::once(Ok::<_, std::io::Error>(theirs)),
            futures::stream::pending(),
        );
        let serving = Server::builder().serve_with_incoming(relay.clone(), incoming);
        corten_base::tasks::spawn("relay", corten_base::tasks::TaskKind::Connection, serving);
        async { Ok::<_, std::io::Error>(TokioIo::new(ours)) }
    });
    let relayed = Endpoint::from_static("http://relay").connect_with_connector_lazy(connector);
    let outcome = direct(&relayed).commit(&txn).await;
    let stored = direct(&store).get(txn.guards[0].key()).await.unwrap();
    (outcome, stored.map(|stored| stored.value))
}

#[tokio::test]
async fn a_write_in_doubt_is_neither_confirmed_nor_refused() {
    let update = || Txn::update("old", bytes("1"), FIRST, None);
    let delete = || Txn::delete("old", FIRST);
    let later = Txn::update("old", bytes("2"), Revision::new(3), None);
    for (fault, txn) in [
        // Another client made the same write, and only one of the two clients may be told that it succeeded.
        (Fault::RequestLost(vec![update()]), update()),
        (Fault::RequestLost(vec![delete()]), delete()),
        // The write was applied and then overwritten. Reporting it as refused would make the registry apply a patch
        // again.
        (Fault::ResponseLost(vec![later]), update()),
    ] {
        let (outcome, _) = commit_under(fault, txn).await;
        let status = Status::from(outcome.unwrap_err());
        // The response must have no Retry-After, because client-go repeats every request whose response has that
        // header.
        assert_eq!((status.code(), status.retry_after_seconds()), (504, None));
    }
}

#[tokio::test]
async fn a_create_in_doubt_is_looked_up_but_not_repeated() {
    let create = || Txn::create("new", bytes("uid"), None);
    let (outcome, _) = commit_under(Fault::ResponseLost(Vec::new()), create()).await;
    assert!(matches!(outcome, Ok(Committed::Applied(at)) if at == Revision::new(3)));
    let deleted = Fault::ResponseLost(vec![Txn::delete("new", Revision::new(3))]);
    let (outcome, value) = commit_under(deleted, create()).await;
    assert!(matches!(outcome, Err(Error::UnknownOutcome { .. })));
    assert_eq!(value, None);
}

#[tokio::test]
async fn a_write_that_cannot_apply_twice_is_repeated() {
    for (fault, txn) in [
        (Fault::NoLeader, Txn::create("new", bytes("1"), None)),
        (
            Fault::RequestLost(Vec::new()),
            Txn::update("old", bytes("1"), FIRST, None),
        ),
    ] {
        let (outcome, value) = commit_under(fault, txn).await;
        assert!(matches!(outcome, Ok(Committed::Applied(_))), "{outcome:?}");
        assert_eq!(value, Some(bytes("1")));
    }
}

#[tokio::test]
async fn a_full_store_still_takes_a_deletion() {
    let record = Record {
        key: "/history/old".to_owned(),
        value: bytes("0"),
    };
    let (outcome, value) = commit_under(
        Fault::NoSpace,
        Txn::delete("old", FIRST).recording(Some(record)),
    )
    .await;
    assert!(
        matches!(outcome, Ok(Committed::Applied(_))) && value.is_none(),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn a_full_store_takes_an_update_only_if_it_is_exempt() {
    let channel = corten_store_services::memory::channel();
    let store = direct(&channel);
    let created = store.commit(&Txn::create("old", bytes("0"), None)).await;
    assert!(matches!(created, Ok(Committed::Applied(FIRST))));
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(channel);
    maintenance.alarm(alarm).await.unwrap();

    let update = Txn::update("old", bytes("1"), FIRST, None);
    let ordinary = store.commit(&update).await;
    assert!(
        matches!(ordinary, Err(Error::NoSpace { .. })),
        "{ordinary:?}"
    );
    let update = update.exempt(Some(Exemption::Deletion));
    let exempt = store.commit(&update).await;
    assert!(matches!(exempt, Ok(Committed::Applied(_))), "{exempt:?}");
    let stale = store.commit(&update).await;
    assert!(matches!(stale, Ok(Committed::Refused(_))), "{stale:?}");
}

#[test]
fn the_objects_of_a_namespace_have_one_owner() {
    for (key, owner) in [
        ("/registry/pods/shop/web", "/registry/namespaces/shop"),
        (
            "/registry/example.org/widgets/shop/a",
            "/registry/namespaces/shop",
        ),
        ("/registry/pods/corten/web", "/registry/namespaces/corten"),
        ("/registry/corten/compaction", "/registry/corten/compaction"),
    ] {
        assert_eq!(owner_of(key), owner);
    }
}

#[tokio::test]
async fn one_namespace_cannot_take_all_room_for_deletions_in_a_full_store() {
    let channel = corten_store_services::memory::channel();
    let store = direct(&channel);
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(channel);
    maintenance.alarm(alarm).await.unwrap();
    // The guards of these updates fail, so they take room in the log without filling the memory of the test.
    let update = async |key: &str| {
        let txn = Txn::update(key, vec![0; 1 << 20].into(), FIRST, None);
        store.commit(&txn.exempt(Some(Exemption::Deletion))).await
    };
    let mut refusal = None;
    for number in 0..130 {
        refusal = update(&format!("/registry/pods/large/{number}"))
            .await
            .err();
    }
    let Some(Error::NoSpace { cause: Some(cause) }) = refusal else {
        panic!("{refusal:?}");
    };
    assert!(cause.contains("namespaces/large"), "{cause}");
    assert!(update("/registry/secrets/large/a").await.is_err());
    assert!(update("/registry/pods/quiet/a").await.is_ok());
}

#[test]
fn a_batch_ends_by_number_and_by_size() {
    let lengths =
        |sizes: &[usize]| Vec::from_iter(batches(sizes, |it| *it).iter().map(|it| it.len()));
    assert_eq!(lengths(&[1; 65]), [64, 1]);
    assert_eq!(lengths(&[1, 1, BATCH_BYTES_MAX + 1, 1]), [2, 1, 1]);
}

#[tokio::test]
async fn a_guard_on_a_prefix_covers_all_operations_however_many() {
    let store = direct(&corten_store_services::memory::channel());
    let puts = |since| Txn {
        guards: vec![Guard::NoneNewer("a/".to_owned(), since)],
        ops: (0..2_100)
            .flat_map(|it| Txn::create(&format!("a/{it}"), bytes("0"), None).ops)
            .collect(),
        ..Txn::default()
    };
    let first = store.commit(&puts(Revision::ZERO)).await;
    assert!(matches!(first, Ok(Committed::Applied(FIRST))), "{first:?}");
    assert_eq!(store.range_all("a/").await.unwrap().items.len(), 2_100);
    let stale = store.commit(&puts(Revision::new(1))).await;
    assert!(matches!(stale, Ok(Committed::Refused(_))), "{stale:?}");
    let fresh = store.commit(&puts(FIRST)).await;
    assert!(matches!(fresh, Ok(Committed::Applied(_))), "{fresh:?}");
}
