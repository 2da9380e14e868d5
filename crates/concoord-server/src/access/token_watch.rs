//! Remembers which tokens clients have used lately, and which clients were refused.
//!
//! The cluster has no list of tokens, so a replica knows only those of its own connections. A program
//! such as a nightly job is not connected most of the time. So the replica also remembers the last
//! token of each client name for a day.

use std::collections::BTreeMap;

use concoord_auth::{Identity, PublicKey};
use concoord_protocol::token_report::{EndingToken, NOTICE_PERIOD, RefusedClient, TokenFlaw};
use jiff::{SignedDuration, Timestamp};

use super::audit::Source;

/// How long a token counts as in use after a client has connected with it: a little more than a day.
const USE_MEMORY: SignedDuration = SignedDuration::from_hours(25);

/// How long a refusal is reported, unless the client connects successfully before.
const REFUSAL_MEMORY: SignedDuration = SignedDuration::from_mins(10);

/// Maximum number of ending tokens, of refused clients with a name, and of those without a name.
const ENTRIES_MAX: usize = 100;

#[derive(Default)]
pub(super) struct TokenWatch {
    /// The last token of each client name, if that token ends soon.
    used: BTreeMap<String, Use>,
    refused: BTreeMap<Applicant, Refusal>,
}

struct Use {
    identity: Identity,
    key: PublicKey,
    at: Timestamp,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Applicant {
    client: Option<String>,
    source: Source,
}

struct Refusal {
    flaw: TokenFlaw,
    at: Timestamp,
}

impl TokenWatch {
    /// Records that a valid token, signed by `key`, has arrived from `source`.
    pub(super) fn note_use(
        &mut self,
        identity: &Identity,
        key: PublicKey,
        source: Source,
        now: Timestamp,
    ) {
        // A replica tries one key after the other, so its earlier attempts may have been refused.
        if *identity == Identity::Replica {
            self.refused.remove(&Applicant { client: None, source });
        }
        let Some(name) = identity.client_name() else { return };
        self.refused.remove(&Applicant { client: Some(name.into()), source });
        self.used.remove(name);
        if ending(identity, now).is_some() {
            self.forget_old(now);
            if self.used.len() < ENTRIES_MAX {
                self.used.insert(name.into(), Use { identity: identity.clone(), key, at: now });
            }
        }
    }

    pub(super) fn note_refusal(
        &mut self,
        client: Option<&str>,
        source: Source,
        flaw: TokenFlaw,
        now: Timestamp,
    ) {
        self.forget_old(now);
        let applicant = Applicant { client: client.map(str::to_owned), source };
        self.refused.remove(&applicant);
        // Anybody can cause refusals without a name. They must not displace those with a name.
        let similar = self.refused.keys().filter(|it| it.client.is_some() == client.is_some());
        if similar.count() < ENTRIES_MAX {
            self.refused.insert(applicant, Refusal { flaw, at: now });
        }
    }

    pub(super) fn forget_old(&mut self, now: Timestamp) {
        self.used.retain(|_, it| now.duration_since(it.at) < USE_MEMORY);
        self.refused.retain(|_, it| now.duration_since(it.at) < REFUSAL_MEMORY);
    }

    /// Returns the identity and the signing key of each remembered token.
    pub(super) fn used(&self) -> impl Iterator<Item = (&Identity, PublicKey)> {
        self.used.values().map(|it| (&it.identity, it.key))
    }

    pub(super) fn refused(&self) -> Vec<RefusedClient> {
        let describe = |(applicant, refusal): (&Applicant, &Refusal)| RefusedClient {
            client: applicant.client.clone(),
            source: applicant.source.to_string(),
            flaw: refusal.flaw,
            at_ms: refusal.at.as_millisecond().cast_unsigned(),
        };
        self.refused.iter().map(describe).collect()
    }
}

/// Returns the first end for each client name among these identities, if that end is near. The earliest
/// comes first.
pub(super) fn ending_tokens<'a>(
    identities: impl Iterator<Item = &'a Identity>,
    now: Timestamp,
) -> Vec<EndingToken> {
    let mut tokens = Vec::from_iter(identities.filter_map(|it| ending(it, now)));
    tokens.sort_by(|a, b| a.client.cmp(&b.client).then(a.ends_ms.cmp(&b.ends_ms)));
    tokens.dedup_by(|later, first| later.client == first.client);
    tokens.sort_by_key(|token| token.ends_ms);
    tokens.truncate(ENTRIES_MAX);
    tokens
}

/// Describes the token of a client if it ends within [`NOTICE_PERIOD`].
fn ending(identity: &Identity, now: Timestamp) -> Option<EndingToken> {
    let Identity::Client { name, until: Some(until), .. } = identity else { return None };
    let end = until.end();
    if end.duration_since(now).as_secs() > NOTICE_PERIOD.as_secs().cast_signed() {
        return None;
    }
    Some(EndingToken { client: name.clone(), ends_ms: end.as_millisecond().cast_unsigned() })
}

#[cfg(test)]
mod tests {
    use concoord_auth::ClusterKey;

    use super::*;

    const HOST: Source = Source::User(7);

    fn at(time: &str) -> Timestamp {
        format!("2030-01-{time}:00Z").parse().unwrap()
    }

    fn note_use(watch: &mut TokenWatch, identity: &str, now: Timestamp) {
        watch.note_use(&identity.parse().unwrap(), ClusterKey::generate().public(), HOST, now);
    }

    #[test]
    fn first_end_of_each_client_is_reported_from_two_weeks_before() {
        let identities = [
            "client web; until 2030-01-20",
            "client web; until 2030-01-15",
            "client cron; until 2030-01-16",
            "client forever",
            "client late; until 9999-12-31",
        ];
        let identities = identities.map(|text| text.parse::<Identity>().unwrap());
        assert_eq!(ending_tokens(identities.iter(), at("01T23:59")), []);
        let token = |client: &str, end| EndingToken {
            client: client.into(),
            ends_ms: at(end).as_millisecond().cast_unsigned(),
        };
        let expected = [token("web", "16T00:00"), token("cron", "17T00:00")];
        assert_eq!(ending_tokens(identities.iter(), at("10T00:00")), expected);
    }

    #[test]
    fn token_is_remembered_for_a_day_or_until_it_is_renewed() {
        let watch = &mut TokenWatch::default();
        note_use(watch, "client web; until 2030-01-05", at("01T00:00"));
        note_use(watch, "client cron; until 2030-01-05", at("01T00:00"));
        note_use(watch, "client web; until 2030-06-01", at("02T00:00"));
        watch.forget_old(at("02T00:30"));
        assert_eq!(Vec::from_iter(watch.used.keys()), ["cron"]);
        watch.forget_old(at("02T01:00"));
        assert_eq!(watch.used().count(), 0);
    }

    #[test]
    fn strangers_hide_no_refused_client_and_are_forgotten() {
        let watch = &mut TokenWatch::default();
        for uid in 0..1000 {
            watch.note_refusal(None, Source::User(uid), TokenFlaw::UnknownKey, at("01T00:00"));
        }
        watch.note_refusal(Some("web"), HOST, TokenFlaw::Expired, at("01T00:05"));
        assert_eq!(watch.refused().len(), ENTRIES_MAX + 1);
        watch.forget_old(at("01T00:10"));
        assert_eq!(watch.refused().len(), 1);
        note_use(watch, "client web", at("01T00:11"));
        assert_eq!(watch.refused(), []);
    }
}
