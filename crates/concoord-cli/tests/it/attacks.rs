//! Attacks on a replica, by strangers and by holders of a token for something else.
//!
//! Other tests cover forged backups (`backups.rs`), false addresses of newcomers (`membership.rs`),
//! and attacks on the worker (in the Python package).

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

use bytes::{Bytes, BytesMut};
use concoord::proxy::Counter;
use concoord_auth::tls::server_config;
use concoord_auth::{Channel, ClusterKey, Identity, KeyRing, Token};
use concoord_core::builtin::{lock, map};
use concoord_core::peer::PeerMessage;
use concoord_protocol::call::{
    Call, CallId, Guard, ObjectName, Outcome, Refusal, SessionId, SessionPassword,
};
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::limits::{ARGUMENT_BYTES_MAX, CONNECTIONS_MAX};
use concoord_protocol::message::{
    AdminRequest, AdminResponse, Answer, ClientHello, Hello, KeyChange, MemberSelector, PREAMBLE,
    PeerHello, Purpose, Request, Welcome, write_frame,
};
use concoord_protocol::operation::Operation;
use concoord_protocol::view::{ClusterId, Member, ReplicaId, View};
use concoord_test::until;
use socket2::{Domain, Socket, Type};

use crate::client::Client;
use crate::processes::{Host, Replica, concoord, raise_file_limit};
use crate::threads::Relay;
use crate::tls_stream::{TlsStream, assert_plain_bytes_are_refused, exchange, token};

/// The most powerful token that a program can have.
const MALLORY: &str = "client mallory; admin *";

fn view(replica: &Replica) -> View {
    replica.status().unwrap().view.unwrap()
}

fn peer_hello(purpose: Purpose, view: Option<&View>) -> PeerHello {
    PeerHello {
        embedded: Vec::new(),
        member: Member::new(ReplicaId(66), ([127, 0, 0, 66], 14000).into()),
        view_id: view.map(View::id),
        class: Counter::CLASS.into(),
        fingerprint: Fingerprint::default(),
        purpose,
    }
}

/// Sends a peer's hello and a message: without TLS, with the key of another cluster, and with a
/// client's token. Each must be refused, and the cluster must stay as it is.
fn pose_as_peer(replica: &Replica, hello: &PeerHello, message: &PeerMessage) {
    let before = view(replica);
    let mut bytes = BytesMut::from(&PREAMBLE[..]);
    write_frame(&Hello::Peer(hello.clone()), &mut bytes);
    write_frame(message, &mut bytes);
    assert_plain_bytes_are_refused(replica.address, &bytes);

    let foreign = Token::sign(&ClusterKey::generate(), &Identity::Replica).unwrap();
    let mut stream = Client::dial(replica.address, &foreign).stream;
    stream.write_all(&bytes).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::PermissionDenied);

    let mut client = Client::dial(replica.address, &token(MALLORY));
    client.stream.write_all(&bytes).unwrap();
    assert!(matches!(client.receive(), Some(Welcome::Denied(_))));
    assert_eq!(client.receive::<Welcome>(), None);
    assert_eq!(view(replica), before);
}

/// A snapshot contains pickles, so it can run code.
#[test]
fn only_a_replica_can_open_a_connection_for_a_snapshot() {
    let replica = Host::new().start(&[]);
    let hello = peer_hello(Purpose::Snapshot, None);
    pose_as_peer(&replica, &hello, &PeerMessage::Leave);
    let welcome = Client::dial(replica.address, &token("replica")).greet_with(&Hello::Peer(hello));
    assert!(matches!(welcome, Welcome::Peer { .. }), "{welcome:?}");
}

#[test]
fn false_peer_can_not_become_a_member() {
    let hello = peer_hello(Purpose::Stream, None);
    pose_as_peer(&Host::new().start(&[]), &hello, &PeerMessage::Join(hello.member.clone()));
}

#[test]
fn false_peer_can_not_make_a_replica_discard_its_data() {
    let host = Host::new();
    let replica = host.start_durable(&[]);
    Client::open(replica.address).increment();
    let hello = peer_hello(Purpose::Stream, None);
    let mut without_it = View { recovery_epoch: 9, number: 99, ..view(&replica) };
    without_it.members[0].0 = hello.member.clone();
    pose_as_peer(&replica, &hello, &PeerMessage::Removed(without_it));
    assert_eq!(Client::open(replica.address).value(), 1);
}

#[test]
fn unused_replica_ignores_the_greeting_of_a_false_cluster() {
    let replica = Host::new().start(&[]);
    let other = View { cluster: ClusterId(66), ..view(&replica) };
    pose_as_peer(&replica, &peer_hello(Purpose::Greet, Some(&other)), &PeerMessage::Leave);
}

