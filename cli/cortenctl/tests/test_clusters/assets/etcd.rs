//! Tests of the program `etcd` among the assets, which they start as envtest does.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Child;
use std::sync::Arc;

use corten_base::ports::free_port;
use corten_proto::etcd::etcdserverpb::kv_client::KvClient;
use corten_proto::etcd::etcdserverpb::watch_client::WatchClient;
use corten_proto::etcd::etcdserverpb::{PutRequest, RangeRequest, WatchRequest};
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::harness::until;

/// The program `etcd` with a port and a data directory, which stay the same across restarts.
struct Etcd {
    program: PathBuf,
    data_dir: PathBuf,
    port: u16,
    _sandbox: Arc<Sandbox>,
}

/// A running process, which is killed when this value is dropped.
struct Running(Child);

impl Etcd {
    fn new() -> Self {
        let sandbox = Sandbox::new();
        Self {
            program: printed(sandbox.run(&["test", "assets"])).join("etcd"),
            data_dir: sandbox.path().join("data"),
            port: free_port(),
            _sandbox: sandbox,
        }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The arguments that envtest of controller-runtime 0.25 passes.
    fn arguments(&self) -> [String; 5] {
        [
            format!("--advertise-client-urls={}", self.url()),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls={}", self.url()),
            "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
            "--unsafe-no-fsync=true".to_owned(),
        ]
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(self.arguments()).env_clear();
        command
    }

    fn start(&self, more: &[&str]) -> Running {
        let running = Running(self.command().args(more).spawn().unwrap());
        until("etcd is healthy", || self.get("/health"));
        running
    }

    /// The body of the response to a GET of `path` over HTTP/1.1, if its status is 200.
    fn get(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (_, body) = response
            .strip_prefix("HTTP/1.1 200")?
            .split_once("\r\n\r\n")?;
        Some(body.to_owned())
    }

    async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.url()).unwrap();
        endpoint.connect().await.unwrap()
    }

    /// Writes `value` under the key `key`, and returns the new revision or the error's message.
    async fn put(&self, value: Vec<u8>) -> Result<i64, String> {
        let request = PutRequest {
            key: "key".into(),
            value: value.into(),
            ..Default::default()
        };
        match KvClient::new(self.connect().await).put(request).await {
            Ok(response) => Ok(response.into_inner().header.unwrap().revision),
            Err(status) => Err(status.message().to_owned()),
        }
    }

    /// The message of a start that must fail.
    fn failure(&self) -> String {
        let outcome = Outcome::of(&mut self.command());
        assert_eq!(outcome.code, Some(1), "{outcome:?}");
        outcome.stderr
    }
}

impl Running {
    fn terminate(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        assert!(until("etcd has ended", || self.0.try_wait().unwrap()).success());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn help_and_version_succeed_and_an_unknown_flag_is_named() {
    let etcd = Etcd::new();
    let run = |flag: &str| Outcome::of(Command::new(&etcd.program).arg(flag));
    assert!(run("--help").success().contains("\n  --unsafe-no-fsync "));
    assert!(run("--version").success().starts_with("etcd Version: 3.6."));
    let unknown = run("--enable-v2");
    assert_eq!(unknown.code, Some(2));
    assert!(unknown.stderr.contains("not defined: -enable-v2"));
}

#[test]
fn the_client_port_serves_the_health_checks_and_the_version() {
    let etcd = Etcd::new();
    let _running = etcd.start(&[]);
    let healthy = r#"{"health":"true","reason":""}"#;
    assert_eq!(etcd.get("/health").unwrap(), healthy);
    assert_eq!(etcd.get("/livez").unwrap(), "ok\n");
    assert_eq!(etcd.get("/readyz").unwrap(), "ok\n");
    let version = etcd.get("/version").unwrap();
    assert!(version.contains(r#""etcdserver":"3.6."#));
    assert_eq!(etcd.get("/other"), None);
    assert_eq!(etcd.get("/etcdserverpb.Maintenance/Status"), None);
}

#[tokio::test]
async fn a_clean_stop_does_not_wait_for_watches_and_keeps_the_data() {
    let etcd = Etcd::new();
    let running = etcd.start(&[]);
    let revision = etcd.put(b"kept".to_vec()).await.unwrap();
    let requests = tonic::codegen::tokio_stream::pending::<WatchRequest>();
    let mut watches = WatchClient::new(etcd.connect().await);
    let _watch = watches.watch(requests).await.unwrap();
    running.terminate();

    let running = etcd.start(&[]);
    let request = RangeRequest {
        key: "key".into(),
        ..Default::default()
    };
    let found = KvClient::new(etcd.connect().await).range(request).await;
    assert_eq!(found.unwrap().into_inner().kvs[0].value, "kept");
    assert_eq!(etcd.put(Vec::new()).await, Ok(revision + 1));
    running.terminate();

    let file = etcd.data_dir.join("state.corten");
    let mut saved = fs::read(&file).unwrap();
    saved[20] ^= 1;
    fs::write(&file, &saved).unwrap();
    let message = etcd.failure();
    assert!(message.contains("state.corten") && message.contains("damaged"));
    assert_eq!(fs::read(&file).unwrap(), saved);
}

#[tokio::test]
async fn the_size_of_a_request_and_of_the_store_is_limited_as_in_etcd() {
    let etcd = Etcd::new();
    let running = etcd.start(&[]);
    etcd.put(vec![0; 1_500_000]).await.unwrap();
    let refused = etcd.put(vec![0; 1_600_000]).await.unwrap_err();
    assert_eq!(refused, "etcdserver: request is too large");
    drop(running);

    let _running = etcd.start(&[
        "--max-request-bytes=2000000",
        "--quota-backend-bytes=3000000",
    ]);
    etcd.put(vec![0; 1_600_000]).await.unwrap();
    let refused = etcd.put(vec![0; 1_600_000]).await.unwrap_err();
    assert_eq!(refused, "etcdserver: mvcc: database space exceeded");
}

#[test]
fn a_port_or_a_data_directory_that_cannot_be_used_is_named() {
    let mut etcd = Etcd::new();
    let taken = TcpListener::bind(("127.0.0.1", etcd.port)).unwrap();
    let expected = format!("cannot listen on 127.0.0.1:{}: Address", etcd.port);
    assert!(etcd.failure().contains(&expected));
    assert!(!etcd.data_dir.exists());
    drop(taken);

    let running = etcd.start(&[]);
    etcd.port = free_port();
    assert!(etcd.failure().contains("another process uses the data"));
    drop(running);

    fs::create_dir(etcd.data_dir.join("member")).unwrap();
    assert!(etcd.failure().contains("the data of a real etcd"));
}

#[test]
fn etcd_ends_with_a_parent_that_is_killed_and_leaves_no_file() {
    let etcd = Etcd::new();
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", r#""$@" & wait"#, "sh"])
        .arg(&etcd.program);
    let parent = Running(shell.args(etcd.arguments()).env_clear().spawn().unwrap());
    until("etcd is healthy", || etcd.get("/health"));
    drop(parent);
    let is_unlocked = || fs::File::open(&etcd.data_dir).unwrap().try_lock().ok();
    until("etcd has ended", is_unlocked);
    assert!(names_in(&etcd.data_dir).is_empty());
}
