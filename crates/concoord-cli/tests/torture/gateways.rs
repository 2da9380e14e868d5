//! Two gateways that are killed all the time, and an HTTP client that repeats each call with its
//! idempotency key until it has the result. So the history has no unknown outcome that could hide a
//! call that has run twice.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use concoord::Value;
use concoord_auth::{Credentials, Identity, KeyStore, Right, Rights, Token};
use concoord_test::Random;

const ADDRESSES: [&str; 2] = ["127.0.0.1:8140", "127.0.0.1:8141"];

const KILL_INTERVAL: Duration = Duration::from_millis(400);

/// How long the next kill waits at most until a gateway has served a client. On a busy machine, none
/// might get that far otherwise.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a client has got a result or a position since the last kill.
static HAS_SERVED: AtomicBool = AtomicBool::new(false);

/// How long one attempt may take, and all attempts together.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The problems after which a client repeats its call. A key rotation makes a token invalid.
const TEMPORARY: [&str; 4] = ["unavailable", "unknown-outcome", "in-progress", "invalid-token"];

/// Starts the gateways, and kills and restarts them in turn until the run ends.
pub(crate) fn start(bootstrap: String) {
    thread::spawn(move || {
        let mut gateways = ADDRESSES.map(|address| spawn(&bootstrap, address));
        for nth in (0..ADDRESSES.len()).cycle() {
            let end = Instant::now() + START_TIMEOUT;
            thread::sleep(KILL_INTERVAL);
            while !HAS_SERVED.swap(false, Relaxed) && Instant::now() < end {
                thread::sleep(KILL_INTERVAL);
            }
            gateways[nth].kill().expect("the gateway is a child");
            gateways[nth].wait().expect("the gateway is a child");
            gateways[nth] = spawn(&bootstrap, ADDRESSES[nth]);
        }
    });
}

fn spawn(bootstrap: &str, address: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_concoord"));
    command.args(["gateway", "-b", bootstrap, "--listen", address, "--timeout", "1"]);
    command.stdout(Stdio::null()).spawn().expect("the program is built")
}

/// Calls `add` exactly once, through any gateway.
pub(crate) fn add(key: i64, by: i64, random: &mut Random) -> Result<Value, String> {
    let idempotency_key = format!("{:x}", getrandom::u64().expect("the system has random numbers"));
    let body = format!("[{key}, {by}]");
    let end = Instant::now() + CALL_TIMEOUT;
    while Instant::now() < end {
        let request = format!(
            "POST /v1/call/FetchAdd/add HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Authorization: Bearer {}\r\nIdempotency-Key: {idempotency_key}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            *token().to_text(),
            body.len()
        );
        let reply = exchange(ADDRESSES[random.below(2) as usize], &request).unwrap_or_default();
        // A killed gateway sends nothing, or a part. One in eight replies is lost on purpose.
        let json = reply.split_once("\r\n\r\n").map(|(_, body)| body.parse::<serde_json::Value>());
        if let Some(Ok(json)) = json.filter(|_| random.below(8) > 0) {
            if let Some(result) = json["result"].as_i64() {
                HAS_SERVED.store(true, Relaxed);
                return Ok(Value::Int(result));
            }
            if !TEMPORARY.iter().any(|name| json["type"] == format!("urn:concoord:{name}")) {
                return Err(reply);
            }
        }
        thread::sleep(Duration::from_millis(5));
    }
    Err(format!("no result within {CALL_TIMEOUT:?}"))
}

/// Reads server-sent events at any gateway until the stream ends, or `take` returns false. That gets the
/// id of each, and the data if it is an event of the object.
pub(crate) fn read_events(
    path: &str,
    last_id: Option<u64>,
    random: &mut Random,
    mut take: impl FnMut(u64, Option<serde_json::Value>) -> bool,
) -> io::Result<()> {
    let resumed = last_id.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
    // This version has no chunks.
    let request = format!(
        "GET {path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n{resumed}\r\n",
        *token().to_text()
    );
    let mut stream = TcpStream::connect(random.choose(&ADDRESSES))?;
    stream.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let (mut id, mut data, mut has_type) = (None, None, false);
    for line in BufReader::new(stream).lines() {
        let line = line?;
        assert!(!line.contains("urn:concoord:events-lost"), "{line}");
        // A killed gateway may send a part of an event. Only an empty line completes it.
        match line.split_once(": ") {
            Some(("id", text)) => id = text.parse().ok(),
            Some(("data", text)) => data = text.parse().ok(),
            Some(("event", _)) => has_type = true,
            None if line.is_empty() => {
                let is_event = !std::mem::take(&mut has_type);
                let data = data.take().filter(|_| is_event);
                let Some(id) = id.take() else { continue };
                HAS_SERVED.store(true, Relaxed);
                if !take(id, data) {
                    break;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Signs a token with the present key.
fn token() -> Token {
    let keys = KeyStore::load(&Credentials::find(None).path()).expect("the run has a key");
    let rights = Rights::default().with(Right::Call, "*".parse().expect("a valid pattern"));
    let identity =
        Identity::Client { name: "http".into(), rights, cluster: None, issued: None, until: None };
    Token::sign(keys.ring().primary(), &identity).expect("a valid identity")
}

fn exchange(address: &str, request: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    Ok(reply)
}
