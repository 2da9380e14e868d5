//! Substitutes for AWS: moto's server, and a server that returns what a test wants.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use concoord_test::{Need, SOON, lacks, venv_python};

pub(crate) const ID: &str = "AKIDEXAMPLE";
pub(crate) const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";

/// Environment variables with which a program uses this server as AWS, and no other AWS settings.
pub(crate) fn environment(address: SocketAddr) -> Vec<(String, String)> {
    let mut env = bare_environment(address);
    env.push(("AWS_ACCESS_KEY_ID".into(), ID.into()));
    env.push(("AWS_SECRET_ACCESS_KEY".into(), SECRET.into()));
    env
}

/// Environment variables with which a program uses this server as AWS, but has no keys.
pub(crate) fn bare_environment(address: SocketAddr) -> Vec<(String, String)> {
    let url = format!("http://{address}");
    // Programs treat an empty variable like a missing one.
    let mut env: BTreeMap<String, String> = std::env::vars()
        .filter(|(name, _)| name.starts_with("AWS_") || name.to_lowercase().ends_with("_proxy"))
        .map(|(name, _)| (name, String::new()))
        .collect();
    env.insert("AWS_ENDPOINT_URL".into(), url);
    env.insert("AWS_EC2_METADATA_DISABLED".into(), "true".into());
    env.insert("HOME".into(), "/nowhere".into());
    env.insert("XDG_CONFIG_HOME".into(), "/nowhere".into());
    env.into_iter().collect()
}

/// The Python of the current virtual environment, if it has moto. Otherwise the test is skipped.
pub(crate) fn python() -> Option<PathBuf> {
    if lacks(&[Need::Modules("moto, flask, flask_cors, botocore")]) { None } else { venv_python() }
}

/// A received HTTP request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: String,
    /// Path and query.
    pub(crate) target: String,
    /// With names in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
    pub(crate) at: Instant,
}