/// A forged DNS answer would lead them there.
#[test]
fn replica_and_client_send_nothing_to_an_impostor() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let config = server_config(&KeyRing::new(ClusterKey::generate(), Vec::new()));
    let impostor = thread::spawn(move || {
        for socket in listener.incoming() {
            let mut stream = TlsStream::new(socket.unwrap(), Channel::tls_server(config.clone()));
            assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
            stream.flush().unwrap_or(());
        }
    });
    let replica = Host::new().spawn(&["-b", &address]);
    until("it says what to do", || replica.log().contains("it has none of this replica's keys"));
    assert!(matches!(Counter::connect(&address), Err(concoord::Error::Denied(_))));
    assert!(!impostor.is_finished());
}

#[test]
fn client_can_not_use_the_session_of_another_one() {
    let replica = Host::new().start(&[]);
    let mut victim = Client::open_as(replica.address, "client web; call *");
    let session = victim.session;
    let call = Call { session, sequence: 1, method: "increment".into(), ..Call::default() };
    let requests = [
        Request::Close(session),
        Request::Cancel(CallId { session, sequence: 1 }),
        Request::Call(call),
        Request::KeepAlive(session),
        Request::Acknowledge { session, acked: 9, received: Vec::new() },
    ];
    for identity in [MALLORY, "client web; call *"] {
        for request in &requests {
            let mut attacker = Client::open_as(replica.address, identity);
            attacker.send(request);
            assert_eq!(attacker.receive::<Answer>(), None, "{request:?}");
        }
    }
    assert_eq!(victim.value(), 0);
}

#[test]
fn session_is_resumed_only_with_its_password_and_its_client_name() {
    let [first, second, _third] = Host::new().three();
    let victim = Client::open_as(first.address, "client web");
    let session = Some((view(&first).cluster, victim.session));
    for (identity, password, is_accepted) in [
        ("client web", SessionPassword::default(), false),
        ("client web", Client::open_as(first.address, "client web").password, false),
        (MALLORY, victim.password, false),
        ("client web; read *", victim.password, true),
    ] {
        let hello = Hello::Client(ClientHello { session, password, ..ClientHello::default() });
        let welcome = Client::dial(second.address, &token(identity)).greet_with(&hello);
        assert_eq!(matches!(welcome, Welcome::Client { .. }), is_accepted, "{welcome:?}");
    }
}

/// A replica that lags behind a restore lacks the secret for the passwords of later sessions.
#[test]
fn session_of_a_later_epoch_is_sent_to_another_replica() {
    let replica = Host::new().start(&[]);
    let present = Client::open(replica.address).session;
    let session = Some((view(&replica).cluster, SessionId(present.0 + (1 << 32))));
    let hello = Hello::Client(ClientHello { session, ..ClientHello::default() });
    let welcome = Client::dial(replica.address, &token("client web")).greet_with(&hello);
    assert!(matches!(welcome, Welcome::NotYet(_)), "{welcome:?}");
}

#[test]
fn client_can_not_make_the_requests_of_an_operator() {
    let replica = Host::new().start(&[]);
    let mut client = Client::connect_as(replica.address, MALLORY);
    for request in [
        Request::Backup,
        Request::Admin(AdminRequest::ForceSolo),
        Request::Admin(AdminRequest::Add(([127, 0, 0, 66], 22).into())),
        Request::Admin(AdminRequest::Remove(MemberSelector::Address(replica.address.into()))),
        Request::Keys(KeyChange::Remove("00000000".into())),
    ] {
        client.send(&request);
        let answer = client.receive();
        let Some(Answer::Admin(AdminResponse::Refused(text))) = answer else {
            panic!("{answer:?}")
        };
        assert!(text.starts_with("client mallory is not an operator"), "{text}");
    }
}

fn is_allowed(address: SocketAddr, rights: &str, call: Call) -> bool {
    let mut client = Client::open_as(address, &format!("client web; {rights}"));
    client.send(&Request::Call(Call { session: client.session, sequence: 1, ..call }));
    let outcome = client.reply(1);
    client.close();
    !matches!(outcome, Outcome::Refused(Refusal::Denied(_)))
}

fn call(class: &str, name: &str, method: &str) -> Call {
    let object = ObjectName { class: class.into(), name: name.into() };
    Call { object, method: method.into(), ..Call::default() }
}

