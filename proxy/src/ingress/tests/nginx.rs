//! Annotations beside the directives that they stand for, in a real nginx: both get the same requests and backends.

use corten_ingress::htpasswd::Users;
use tokio::net::UnixStream;

use super::*;

/// From `openssl passwd -apr1 secret`.
const USERS: &str = "ann:$apr1$E8fN2vVm$6ea41A1E8ok4d8ORlPP03/\n";
/// The starts of the lines that are compared: headers of the response, and with `=` those that the backend got.
const COMPARED: &str = "seen: location: www-authenticate: x-user= x_user= x-asked= authorization= x-real-ip= x-forwarded-prefix=";

#[tokio::test]
async fn annotations_have_the_effect_of_their_directives() {
    for case in include_str!("nginx.txt").split("\n\n").skip(1) {
        let lines = |word| case.lines().filter_map(move |it| it.strip_prefix(word));
        let rule = format!(
            "x {} ImplementationSpecific a",
            lines("path ").next().unwrap_or("/")
        );
        let annotations = Vec::from_iter(lines("annotation ").filter_map(|it| it.split_once(' ')));
        let mut fixture = Fixture::new([ingress("i", &[&rule], &annotations)]);
        fixture.inputs.users.insert(
            "default/users".to_owned(),
            Arc::new(Users::parse(USERS.as_bytes()).0),
        );
        fixture.configure(json!({"trusted-proxies": "127.0.0.1, 10.0.0.0/8"}));
        let dir = tempfile::tempdir().unwrap();
        let _nginx = start(
            dir.path(),
            fixture.services["a"][0].0,
            &String::from_iter(lines("nginx ")),
        );
        for line in lines("send ") {
            let (start, headers) = line.split_once(" | ").unwrap_or((line, "A: b"));
            let headers = headers.replace(" | ", "\r\n");
            let request = format!(
                "{start} HTTP/1.0\r\nHost: x\r\nX-Forwarded-For: 192.0.2.1\r\n{headers}\r\n\r\n"
            );
            let stream = soon(async {
                loop {
                    match UnixStream::connect(dir.path().join("socket")).await {
                        Ok(stream) => return stream,
                        Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                    }
                }
            });
            let expected = summary(&exchange(stream.await, &request).await);
            assert_eq!(
                summary(&fixture.raw(&request).await),
                expected,
                "{line}\n{case}"
            );
        }
    }
}

fn start(dir: &std::path::Path, backend: SocketAddr, locations: &str) -> tokio::process::Child {
    let configuration = format!(
        "daemon off; master_process off; pid pid; events {{}}
        http {{
            access_log off; upstream a {{ server {backend}; }}
            client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
            limit_req_zone $binary_remote_addr zone=slow:1m rate=1r/m;
            set_real_ip_from unix:; set_real_ip_from 10.0.0.0/8; real_ip_header X-Forwarded-For; real_ip_recursive on;
            server {{ listen unix:{}/socket; {} }}
        }}",
        dir.display(),
        locations.replace("PASS", "proxy_set_header X-Real-IP $remote_addr; proxy_pass http://a;"),
    );
    std::fs::write(dir.join("nginx.conf"), configuration).unwrap();
    std::fs::write(dir.join("users"), USERS).unwrap();
    let mut nginx = tokio::process::Command::new("nginx");
    nginx
        .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
        .arg(dir)
        .kill_on_drop(true)
        .spawn()
        .expect("run `make setup-test`")
}

fn summary(response: &str) -> Vec<Option<String>> {
    let value = |start: &str| {
        response
            .lines()
            .find(|it| it.to_lowercase().starts_with(start))
            .map(|it| it[start.len()..].to_owned())
    };
    COMPARED
        .split(' ')
        .map(value)
        .chain([Some(response[9..12].to_owned())])
        .collect()
}
