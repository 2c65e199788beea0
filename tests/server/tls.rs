//! Clients with TLS: served like any other, refused for a reason, and cheap while they are strangers.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use slotcast_testkit::authority::{Authority, Identity, directory};
use slotcast_testkit::client::{Client, LIMIT};
use slotcast_testkit::ports::next_port;
use slotcast_wire::args::OwnedArgs;

use crate::node::{Node, until};

struct Secure {
    node: Node,
    port: u16,
}

/// A node with a port for TLS beside the plain one.
fn start(me: &Identity, ca: &Authority, flags: &[&str]) -> Secure {
    let port = next_port();
    let text = port.to_string();
    let mut all = vec!["--tls-port", &text, "--tls-cert-file", &me.certificate, "--tls-key-file", &me.key];
    all.extend(["--tls-ca-cert-file", &ca.file]);
    all.extend(flags);
    Secure { node: Node::start(&all), port }
}

type Stream = StreamOwned<ClientConnection, TcpStream>;

fn connect(port: u16, config: &Arc<ClientConfig>) -> Stream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let name = "localhost".try_into().expect("a name");
    StreamOwned::new(ClientConnection::new(config.clone(), name).expect("a client"), stream)
}

/// A request and its reply, or why there is none.
fn ask(stream: &mut Stream, line: &str) -> Result<String, String> {
    let args: OwnedArgs = line.split(' ').collect();
    stream.write_all(args.encoded()).map_err(|error| error.to_string())?;
    reply(stream)
}

fn reply(stream: &mut Stream) -> Result<String, String> {
    Client::over(stream).frame().map(|frame| frame.to_string()).map_err(|error| error.to_string())
}

#[test]
fn a_client_with_tls_is_served_like_any_other() {
    let ca = Authority::new(&directory("served"), "ca");
    let me = ca.sign("node");
    let secure = start(&me, &ca, &["--requirepass", "secret"]);
    let mut client = connect(secure.port, &ca.client(Some(&me)));
    assert!(ask(&mut client, "GET a").unwrap().contains("NOAUTH"));
    assert_eq!(ask(&mut client, "AUTH secret").unwrap(), "OK");
    let long = "x".repeat(3 << 20);
    assert_eq!(ask(&mut client, &format!("SET a {long}")).unwrap(), "OK");
    assert!(ask(&mut client, "GET a").unwrap().contains(&long));
    let mut plain = secure.node.connect();
    plain.ask("AUTH secret");
    assert!(plain.ask("GET a").contains(&long));
    // Many requests at once, and their replies.
    let get: OwnedArgs = "STRLEN a".split(' ').collect();
    client.write_all(&get.encoded().repeat(1000)).unwrap();
    let expected = format!(":{}\r\n", long.len()).repeat(1000);
    let mut replies = vec![0; expected.len()];
    client.read_exact(&mut replies).unwrap();
    assert!(replies == expected.as_bytes());
    client.conn.send_close_notify();
    client.flush().unwrap();
    assert_eq!(client.read(&mut [0; 9]).unwrap(), 0, "the end is told, not just there");
}

#[test]
fn who_cannot_be_believed_is_refused_and_told_why() {
    let dir = directory("refused");
    let (ca, other) = (Authority::new(&dir, "ca"), Authority::new(&dir, "other"));
    let me = ca.sign("node");
    let secure = start(&me, &ca, &[]);
    let refusal = |config| ask(&mut connect(secure.port, &config), "PING").unwrap_err();
    assert!(refusal(ca.client(None)).contains("CertificateRequired"));
    let stranger = other.sign("stranger");
    assert!(refusal(ca.client(Some(&stranger))).contains("UnknownCA"));
    let expired = ca.sign_until("expired", 2001);
    assert!(refusal(ca.client(Some(&expired))).contains("CertificateExpired"));
    assert!(refusal(other.client(None)).contains("UnknownIssuer"), "nor does a client believe any node");
    assert_eq!(ask(&mut connect(secure.port, &ca.client(Some(&me))), "PING").unwrap(), "PONG");
    // Whoever may administrate it can ask for less.
    let mut plain = secure.node.connect();
    assert_eq!(plain.ask("CONFIG SET tls-auth-clients optional"), "OK");
    assert_eq!(ask(&mut connect(secure.port, &ca.client(None)), "PING").unwrap(), "PONG");
    assert!(refusal(ca.client(Some(&stranger))).contains("UnknownCA"));
}

#[test]
fn versions_and_ciphers_are_those_that_the_directives_leave() {
    let ca = Authority::new(&directory("ciphers"), "ca");
    let me = ca.sign("node");
    let secure = start(&me, &ca, &["--tls-protocols", "TLSv1.1 TLSv1.2", "--tls-ciphers", "HIGH:!AES"]);
    let agreed = || {
        let mut stream = connect(secure.port, &ca.client(Some(&me)));
        assert_eq!(ask(&mut stream, "PING").unwrap(), "PONG");
        format!("{:?}", stream.conn.negotiated_cipher_suite().expect("a cipher").suite())
    };
    assert_eq!(agreed(), "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256");
    let mut plain = secure.node.connect();
    assert_eq!(plain.ask("CONFIG SET tls-protocols TLSv1.3 tls-ciphersuites TLS_AES_128_GCM_SHA256"), "OK");
    assert!(plain.ask("CONFIG SET tls-protocols TLSv1").contains("Unable to update"));
    assert_eq!(agreed(), "TLS13_AES_128_GCM_SHA256");
}

