//! Tests of exec, attach and port forwarding over WebSockets, in the protocols that real clients use.

use std::time::Duration;

use corten_base::tenants::Share;
use corten_base::tenants::Tenant;
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::header::SEC_WEBSOCKET_PROTOCOL;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use super::*;

type Client = WebSocketStream<tokio_rustls::client::TlsStream<TcpStream>>;

/// Opens a WebSocket to `path` that offers the subprotocol `protocol`, or none if that is empty. Returns the socket and
/// the subprotocol that the server chose.
async fn open(fixture: &Fixture, path: &str, protocol: &str) -> Result<(Client, String), Error> {
    let mut request = format!("ws://node{path}").into_client_request()?;
    if !protocol.is_empty() {
        let value = protocol.parse().expect("a header");
        request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, value);
    }
    let (client, response) =
        client_async(request, fixture.connect(ALLOWED_USER, "x").await).await?;
    let agreed = response.headers().get(SEC_WEBSOCKET_PROTOCOL);
    let agreed = agreed.map_or("", |value| value.to_str().expect("text"));
    Ok((client, agreed.to_owned()))
}

#[tokio::test]
async fn all_output_and_the_exit_code_come_before_an_orderly_end() {
    let fixture = start(LOG).await;
    for _ in 0..5 {
        let path = "/exec/d/live/c?command=much&output=1&input=1";
        let (client, _) = open(&fixture, path, "v5.channel.k8s.io")
            .await
            .expect("open");
        let (mut sink, mut source) = client.split();
        // The client keeps sending input that the command never reads. That must not truncate the command's output.
        let typing = async {
            while sink.send(Message::binary(vec![0; 1000])).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        let reading = async {
            let mut output = Vec::new();
            let mut status = String::new();
            let mut code = None;
            while let Some(message) = source.next().await {
                match message.expect("an end in order") {
                    Message::Binary(data) if data[0] == 1 => output.extend_from_slice(&data[1..]),
                    Message::Binary(data) if data[0] == 3 => {
                        status.push_str(std::str::from_utf8(&data[1..]).expect("text"));
                    }
                    Message::Close(frame) => code = frame.map(|frame| frame.code),
                    _ => {}
                }
            }
            assert!(output == much(), "{} bytes", output.len());
            assert!(status.contains("exit status 7"), "{status}");
            assert_eq!(code, Some(CloseCode::Normal));
        };
        tokio::join!(typing, reading);
    }
    fixture.shutdown.trigger();
}

#[tokio::test]
async fn input_sent_before_a_disconnect_is_delivered() {
    let fixture = start(LOG).await;
    for protocol in ["", "v4.channel.k8s.io", "v5.channel.k8s.io"] {
        let path = "/attach/d/live/c?input=1&output=1";
        let (mut client, agreed) = open(&fixture, path, protocol).await.expect("open");
        assert_eq!(agreed, protocol);
        client.send(Message::text("\0quit\n")).await.expect("sent");
        client.close(None).await.expect("closed");
        let mut typed = fixture.typed.lock().await;
        let typed = tokio::time::timeout(Duration::from_secs(10), typed.recv()).await;
        let typed = typed.expect("in time").expect("a session");
        assert_eq!(typed, "quit\n", "{protocol:?}");
    }
    fixture.shutdown.trigger();
}

#[tokio::test]
async fn a_session_starts_with_an_empty_message_in_the_protocol_that_the_client_prefers() {
    let fixture = start(LOG).await;
    for (query, offered, chosen, channel) in [
        (
            "output=1&error=1",
            "channel.k8s.io,v4.channel.k8s.io",
            "channel.k8s.io",
            1,
        ),
        (
            "error=1",
            "channel.k8s.io,v5.channel.k8s.io",
            "v5.channel.k8s.io",
            2,
        ),
        (
            "input=1",
            "other,base64.channel.k8s.io",
            "base64.channel.k8s.io",
            3,
        ),
    ] {
        let path = format!("/attach/d/live/c?{query}");
        let (mut client, agreed) = open(&fixture, &path, offered).await.expect("open");
        assert_eq!(agreed, chosen);
        assert_eq!(next(&mut client, chosen).await, (channel, Vec::new()));
    }
    fixture.shutdown.trigger();
}

/// Starts a TCP echo server that converts its input to upper case, and returns its port.
async fn program() -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bound");
    let port = listener.local_addr().expect("an address").port();
    spawn("program", TaskKind::Background, async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            spawn("program-connection", TaskKind::Connection, async move {
                let mut buffer = [0; 100];
                while let Ok(count @ 1..) = stream.read(&mut buffer).await {
                    buffer.make_ascii_uppercase();
                    stream.write_all(&buffer[..count]).await.expect("written");
                    if buffer.starts_with(b"BYE") {
                        return;
                    }
                }
            });
        }
        Ok::<_, std::io::Error>(())
    });
    port
}

/// The next message's channel and data, whatever the protocol.
async fn next(client: &mut Client, protocol: &str) -> (u8, Vec<u8>) {
    use base64::Engine as _;
    let message = client.next().await.expect("open").expect("well formed");
    let (channel, data) = message
        .into_data()
        .split_first()
        .map(|(c, d)| (*c, d.to_vec()))
        .expect("a channel");
    if !protocol.contains("base64") {
        return (channel, data);
    }
    let data = base64::engine::general_purpose::STANDARD.decode(data);
    (channel - b'0', data.expect("base64"))
}

