//! A replica for tests. The test chooses its answers.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use concoord_auth::NO_TOKEN;
use concoord_protocol::call::{Call, Outcome, SessionId};
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{
    Answer, ClientHello, Hello, PREAMBLE, Request, Welcome, read_message, take_frame, write_frame,
};
use concoord_protocol::version::Version;
use concoord_protocol::view::ClusterId;

use crate::Value;
use crate::transport::listen_on_same_host;

/// Longer than any step of these tests, so that a test that waits in vain ends.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const SESSION: SessionId = SessionId(7);

/// Accepts the connections of clients.
pub(crate) struct ScriptedReplica {
    pub(crate) address: SocketAddr,
    streams_rx: Mutex<mpsc::Receiver<UnixStream>>,
}

/// The replica's end of a connection.
pub(crate) struct ClientConnection {
    pub(crate) hello: ClientHello,
    address: SocketAddr,
    stream: UnixStream,
    inbox: BytesMut,
    received: VecDeque<Request>,
}

impl ScriptedReplica {
    pub(crate) fn new() -> Self {
        // Clients use the Unix socket. The TCP socket only reserves the address.
        let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = reserved.local_addr().unwrap();
        let (listener, file) = listen_on_same_host(address).unwrap();
        listener.set_nonblocking(false).unwrap();
        let (streams_tx, streams_rx) = mpsc::channel();
        thread::spawn(move || {
            let _kept = (reserved, file);
            while let Ok((stream, _)) = listener.accept() {
                if streams_tx.send(stream).is_err() {
                    return;
                }
            }
        });
        Self { address, streams_rx: Mutex::new(streams_rx) }
    }

    pub(crate) fn stream(&self) -> UnixStream {
        let stream = self.streams_rx.lock().unwrap().recv_timeout(TIMEOUT).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Accepts the next client, and reads its hello.
    pub(crate) fn accept(&self) -> ClientConnection {
        let mut stream = self.stream();
        let mut preamble = [0; NO_TOKEN.len() + PREAMBLE.len()];
        stream.read_exact(&mut preamble).unwrap();
        assert_eq!(preamble[..], [&NO_TOKEN[..], &PREAMBLE].concat());
        let mut connection = ClientConnection {
            hello: ClientHello::default(),
            address: self.address,
            stream,
            inbox: BytesMut::new(),
            received: VecDeque::new(),
        };
        let frame = connection.frame().unwrap();
        let Hello::Client(hello) = read_message(&frame).unwrap() else { panic!("no client") };
        connection.hello = hello;
        connection
    }

    /// Accepts the next client, and welcomes it as the leader.
    pub(crate) fn welcome(&self) -> ClientConnection {
        let mut connection = self.accept();
        connection.welcome(self.address, &[self.address], 10_000);
        connection
    }

    /// Accepts the next client, and opens a session.
    pub(crate) fn open(&self) -> ClientConnection {
        let mut connection = self.welcome();
        assert_eq!(connection.receive(), Some(Request::Open));
        connection.send(&Answer::Opened(SESSION));
        connection
    }

    /// Accepts the next client, with a session timeout of 300 ms. Answers its first call and three
    /// keep-alives, and closes the connection.
    pub(crate) fn serve_idle_client(&self) {
        let mut connection = self.accept();
        connection.welcome(self.address, &[self.address], 300);
        assert_eq!(connection.receive(), Some(Request::Open));
        connection.send(&Answer::Opened(SESSION));
        let call = connection.receive_call();
        connection.reply(&call);
        for _ in 0..3 {
            assert_eq!(connection.receive(), Some(Request::KeepAlive(SESSION)));
            connection.send(&Answer::Alive(SESSION));
        }
    }
}

impl ClientConnection {
    pub(crate) fn welcome(&mut self, leader: SocketAddr, members: &[SocketAddr], timeout_ms: u64) {
        self.send(&Welcome::Client {
            cluster: ClusterId(1),
            replica: self.address.into(),
            leader: Some(leader.into()),
            members: members.iter().copied().map(Into::into).collect(),
            class: "Counter".into(),
            session_timeout_ms: timeout_ms,
            version: Version::default(),
        });
    }

    pub(crate) fn send<M: serde::Serialize>(&mut self, message: &M) {
        let mut bytes = BytesMut::new();
        write_frame(message, &mut bytes);
        self.stream.write_all(&bytes).unwrap();
    }

    /// Returns the number of a call as its result.
    pub(crate) fn reply(&mut self, call: &Call) {
        let outcome = Outcome::Returned(Value::Int(call.sequence as i64).encode().unwrap());
        self.send(&Answer::Reply { sequence: call.sequence, outcome });
    }

    /// Returns the next request other than a deadline; `None` if the client has closed the connection.
    pub(crate) fn receive(&mut self) -> Option<Request> {
        if self.received.is_empty() {
            let frame = self.frame()?;
            self.received.push_back(read_message(&frame).unwrap());
        }
        match self.received.pop_front() {
            Some(Request::Deadline(..)) => self.receive(),
            request => request,
        }
    }

    /// Returns the next call. Answers keep-alives before it.
    pub(crate) fn receive_call(&mut self) -> Call {
        loop {
            match self.receive() {
                Some(Request::Call(call)) => return call,
                Some(Request::KeepAlive(id)) => self.send(&Answer::Alive(id)),
                Some(Request::Acknowledge { .. }) => {}
                other => panic!("expected a call, not {other:?}"),
            }
        }
    }

    /// Serves the client until it closes the connection. Returns the session that it closed.
    pub(crate) fn serve(mut self) -> Option<SessionId> {
        let mut closed = None;
        while let Some(request) = self.receive() {
            match request {
                Request::Open => self.send(&Answer::Opened(SESSION)),
                Request::Call(call) => self.reply(&call),
                Request::KeepAlive(id) => self.send(&Answer::Alive(id)),
                Request::Acknowledge { .. } => {}
                Request::Close(id) => closed = Some(id),
                Request::Cancel(_)
                | Request::Interface(_)
                | Request::Status
                | Request::Admin(_)
                | Request::ClassNames
                | Request::Disk
                | Request::Retention
                | Request::Quotas
                | Request::History
                | Request::Activity
                | Request::Differences
                | Request::Host
                | Request::Tokens
                | Request::Storage
                | Request::Deadline(..)
                | Request::Window
                | Request::ReadAtFollowers
                | Request::Events(..)
                | Request::CancelEvents(_)
                | Request::Keys(_)
                | Request::Tables(_)
                | Request::TryCode(_)
                | Request::LastCheckpoint
                | Request::Backup => {
                    panic!("not part of this script")
                }
            }
        }
        closed
    }

    fn frame(&mut self) -> Option<bytes::Bytes> {
        loop {
            if let Some(frame) = take_frame(&mut self.inbox, FRAME_BYTES_MAX).unwrap() {
                return Some(frame);
            }
            let mut room = vec![0; 64 << 10];
            match self.stream.read(&mut room) {
                Ok(0) => return None,
                Ok(count) => self.inbox.extend_from_slice(&room[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("the client sends nothing: {error}"),
            }
        }
    }
}