/// The server lists for such a token under a number of its own, and filters the reply.
#[test]
fn list_shows_no_unreadable_name_whichever_numbers_the_calls_have() {
    let replica = Host::new().start(&[]);
    let mut client = Client::open_as(replica.address, "client web; read hits");
    let session = client.session;
    let (list, read) = (call("", "", "__concoordobjects__"), call("", "hits", "getvalue"));
    let logged = Call { received: vec![1], ..list.clone() };
    let own = 1 << 63;
    for (sequence, call) in [
        (1, &read),
        (1, &list),
        (1, &list),
        (own | 2, &read),
        (2, &list),
        (own, &list),
        (3, &logged),
    ] {
        client.send(&Request::Call(Call { session, sequence, ..call.clone() }));
    }
    loop {
        let Some(Answer::Reply { sequence, outcome }) = client.receive() else {
            panic!("no reply")
        };
        // The default object exists, and the token may not read it.
        assert!(!format!("{outcome:?}").contains("Counter"), "{outcome:?}");
        if sequence == 3 {
            assert_eq!(outcome, Outcome::Returned(Bytes::from_static(&[0x80])));
            break;
        }
    }
}

#[test]
fn leader_and_follower_allow_only_the_calls_that_the_token_names() {
    let [leader, follower, _third] = Host::new().three();
    for (rights, class, name, method, expected) in [
        ("read *", "", "", "getvalue", true),
        ("read *", "", "", "increment", false),
        ("read *", "", "new", "__concoordcreate__", false),
        ("read *", "", "", "__concoordobjects__", true),
        ("read .*", "", "", "__concoordobjects__", true),
        ("read .*", "", "", "__concoordclasses__", false),
        ("read Counter/*", "", "", "__concoordheld__", false),
        ("read hits", "", "hits", "__concoordwatch__", true),
        ("read hits", "", "other", "__concoorddescribe__", false),
        ("call hits.*", "", "hits", "getvalue", true),
        ("call hits.*", "", "hits2", "increment", false),
        ("call hits.inc*", "", "hits", "increment", true),
        ("call hits.inc*", "", "hits", "decrement", false),
        ("call Counter/*", "", "", "increment", true),
        ("call Counter/*", lock::CLASS, "a", "acquire", false),
        ("call Lock/*", lock::CLASS, "a", "acquire", true),
        ("call *", "", "", "__concoordinit__", false),
        ("call *", "", "hits", "__concoordremove__", false),
        ("admin hits", "", "hits", "__concoordinit__", true),
        ("admin *", "", "", Operation::Revoke.method(), false),
        ("admin *", "", "", Operation::GetCode.method(), false),
        ("admin *", "", "", Operation::Upgrade.method(), false),
    ] {
        for replica in [&leader, &follower] {
            let found = is_allowed(replica.address, rights, call(class, name, method));
            assert_eq!(found, expected, "{rights}: {class}/{name}.{method}");
        }
    }
    let guard = Some(Box::new(Guard { object: call(lock::CLASS, "a", "").object, token: 1 }));
    let guarded = Call { guard, ..call("", "hits", "increment") };
    assert!(!is_allowed(leader.address, "call hits", guarded.clone()));
    assert!(is_allowed(leader.address, "call hits; call a", guarded));
}

#[test]
fn client_can_not_fill_the_state_through_an_object_without_a_right() {
    let replica = Host::new().start(&[]);
    let arguments = Bytes::from(vec![0; ARGUMENT_BYTES_MAX]);
    let put = Call { arguments, ..call(map::CLASS, "large", "put") };
    assert!(!is_allowed(replica.address, "call Counter/*", put));
    assert_eq!(replica.status().unwrap().calls, 0);
}

#[test]
fn recorded_connection_has_no_effect_at_any_replica() {
    let replicas = Host::new().three();
    let mut client = Client::dial(replicas[0].address, &token(MALLORY));
    client.stream.recorded = Some(Vec::new());
    client.greet();
    client.send(&Request::Open);
    client.await_answer(|answer| matches!(answer, Answer::Opened(_)).then_some(()));
    let recorded = client.stream.recorded.unwrap();
    assert!(!recorded.windows(7).any(|bytes| bytes == b"mallory"));
    for replica in &replicas {
        exchange(TlsStream::connect(replica.address).unwrap().socket, &recorded);
        assert!(replica.log().contains("cannot decrypt"), "{}", replica.log());
    }
    assert!(replicas[0].status().unwrap().sessions <= 1);
}

/// A relay can lead a connection to another replica. But the welcome reveals that, and the relay
/// can't add anything.
#[test]
fn relay_between_two_replicas_can_not_inject_messages() {
    let replica = Host::new().start(&[]);
    let relay = Relay::to(replica.address);
    let mut peer = Client::dial(relay.address, &token("replica"));
    let welcome = peer.greet_with(&Hello::Peer(peer_hello(Purpose::Stream, None)));
    assert!(matches!(welcome, Welcome::Peer { member, .. } if member.address == replica.address));
    // A genuine record of another connection.
    let mut other = Client::connect_as(replica.address, MALLORY);
    other.stream.recorded = Some(Vec::new());
    other.send(&PeerMessage::Leave);
    peer.stream.socket.write_all(&other.stream.recorded.unwrap()).unwrap();
    let error = peer.stream.read(&mut [0]).unwrap_err();
    assert!(error.to_string().contains("BadRecordMac"), "{error}");
}