#[tokio::test]
async fn ports_are_forwarded_over_channels() {
    let fixture = start(LOG).await;
    let port = program().await;
    let nobody = 1_u16;
    let path = format!("/portForward/d/live?port={port},{port}&port={nobody}");
    for protocol in ["v4.channel.k8s.io", "v4.base64.channel.k8s.io", ""] {
        let (mut client, agreed) = open(&fixture, &path, protocol).await.expect("open");
        assert_eq!(agreed, protocol);
        let mut begun = Vec::new();
        let mut refusal = String::new();
        while begun.len() < 6 || refusal.is_empty() {
            match next(&mut client, protocol).await {
                (channel, data) if data.len() == 2 => {
                    begun.push((channel, u16::from_le_bytes([data[0], data[1]])))
                }
                (5, text) => refusal = String::from_utf8(text).expect("text"),
                other => panic!("{other:?}"),
            }
        }
        begun.sort_unstable();
        assert_eq!(
            begun,
            [
                (0, port),
                (1, port),
                (2, port),
                (3, port),
                (4, nobody),
                (5, nobody)
            ]
        );
        assert!(
            refusal.contains("failed to connect to localhost:1 "),
            "{refusal}"
        );
        for (channel, sent, reply) in [
            (2, "second", "SECOND"),
            (0, "bye", "BYE"),
            (2, "bye", "BYE"),
        ] {
            let message = if protocol.contains("base64") {
                use base64::Engine as _;
                let data = base64::engine::general_purpose::STANDARD.encode(sent);
                Message::text(format!("{channel}{data}"))
            } else {
                Message::binary([&[channel], sent.as_bytes()].concat())
            };
            client.send(message).await.expect("sent");
            assert_eq!(next(&mut client, protocol).await, (channel, reply.into()));
        }
        // Once all forwarded connections have ended, the server closes the WebSocket.
        let last = client.next().await.expect("a word").expect("in order");
        assert!(matches!(last, Message::Close(Some(frame)) if frame.code == CloseCode::Normal));
        assert!(client.next().await.is_none());
    }
    fixture.shutdown.trigger();
}

#[tokio::test]
async fn ports_that_cannot_be_forwarded_are_refused() {
    let fixture = start(LOG).await;
    for (query, protocol, code) in [
        ("", "v4.channel.k8s.io", 400),
        ("?port=0", "", 400),
        ("?port=80,", "", 400),
        ("?port=80", "v9.channel.k8s.io", 403),
    ] {
        let path = format!("/portForward/d/live{query}");
        match open(&fixture, &path, protocol).await {
            Err(Error::Http(response)) => assert_eq!(response.status(), code, "{query}"),
            other => panic!("{query}: {:?}", other.map(|_| "taken")),
        }
    }
    fixture.shutdown.trigger();
}

/// Takes all memory for sessions that the fixture's namespace can get, in parts of 1 MiB.
fn take_all(fixture: &Fixture) -> Vec<Share> {
    let take = || fixture.session_memory.take(&Tenant::of("d"), 1 << 20);
    std::iter::from_fn(take).collect()
}

async fn until_memory_is_free(fixture: &Fixture) {
    let polling = async {
        while fixture.session_memory.used() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let deadline = tokio::time::timeout(Duration::from_secs(60), polling);
    deadline.await.expect("the session's charge ends");
}

#[tokio::test]
async fn a_session_is_charged_while_it_lasts_and_refused_beyond_its_namespaces_share() {
    let fixture = start(LOG).await;
    for path in [
        "/exec/d/live/c?command=much&output=1",
        "/attach/d/live/c?input=1",
        &format!("/portForward/d/live?port={}", program().await),
    ] {
        let taken = take_all(&fixture);
        match open(&fixture, path, "v4.channel.k8s.io").await {
            Err(Error::Http(response)) => assert_eq!(response.status(), 429, "{path}"),
            other => panic!("{path}: {:?}", other.map(|_| "taken")),
        }
        drop(taken);
        let client = open(&fixture, path, "v4.channel.k8s.io")
            .await
            .expect("open");
        assert!(fixture.session_memory.used() >= allowance::SESSION_BYTES);
        drop(client);
        until_memory_is_free(&fixture).await;
    }
    fixture.shutdown.trigger();
}

#[tokio::test]
async fn only_a_large_message_needs_more_memory_and_it_is_refused_if_there_is_none() {
    let fixture = start(LOG).await;
    for (message_bytes, is_scarce, is_delivered) in [
        (1 << 20, false, true),
        (32 << 10, true, true),
        (1 << 20, true, false),
    ] {
        let opened = open(&fixture, "/attach/d/live/c?input=1", "v5.channel.k8s.io").await;
        let (mut client, protocol) = opened.expect("open");
        next(&mut client, &protocol).await;
        let taken = is_scarce.then(|| take_all(&fixture));
        let input = "x".repeat(1 << 20);
        for part in input.as_bytes().chunks(message_bytes) {
            let message = Message::binary([&[0], part].concat());
            client.send(message).await.expect("sent");
        }
        if is_delivered {
            client
                .send(Message::binary(vec![255, 0]))
                .await
                .expect("sent");
        } else {
            let last = client.next().await.expect("a word").expect("in order");
            assert!(matches!(last, Message::Close(Some(frame)) if frame.code == CloseCode::Size));
        }
        let typed = fixture.typed.lock().await.recv().await.expect("a session");
        assert_eq!(typed == input, is_delivered, "{message_bytes} {is_scarce}");
        drop((client, taken));
        until_memory_is_free(&fixture).await;
    }
    fixture.shutdown.trigger();
}
