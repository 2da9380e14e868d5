use std::io::{Read, Write};

use jiff::Timestamp;
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::version::TLS12;
use rustls::{
    ClientConnection, Connection, HandshakeKind, ProtocolVersion, RootCertStore, ServerConnection,
};

use super::*;
use crate::identity::Identity;

type Client = (Arc<ClientConfig>, ServerName<'static>);

fn ring() -> KeyRing {
    KeyRing::new(ClusterKey::generate(), vec![])
}

fn token(ring: &KeyRing) -> Token {
    Token::sign(ring.primary(), &web()).unwrap()
}

fn web() -> Identity {
    "client web; read *".parse().unwrap()
}

/// A connection in memory, and how the handshake has ended on both sides.
struct Connected {
    client: Connection,
    server: Connection,
    client_result: Result<(), Error>,
    server_result: Result<(), Error>,
}

impl Connected {
    fn exchange(&mut self) {
        while self.client.wants_write() || self.server.wants_write() {
            let sent = deliver(&mut self.client, &mut self.server);
            self.server_result = self.server_result.clone().and(sent);
            let sent = deliver(&mut self.server, &mut self.client);
            self.client_result = self.client_result.clone().and(sent);
        }
    }

    fn is_established(&self) -> bool {
        let is_ok = self.client_result.is_ok() && self.server_result.is_ok();
        is_ok && !self.client.is_handshaking() && !self.server.is_handshaking()
    }
}

fn connect((config, name): Client, server: &Arc<ServerConfig>) -> Connected {
    let client = ClientConnection::new(config, name).unwrap().into();
    let server = ServerConnection::new(server.clone()).unwrap().into();
    let mut connected = Connected { client, server, client_result: Ok(()), server_result: Ok(()) };
    connected.exchange();
    connected
}

fn deliver(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut sent = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut sent).unwrap();
    }
    let mut unread = sent.as_slice();
    while !unread.is_empty() {
        to.read_tls(&mut unread).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

/// A replica that shows this public key to everybody, and signs with its own.
fn impostor(shown: &SubjectPublicKeyInfoDer<'_>, own: &ClusterKey) -> Arc<ServerConfig> {
    let signer = certified(own).key.clone();
    let certified = CertifiedKey::new(vec![shown.as_ref().to_vec().into()], signer);
    let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::new(certified));
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    Arc::new(config)
}

#[test]
fn client_recognizes_replica_and_replica_recognizes_client() {
    let ring = ring();
    let mut connected = connect(client_config(&token(&ring)), &server_config(&ring));
    assert!(connected.is_established());
    assert_eq!(connected.server.protocol_version(), Some(ProtocolVersion::TLSv1_3));

    connected.client.writer().write_all(token(&ring).wire()).unwrap();
    connected.exchange();
    let mut received = vec![0; token(&ring).wire().len()];
    connected.server.reader().read_exact(&mut received).unwrap();
    assert_eq!(ring.verify(&received, Timestamp::now()), Ok(web()));
}

#[test]
fn replica_with_two_keys_serves_clients_of_both() {
    let (old, new) = (ring(), ring());
    let both = KeyRing::new(new.primary().clone(), vec![old.primary().clone()]);
    for ring in [old, new] {
        assert!(connect(client_config(&token(&ring)), &server_config(&both)).is_established());
    }
}

#[test]
fn client_of_another_cluster_is_refused_with_an_explanation() {
    let (ours, theirs) = (ring(), token(&ring()));
    let error = connect(client_config(&theirs), &server_config(&ours)).client_result.unwrap_err();
    let id = theirs.replicas().id();
    let text = explain(&error, Some(theirs.replicas())).to_string();
    assert_eq!(text, format!("its cluster does not use key {id}"));
}

#[test]
fn replica_with_another_key_is_refused_with_an_explanation() {
    let (token, other) = (token(&ring()), ClusterKey::generate());
    let connected = connect(client_config(&token), &impostor(&spki(other.public()), &other));
    let error = connected.client_result.unwrap_err();
    let text = format!("it can't prove that it has key {}", token.replicas().id());
    assert_eq!(explain(&error, Some(token.replicas())).to_string(), text);
}

#[test]
fn holder_of_a_token_can_not_pose_as_a_replica() {
    let token = token(&ring());
    // The token contains the public key of the replicas, but not their private one.
    let impostor = impostor(&spki(token.replicas()), &ClusterKey::generate());
    let error = connect(client_config(&token), &impostor).client_result;
    assert_eq!(error, Err(CertificateError::BadSignature.into()));
}

#[test]
fn earlier_versions_of_tls_are_refused_by_both_sides() {
    let ring = ring();
    let (_, name) = client_config(&token(&ring));
    let old_client = ClientConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let connected = connect((old_client.into(), name), &server_config(&ring));
    assert!(matches!(connected.server_result, Err(Error::PeerIncompatible(_))));

    let old_server = ServerConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ReplicaKeys(vec![])));
    let connected = connect(client_config(&token(&ring)), &old_server.into());
    assert!(!connected.is_established());
    assert!(connected.client_result.is_err());
}

#[test]
fn each_connection_needs_a_proof_of_the_key() {
    let ring = ring();
    let (config, name) = client_config(&token(&ring));
    let mut config = Arc::unwrap_or_clone(config);
    config.resumption = Resumption::in_memory_sessions(8);
    let (client, server) = ((Arc::new(config), name), server_config(&ring));
    for _ in 0..2 {
        let connected = connect(client.clone(), &server);
        assert!(connected.is_established());
        assert_eq!(connected.server.handshake_kind(), Some(HandshakeKind::Full));
    }
    // The key was replaced.
    assert!(!connect(client, &server_config(&self::ring())).is_established());
}

#[test]
fn answer_in_http_is_not_that_of_a_replica() {
    let token = token(&ring());
    let (config, name) = client_config(&token);
    let mut client = ClientConnection::new(config, name).unwrap();
    client.read_tls(&mut &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..]).unwrap();
    let error = explain(&client.process_new_packets().unwrap_err(), Some(token.replicas()));
    assert!(error.to_string().contains("not the port of a replica"), "{error}");
}
