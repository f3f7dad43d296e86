//! Starts test clusters with the real program, and sends them requests. All calls block, so tests need no runtime.
//!
//! Invariant: when a test ends, also by a panic, its clusters are stopped and their files are gone.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The path of the program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_cortenctl");
/// How long a test waits for a condition or for a response.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A temporary directory that is the `TMPDIR`, the home and the working directory of the commands that a test runs.
pub(crate) struct Sandbox(TempDir);

/// What a command has left behind when it ended.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Sandbox {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(tempfile::tempdir().unwrap()))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes the file `name` in this directory, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Prepares `cortenctl ARGUMENTS` in this directory, without the variables of the user who runs the tests.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .args(arguments)
            .current_dir(self.path())
            .stdin(Stdio::null())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("TMPDIR", self.path())
            .env("HOME", self.path());
        command
    }

    /// Runs `cortenctl ARGUMENTS` to its end.
    pub(crate) fn run(&self, arguments: &[&str]) -> Outcome {
        Outcome::of(&mut self.command(arguments))
    }

    /// Starts a cluster with `cortenctl test start FLAGS`.
    pub(crate) fn start(self: &Arc<Self>, flags: &[&str]) -> Cluster {
        self.cluster(self.run(&[&["test", "start"], flags].concat()))
    }

    /// The cluster whose kubeconfig a successful `start` or `fork` has printed.
    pub(crate) fn cluster(self: &Arc<Self>, outcome: Outcome) -> Cluster {
        let kubeconfig = PathBuf::from(outcome.success().trim_end());
        Cluster {
            api: Api::new(&kubeconfig),
            sandbox: Arc::clone(self),
            kubeconfig,
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        drop(self.command(&["test", "stop", "--all"]).output());
    }
}

impl Outcome {
    /// Runs `command` until it has ended and nobody holds its output open.
    pub(crate) fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap();
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// The standard output of a command that must have succeeded.
    #[track_caller]
    pub(crate) fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }
}

/// A running test cluster. It has the methods of [`Api`], which act as the administrator.
pub(crate) struct Cluster {
    api: Api,
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) kubeconfig: PathBuf,
}

impl Cluster {
    /// Starts a cluster in a sandbox of its own, with flags such as `["--with", "gc"]`.
    pub(crate) fn start(flags: &[&str]) -> Self {
        Sandbox::new().start(flags)
    }

    /// Runs `cortenctl ARGUMENTS`, such as `["test", "skip", "10m"]`, with this cluster in `KUBECONFIG`.
    pub(crate) fn run(&self, arguments: &[&str]) -> Outcome {
        let mut command = self.sandbox.command(arguments);
        Outcome::of(command.env("KUBECONFIG", &self.kubeconfig))
    }

    pub(crate) fn fork(&self) -> Self {
        self.sandbox.cluster(self.run(&["test", "fork"]))
    }

    /// What the cluster's process has logged so far.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.kubeconfig.with_file_name("log")).unwrap_or_default()
    }
}

impl Deref for Cluster {
    type Target = Api;

    fn deref(&self) -> &Api {
        &self.api
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the log of {}:\n{}", self.kubeconfig.display(), self.log());
        }
    }
}

/// A client for the REST API, which sends and receives JSON. A path may have a query.
pub(crate) struct Api {
    client: kube::Client,
    runtime: Runtime,
}

impl Api {
    /// A client with the server and the credentials of the file `kubeconfig`.
    pub(crate) fn new(kubeconfig: &Path) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let kubeconfig = Kubeconfig::read_from(kubeconfig).unwrap();
        let client = runtime.block_on(async {
            let options = KubeConfigOptions::default();
            let config = kube::Config::from_custom_kubeconfig(kubeconfig, &options).await;
            let mut config = config.unwrap();
            config.proxy_url = None;
            // The client would repeat a request that gets 503, and the test would never see that response.
            config.default_retry = false;
            kube::Client::try_from(config).unwrap()
        });
        Self { client, runtime }
    }

    /// Sends a request, and returns the response's status code and body. A body that is not JSON becomes a string.
    /// `Value::Null` sends no body, and the body of a PATCH is a merge patch.
    pub(crate) fn request(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let content_type = match method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        self.request_with(method, path, &[("content-type", content_type)], body)
    }

    /// Sends a request as [`Self::request`] does, with exactly these headers.
    pub(crate) fn request_with(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let bytes = match body {
            Value::Null => Vec::new(),
            body => body.to_string().into_bytes(),
        };
        let mut request = http::Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(bytes.into()).unwrap();
        let exchange = async {
            let response = self.client.send(request).await.unwrap();
            let code = response.status().as_u16();
            let bytes = response.into_body().collect_bytes().await.unwrap();
            let text = || Value::from(String::from_utf8_lossy(&bytes));
            (
                code,
                serde_json::from_slice(&bytes).unwrap_or_else(|_| text()),
            )
        };
        let limited = async { tokio::time::timeout(TIMEOUT, exchange).await };
        self.runtime.block_on(limited).unwrap()
    }

    /// The object or list at `path`, which must exist.
    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Value {
        self.succeed("GET", path, &Value::Null)
    }

    /// The object at `path`, or `None` if the server answers with 404.
    #[track_caller]
    pub(crate) fn find(&self, path: &str) -> Option<Value> {
        match self.request("GET", path, &Value::Null) {
            (200, object) => Some(object),
            (404, _) => None,
            (code, body) => panic!("GET {path}: {code} {body}"),
        }
    }

    /// The items of the list at `path`.
    #[track_caller]
    pub(crate) fn list(&self, path: &str) -> Vec<Value> {
        let list = self.get(path);
        list["items"].as_array().cloned().unwrap_or_default()
    }

    /// Creates `object` in the collection at `path`, and returns it as it was stored.
    #[track_caller]
    pub(crate) fn create(&self, path: &str, object: &Value) -> Value {
        self.succeed("POST", path, object)
    }

    /// Applies a merge patch to the object at `path`.
    #[track_caller]
    pub(crate) fn patch(&self, path: &str, patch: &Value) -> Value {
        self.succeed("PATCH", path, patch)
    }

    #[track_caller]
    pub(crate) fn delete(&self, path: &str) -> Value {
        self.succeed("DELETE", path, &Value::Null)
    }

    #[track_caller]
    fn succeed(&self, method: &str, path: &str, body: &Value) -> Value {
        let (code, reply) = self.request(method, path, body);
        assert!(code < 300, "{method} {path}: {code} {reply}");
        reply
    }
}

/// Calls `check` until it returns a value. Panics after a minute, naming the `condition`.
#[track_caller]
pub(crate) fn until<T>(condition: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {condition}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
