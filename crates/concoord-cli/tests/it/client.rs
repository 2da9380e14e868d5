//! A minimal client for the wire protocol, without retries and redirects.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use concoord_auth::{Channel, Token};
use concoord_protocol::call::{Call, Outcome, SessionId, SessionPassword};
use concoord_protocol::limits::FRAME_BYTES_MAX;
use concoord_protocol::message::{
    Answer, ClientHello, Hello, PREAMBLE, Request, Status, Welcome, read_message, take_frame,
    write_frame,
};
use concoord_protocol::value::Value;
use concoord_test::SOON;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::tls_stream::{TlsStream, token};

pub(crate) struct Client {
    pub(crate) stream: TlsStream,
    pending: BytesMut,
    pub(crate) session: SessionId,
    pub(crate) password: SessionPassword,
    sequence: u64,
}

impl Client {
    /// Connects to a replica and opens a session.
    pub(crate) fn open(address: SocketAddr) -> Self {
        Self::open_as(address, "operator test")
    }

    /// Opens a session with a token that has this text.
    pub(crate) fn open_as(address: SocketAddr, identity: &str) -> Self {
        let mut client = Self::connect_as(address, identity);
        client.send(&Request::Open);
        client.password = client.await_answer(|answer| match answer {
            Answer::Password(password) => Some(password),
            _ => None,
        });
        client.session = client.await_answer(|answer| match answer {
            Answer::Opened(session) => Some(session),
            _ => None,
        });
        client
    }

    /// Closes the session.
    pub(crate) fn close(mut self) {
        self.send(&Request::Close(self.session));
        let session = self.session;
        self.await_answer(|answer| (answer == Answer::Closed(session)).then_some(()));
    }

    /// Connects to a replica. Repeats that until the replica accepts clients.
    pub(crate) fn connect(address: SocketAddr) -> Self {
        Self::connect_as(address, "operator test")
    }

    pub(crate) fn connect_as(address: SocketAddr, identity: &str) -> Self {
        let until = Instant::now() + SOON;
        loop {
            let mut client = Self::dial(address, &token(identity));
            match client.greet() {
                Welcome::Client { .. } => return client,
                other => assert!(Instant::now() < until, "{other:?}"),
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn dial(address: SocketAddr, token: &Token) -> Self {
        Self::on(TcpStream::connect(address).unwrap(), Channel::tls_client(token))
    }

    /// Uses a connection, which the other end may have opened.
    pub(crate) fn on(socket: TcpStream, channel: Channel) -> Self {
        Self {
            stream: TlsStream::new(socket, channel),
            password: SessionPassword::default(),
            pending: BytesMut::new(),
            session: SessionId(0),
            sequence: 0,
        }
    }

    pub(crate) fn greet(&mut self) -> Welcome {
        self.greet_with(&Hello::Client(ClientHello::default()))
    }

    pub(crate) fn greet_with(&mut self, hello: &Hello) -> Welcome {
        self.stream.write_all(&PREAMBLE).unwrap();
        self.send(hello);
        self.receive().expect("it is answered")
    }

    pub(crate) fn send<M: Serialize>(&mut self, message: &M) {
        self.try_send(message).unwrap();
    }

    /// For clients that the replica may disconnect meanwhile.
    pub(crate) fn try_send<M: Serialize>(&mut self, message: &M) -> io::Result<()> {
        let mut frame = BytesMut::new();
        write_frame(message, &mut frame);
        self.stream.write_all(&frame)
    }

    /// The next message; `None` at the end of the stream.
    pub(crate) fn receive<M: DeserializeOwned>(&mut self) -> Option<M> {
        let mut chunk = [0; 4096];
        loop {
            if let Some(frame) = take_frame(&mut self.pending, FRAME_BYTES_MAX).unwrap() {
                return Some(read_message(&frame).unwrap());
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(bytes) => self.pending.extend_from_slice(&chunk[..bytes]),
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no answer: {error}"),
            }
        }
    }

    pub(crate) fn await_answer<T>(&mut self, mut wanted: impl FnMut(Answer) -> Option<T>) -> T {
        loop {
            let answer = self.receive().expect("the connection stays open");
            if let Some(found) = wanted(answer) {
                return found;
            }
        }
    }

    /// Sends a call without waiting for its reply. Returns its number.
    pub(crate) fn ask(&mut self, method: &str) -> u64 {
        self.ask_with(method, Bytes::new())
    }

    pub(crate) fn ask_with(&mut self, method: &str, arguments: Bytes) -> u64 {
        self.sequence += 1;
        let call = Call {
            session: self.session,
            sequence: self.sequence,
            method: method.into(),
            arguments,
            ..Call::default()
        };
        self.send(&Request::Call(call));
        self.sequence
    }

    pub(crate) fn reply(&mut self, number: u64) -> Outcome {
        self.await_answer(|answer| match answer {
            Answer::Reply { sequence, outcome } if sequence == number => Some(outcome),
            _ => None,
        })
    }

    /// The next reply to any call.
    pub(crate) fn next_reply(&mut self) -> (u64, Outcome) {
        self.await_answer(|answer| match answer {
            Answer::Reply { sequence, outcome } => Some((sequence, outcome)),
            _ => None,
        })
    }

    pub(crate) fn increment(&mut self) {
        assert_eq!(self.call("increment"), Value::None);
    }

    pub(crate) fn value(&mut self) -> i64 {
        self.integer("getvalue")
    }

    pub(crate) fn integer(&mut self, method: &str) -> i64 {
        match self.call(method) {
            Value::Int(value) => value,
            other => panic!("{other:?} is no integer"),
        }
    }

    fn call(&mut self, method: &str) -> Value {
        let number = self.ask(method);
        match self.reply(number) {
            Outcome::Returned(bytes) => Value::decode(&bytes).unwrap(),
            other => panic!("{method}: {other:?}"),
        }
    }

    pub(crate) fn status(&mut self) -> Status {
        self.send(&Request::Status);
        self.await_answer(|answer| match answer {
            Answer::Status(status) => Some(*status),
            _ => None,
        })
    }
}
