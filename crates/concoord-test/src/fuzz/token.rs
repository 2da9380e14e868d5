//! The token of an unknown client, and the texts in tokens.

use std::sync::LazyLock;

use concoord_auth::{
    ClusterKey, Identity, KeyRing, NamedClass, Pattern, Right, Rights, TOKEN_BYTES_MAX, Token,
    TokenError, announced_bytes,
};
use jiff::Timestamp;

use super::input::Input;

/// A constant key, so that each input has the same effect every time.
pub(super) static KEY: LazyLock<ClusterKey> = LazyLock::new(|| {
    "concoord-key-29b88fd4-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8".parse().unwrap()
});

/// A replica accepts only what its key has signed. Each text that can be read is read back from its
/// token. The command in a refusal gives the missing right, whatever the name of the object is.
pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    match input.below(4) {
        0 => accepted(input.rest()),
        1 => signed(&mut input),
        2 => copied(input.rest()),
        _ => refused(input.rest()),
    }
}

fn verify(wire: &[u8]) -> Result<Identity, TokenError> {
    KeyRing::new(KEY.clone(), vec![]).verify(wire, Timestamp::UNIX_EPOCH)
}

fn accepted(wire: &[u8]) {
    if let Ok(Some(bytes)) = announced_bytes(wire) {
        assert!(bytes <= TOKEN_BYTES_MAX);
    }
    if let Ok(identity) = verify(wire) {
        assert_eq!(Token::sign(&KEY, &identity).unwrap().wire(), wire);
    }
}

/// Signs a text, and damages the token.
fn signed(input: &mut Input<'_>) {
    let (at, flip) = (input.below(TOKEN_BYTES_MAX), input.byte());
    let Ok(text) = str::from_utf8(input.rest()) else { return };
    let Ok(identity) = text.parse::<Identity>() else { return };
    assert_eq!(identity.to_string(), text);
    let token = match Token::sign(&KEY, &identity) {
        Err(TokenError::TooLong) => return,
        token => token.unwrap(),
    };
    match verify(token.wire()) {
        Err(TokenError::Expired(read)) | Ok(read) => assert_eq!(read, identity),
        Err(error) => panic!("{error}"),
    }
    let mut damaged = token.wire().to_vec();
    let at = at % damaged.len();
    damaged[at] ^= flip;
    assert!(flip == 0 || verify(&damaged).is_err());
}

fn copied(text: &[u8]) {
    let Ok(text) = str::from_utf8(text) else { return };
    if let Ok(token) = text.parse::<Token>() {
        assert_eq!(token.to_text().parse(), Ok(token));
    }
}

fn refused(object: &[u8]) {
    let Ok(object) = str::from_utf8(object) else { return };
    let client: Identity = "client web".parse().unwrap();
    let class = NamedClass { dotted: "booking.Booking", has_short_name: false };
    let refusal = client.check(Right::Call, class, object, "book").unwrap_err();
    let pattern: Pattern = refusal.command.split('\'').nth(1).unwrap().parse().unwrap();
    let rights = Rights::default().with(Right::Call, pattern);
    assert!(rights.allows(Right::Call, class, object, "book"));
    assert!(!rights.allows(Right::Call, class, &format!("{object}x"), "book"));
}