/// Sends a request and returns the response with its head.
pub(crate) fn exchange(address: SocketAddr, method: &str, target: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    // Moto recognizes the service by the scope of the signature.
    write!(
        stream,
        "{method} {target} HTTP/1.1\r\nHost: route53.amazonaws.com\r\nConnection: close\r\n\
         Authorization: AWS4-HMAC-SHA256 Credential={ID}/20261122/us-east-1/route53/aws4_request, \
         SignedHeaders=host, Signature=0\r\nContent-Type: text/xml\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

/// Moto's server. It keeps hosted zones in memory and does not check signatures.
pub(crate) struct Moto {
    pub(crate) address: SocketAddr,
    child: Child,
}

impl Moto {
    pub(crate) fn start() -> Option<Self> {
        Self::with(&[])
    }

    /// Starts the server with additional options.
    pub(crate) fn with(options: &[&str]) -> Option<Self> {
        let mut child = Command::new(python()?)
            .args(["-m", "moto.server", "-H", "127.0.0.1", "-p", "0"])
            .args(options)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (line_tx, output) = channel();
        let lines = BufReader::new(child.stderr.take().unwrap()).lines();
        thread::spawn(move || {
            // Reads to the end, so that the server never blocks on a full pipe.
            for line in lines.map_while(Result::ok) {
                line_tx.send(line).unwrap_or(());
            }
        });
        let address = loop {
            let line = output.recv_timeout(SOON).expect("moto's server starts");
            if let Some((_, address)) = line.split_once("Running on http") {
                break address.trim_start_matches(['s', ':', '/']).trim().parse().unwrap();
            }
        };
        Some(Self { address, child })
    }

    /// Creates a hosted zone. Returns its id.
    pub(crate) fn zone(&self, name: &str) -> String {
        self.create_zone(name, "")
    }

    /// Creates a private hosted zone. Returns its id.
    pub(crate) fn private_zone(&self, name: &str) -> String {
        let rest = "<HostedZoneConfig><PrivateZone>true</PrivateZone></HostedZoneConfig>\
                    <VPC><VPCId>vpc-1</VPCId><VPCRegion>us-east-1</VPCRegion></VPC>";
        self.create_zone(name, rest)
    }

    fn create_zone(&self, name: &str, rest: &str) -> String {
        let body = format!(
            "<CreateHostedZoneRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
             <Name>{name}</Name><CallerReference>{name}{}</CallerReference>{rest}\
             </CreateHostedZoneRequest>",
            rest.len()
        );
        let reply = exchange(self.address, "POST", "/2013-04-01/hostedzone", &body);
        between(&reply, "<Id>/hostedzone/", "</Id>").unwrap_or_else(|| panic!("{reply}")).to_owned()
    }

    /// The sorted values of the records with this name and type.
    pub(crate) fn values(&self, zone: &str, name: &str, kind: &str) -> Vec<String> {
        let target = format!("/2013-04-01/hostedzone/{zone}/rrset");
        let reply = exchange(self.address, "GET", &target, "");
        let is = |set: &&str| {
            set.contains(&format!("<Name>{name}.</Name>"))
                && set.contains(&format!("<Type>{kind}</Type>"))
        };
        let sets: Vec<&str> = reply.split("<ResourceRecordSet>").collect();
        let set = sets.into_iter().find(is).unwrap_or_default();
        let values = set.split("<Value>").skip(1).filter_map(|rest| rest.split("</Value>").next());
        let mut values: Vec<_> = values.map(|value| value.replace("&quot;", "\"")).collect();
        values.sort();
        values
    }

    /// Writes a record, as other programs do.
    pub(crate) fn put(&self, zone: &str, name: &str, kind: &str, value: &str) {
        Self::put_at(self.address, zone, name, kind, value);
    }

    pub(crate) fn put_at(address: SocketAddr, zone: &str, name: &str, kind: &str, value: &str) {
        let value = format!("<ResourceRecord><Value>{value}</Value></ResourceRecord>");
        let rest = format!("<TTL>300</TTL><ResourceRecords>{value}</ResourceRecords>");
        Self::upsert(address, zone, name, kind, &rest);
    }

    /// Creates an alias of type A, as for a load balancer.
    pub(crate) fn put_alias(&self, zone: &str, name: &str) {
        let rest = "<AliasTarget><HostedZoneId>Z1</HostedZoneId><DNSName>elsewhere.example</DNSName>\
                    <EvaluateTargetHealth>false</EvaluateTargetHealth></AliasTarget>";
        Self::upsert(self.address, zone, name, "A", rest);
    }

    fn upsert(address: SocketAddr, zone: &str, name: &str, kind: &str, rest: &str) {
        let body = format!(
            "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
             <ChangeBatch><Changes><Change><Action>UPSERT</Action><ResourceRecordSet>\
             <Name>{name}</Name><Type>{kind}</Type>{rest}</ResourceRecordSet></Change>\
             </Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
        );
        let target = format!("/2013-04-01/hostedzone/{zone}/rrset/");
        let reply = exchange(address, "POST", &target, &body);
        assert!(reply.starts_with("HTTP/1.1 200"), "{reply}");
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        self.child.kill().unwrap_or_default();
        self.child.wait().map(drop).unwrap_or_default();
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

/// How the server handles a request.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    /// Returns a status and a body.
    Respond(u16, String),
    /// Forwards the request to another server.
    Pass(SocketAddr),
    /// Accepts `CONNECT` as a proxy does, and passes bytes to this server and back.
    Tunnel(SocketAddr),
    /// Sends nothing and keeps the connection open.
    Hang,
    /// Sends a part of the response and closes the connection.
    Break,
    /// Sends an endless response.
    Flood,
}

/// An error response in the format of AWS.
pub(crate) fn error(status: u16, code: &str, message: &str) -> Answer {
    Answer::Respond(
        status,
        format!(
            "<?xml version=\"1.0\"?><ErrorResponse xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
             <Error><Type>Sender</Type><Code>{code}</Code><Message>{message}</Message></Error>\
             <RequestId>1</RequestId></ErrorResponse>"
        ),
    )
}

/// A server that answers as a test wants, and records the requests.
pub(crate) struct Aws {
    pub(crate) address: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Aws {
    /// `answer` receives the request and the number of earlier ones.
    pub(crate) fn start(answer: impl FnMut(&Request, usize) -> Answer + Send + 'static) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let (recorded, answer) = (Arc::clone(&requests), Arc::new(Mutex::new(answer)));
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (recorded, answer) = (Arc::clone(&recorded), Arc::clone(&answer));
                thread::spawn(move || {
                    let Some(request) = read(&stream) else { return };
                    let before = {
                        let mut recorded = recorded.lock().unwrap();
                        recorded.push(request.clone());
                        recorded.len() - 1
                    };
                    let answer = (answer.lock().unwrap())(&request, before);
                    perform(answer, &request, stream);
                });
            }
        });
        Self { address, requests }
    }

    /// The requests received so far.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }
}

fn read(stream: &TcpStream) -> Option<Request> {
    let mut lines = BufReader::new(stream);
    let mut line = || {
        let mut line = String::new();
        lines.read_line(&mut line).ok()?;
        Some(line.trim_end().to_owned())
    };
    let first = line()?;
    let mut words = first.split(' ');
    let (method, target) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = line()?.split_once(':') {
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = vec![0; length];
    lines.read_exact(&mut body).ok()?;
    let body = String::from_utf8(body).unwrap();
    Some(Request { method, target, headers, body, at: Instant::now() })
}

/// The client may have disconnected already.
fn perform(answer: Answer, request: &Request, mut stream: TcpStream) {
    let head = |status: u16, length: usize| {
        format!(
            "HTTP/1.1 {status} Whatever\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        )
    };
    let done = match answer {
        Answer::Respond(status, body) => {
            stream.write_all(format!("{}{body}", head(status, body.len())).as_bytes())
        }
        Answer::Pass(to) => {
            let reply = exchange(to, &request.method, &request.target, &request.body);
            stream.write_all(reply.as_bytes())
        }
        Answer::Tunnel(to) => {
            let mut server = TcpStream::connect(to).unwrap();
            let (mut from, mut to) = (stream.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            let accepted = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
            accepted.and_then(|()| io::copy(&mut server, &mut stream).map(drop))
        }
        // Until the client closes the connection.
        Answer::Hang => stream.read_to_end(&mut Vec::new()).map(drop),
        Answer::Break => stream.write_all(format!("{}<half", head(200, 1000)).as_bytes()),
        Answer::Flood => {
            let piece = [b' '; 1 << 16];
            let begun = stream.write_all(head(200, 1 << 30).as_bytes());
            begun.and_then(|()| (0..1 << 14).try_for_each(|_| stream.write_all(&piece)))
        }
    };
    done.unwrap_or(());
}