/// The tests of `concoord-auth` refuse TLS 1.2.
#[test]
fn valid_token_without_tls_is_refused() {
    let replica = Host::new().start(&[]);
    for first in [token("operator test").wire(), &concoord_auth::NO_TOKEN] {
        let mut bytes = BytesMut::from(&[first, &PREAMBLE].concat()[..]);
        write_frame(&Hello::Client(ClientHello::default()), &mut bytes);
        assert_plain_bytes_are_refused(replica.address, &bytes);
    }
}

#[test]
fn expired_token_is_refused() {
    let replica = Host::new().start(&[]);
    let welcome = Client::dial(replica.address, &token("client web; until 2020-01-01")).greet();
    assert!(matches!(welcome, Welcome::Denied(text) if text.contains("has expired (client web")));
}

#[test]
fn revoked_client_is_disconnected_and_can_not_resume_even_after_a_restart() {
    let host = Host::new();
    let mut replicas = host.three_durable();
    let mut client = Client::open_as(replicas[1].address, MALLORY);
    let hello = Hello::Client(ClientHello {
        session: Some((view(&replicas[1]).cluster, client.session)),
        password: client.password,
        ..ClientHello::default()
    });
    let revoke = ["key", "revoke", "mallory", "-b", &replicas[0].address.to_string()];
    assert!(concoord(&revoke).output().unwrap().status.success());
    while client.receive::<Answer>().is_some() {}
    replicas.iter_mut().for_each(Replica::kill);
    for replica in &replicas.map(Replica::respawn).map(Replica::wait_until_serving) {
        // After a read, the replica has applied the whole log.
        assert_eq!(Client::open_as(replica.address, "client web; read *").value(), 0);
        let welcome = Client::dial(replica.address, &token(MALLORY)).greet_with(&hello);
        assert!(matches!(welcome, Welcome::Denied(text) if text.contains("was revoked")));
    }
}

#[test]
fn web_page_can_not_read_metrics_under_its_own_name() {
    let host = Host::new();
    let metrics = SocketAddr::from((host.ip, 9100));
    let replica = host.start(&["--metrics", &metrics.to_string()]);
    let get = |address, path| {
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n");
        String::from_utf8(exchange(TcpStream::connect(address).unwrap(), request.as_bytes()))
            .unwrap()
    };
    assert!(get(replica.address, "/").starts_with("HTTP/1.1 403"));
    assert!(get(replica.address, "/metrics").starts_with("HTTP/1.1 403"));
    assert!(get(replica.address, "/readyz").ends_with("\r\n\r\nok\n"));
    assert!(get(metrics, "/metrics").contains("concoord_leader 1"));
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn client_that_uses_its_quota_of_connections_leaves_room_for_others() {
    raise_file_limit();
    let replica = Host::new().start(&[]);
    let mallory = token(MALLORY);
    let mut connections = Vec::new();
    let refusal = loop {
        let mut client = Client::dial(replica.address, &mallory);
        match client.greet() {
            Welcome::NotYet(text) => break text,
            _ => connections.push(client.stream.socket),
        }
        assert!(connections.len() <= CONNECTIONS_MAX / 4);
    };
    assert!(refusal.starts_with("client mallory has used its quota"), "{refusal}");
    Client::open_as(replica.address, "client web; call *").increment();
}

#[test]
fn stranger_with_many_connections_loses_only_its_own() {
    raise_file_limit();
    let replica = Host::new().start(&[]);
    let connect_from = |last: u8| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, last], 0)).into()).unwrap();
        socket.connect(&replica.address.into()).unwrap();
        TcpStream::from(socket)
    };
    let is_served = |mut stream: &TcpStream| {
        let sent = stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n");
        sent.is_ok() && stream.read(&mut [0; 1024]).is_ok_and(|bytes| bytes > 0)
    };
    let other = connect_from(65);
    let mut flood = Vec::new();
    for _ in 0..2100 {
        flood.push(connect_from(66));
        assert!(is_served(flood.last().unwrap()) && is_served(&other));
    }
    assert!(!is_served(&flood[0]));
    Client::open(replica.address).increment();
}

#[test]
fn flood_of_queries_closes_its_connection() {
    let replica = Host::new().start(&[]);
    let mut queries = BytesMut::new();
    for _ in 0..4000 {
        write_frame(&Request::Interface(String::new()), &mut queries);
    }
    exchange(Client::connect_as(replica.address, "client mallory").stream, &queries);
    assert!(replica.log().contains("too many requests"));
    assert!(Client::connect_as(replica.address, "client web").status().ready);
}