#[test]
fn another_certificate_is_used_without_a_restart_and_a_broken_one_never() {
    let dir = directory("renewed");
    let (ca, next) = (Authority::new(&dir, "ca"), Authority::new(&dir, "next"));
    let (me, new) = (ca.sign("node"), next.sign("new"));
    let secure = start(&me, &ca, &["--tls-auth-clients", "no"]);
    let mut plain = secure.node.connect();
    let mut before = connect(secure.port, &ca.client(None));
    assert_eq!(ask(&mut before, "PING").unwrap(), "PONG");
    let broken = plain.ask(&format!("CONFIG SET tls-cert-file {}", new.certificate));
    assert!(broken.contains("Unable to update TLS configuration. Check server logs."), "{broken}");
    assert!(plain.ask("CONFIG GET tls-cert-file").contains(&me.certificate));
    let both = format!("CONFIG SET tls-cert-file {} tls-key-file {}", new.certificate, new.key);
    assert_eq!(plain.ask(&both), "OK");
    assert_eq!(ask(&mut before, "PING").unwrap(), "PONG", "connections stay");
    assert_eq!(ask(&mut connect(secure.port, &next.client(None)), "PING").unwrap(), "PONG");
    // The same files with another content.
    std::fs::copy(&me.certificate, &new.certificate).unwrap();
    std::fs::copy(&me.key, &new.key).unwrap();
    until("new files are noticed", || ask(&mut connect(secure.port, &ca.client(None)), "PING").is_ok());
}

#[test]
fn strangers_cost_little_and_keep_nobody_out() {
    let ca = Authority::new(&directory("strangers"), "ca");
    let me = ca.sign("node");
    let secure = start(&me, &ca, &["--tls-auth-clients", "no"]);
    let open = || TcpStream::connect(("127.0.0.1", secure.port)).expect("a connection");
    for garbage in [&b"PING\r\n"[..], &[0; 70_000], &[22, 3, 1, 64, 0, 1, 0, 255, 255]] {
        let mut stream = open();
        let _ = stream.write_all(garbage);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        let ended = stream.read_to_end(&mut Vec::new());
        assert!(ended.is_ok_and(|length| length < 100) || garbage.len() > 60_000);
    }
    let before = secure.node.resident();
    // More than may begin at once, each with a message that never ends.
    let mut strangers: Vec<TcpStream> = (0..1100).map(|_| open()).collect();
    for stranger in &mut strangers {
        let mut begun = vec![22, 3, 1, 64, 0, 1, 0, 255, 255];
        begun.resize(16_000, 0);
        let _ = stranger.write_all(&begun);
    }
    assert_eq!(ask(&mut connect(secure.port, &ca.client(None)), "PING").unwrap(), "PONG");
    let taken = secure.node.resident().saturating_sub(before);
    assert!(taken < 64 << 20, "{taken} bytes for strangers");
    // All of them are gone in time.
    for mut stranger in strangers {
        stranger.set_read_timeout(Some(LIMIT)).unwrap();
        let ended = stranger.read(&mut [0; 100]);
        assert!(ended.as_ref().is_ok() || ended.is_err_and(|error| error.kind() != ErrorKind::WouldBlock));
    }
}

#[test]
fn a_client_that_never_reads_is_closed_at_the_limit() {
    let ca = Authority::new(&directory("stalled"), "ca");
    let me = ca.sign("node");
    let limit = "normal 20mb 0 0";
    let flags = ["--tls-auth-clients", "no", "--client-output-buffer-limit"];
    let secure = start(&me, &ca, &[&flags[..], &limit.split(' ').collect::<Vec<_>>()].concat());
    let mut client = connect(secure.port, &ca.client(None));
    ask(&mut client, &format!("SET a {}", "x".repeat(1 << 20))).unwrap();
    let most: OwnedArgs = std::iter::once("MGET").chain(std::iter::repeat_n("a", 40)).collect();
    let before = secure.node.resident();
    let sent = client.write_all(&most.encoded().repeat(1000));
    let mut plain = secure.node.connect();
    let since = Instant::now();
    while plain.ask("CLIENT LIST").matches(" laddr=").count() > 1 {
        // One answer of 40 MB, plain and encrypted, in buffers that have grown; not a thousand.
        let grown = secure.node.resident().saturating_sub(before) >> 20;
        assert!(grown < 256, "{grown} MB");
        assert!(since.elapsed() < LIMIT, "it is still there; {sent:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
