//! The answer to a DNS query, computed from the zone alone.
//!
//! An unknown name below the domain gets NXDOMAIN, and an unknown type of an existing name NODATA,
//! both with the SOA record. Other domains, classes other than IN, and zone transfers are refused.
//! A query for ANY gets the records of one type (RFC 8482).

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, HashCompressor};
use domain::base::opt::{Opt, OptRecord};
use domain::base::{Message, MessageBuilder, RecordSection};

use super::zone::Found;
use super::{DATAGRAM_BYTES_MAX, Zone};

/// The largest datagram that every resolver accepts, in bytes (RFC 1035, section 4.2.1).
const PLAIN_BYTES_MAX: usize = 512;

/// Size of the OPT record in an answer, which has no options.
const OPT_BYTES: usize = 11;

/// The maximum size of an answer by UDP without EDNS, in multiples of its query. The sender's
/// address may be forged, and larger answers would help to flood its owner.
const AMPLIFICATION_MAX: usize = 6;

/// How a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// In a datagram, whose sender may be forged.
    Udp,
    /// Over a connection.
    Tcp,
}

struct Query<'a> {
    message: &'a Message<[u8]>,
    edns: Option<OptRecord<&'a [u8]>>,
    /// The error to answer with, independent of the question.
    error: Option<OptRcode>,
}

impl<'a> Query<'a> {
    /// Parses a packet. Returns `None` if it is not a query: two servers that answered each other's
    /// answers would never stop.
    fn read(packet: &'a [u8]) -> Option<Self> {
        let message = Message::from_slice(packet).ok()?;
        if message.header().qr() {
            return None;
        }
        let counts = message.header_counts();
        let error = if message.header().opcode() != Opcode::QUERY {
            Some(OptRcode::NOTIMP)
        } else if counts.qdcount() != 1 || counts.ancount() != 0 || counts.nscount() != 0 {
            Some(OptRcode::FORMERR)
        } else {
            None
        };
        // An error also has an OPT record if the query has one. Otherwise the sender would conclude
        // that this server has no EDNS (RFC 6891, 6.1.1 and 7).
        let records = message.additional().map(RecordSection::limit_to::<Opt<_>>);
        let first = records.and_then(|mut rest| Ok((rest.next().transpose()?, rest)));
        let Ok((edns, mut rest)) = first else {
            return error.map(|error| Self { message, edns: None, error: Some(error) });
        };
        let edns = edns.map(OptRecord::from);
        // A query has at most one OPT record, and only version 0 exists (RFC 6891, 6.1).
        let error = error
            .or_else(|| rest.next().map(|_| OptRcode::FORMERR))
            .or_else(|| edns.as_ref().filter(|it| it.version() > 0).map(|_| OptRcode::BADVERS));
        Some(Self { message, edns, error })
    }

    /// Starts an answer of at most `limit` bytes.
    fn start_response(&self, limit: usize) -> Answer {
        let mut builder = MessageBuilder::from_target(HashCompressor::new(Vec::with_capacity(512)))
            .expect("a Vec takes any number of bytes");
        let opt_bytes = if self.edns.is_some() { OPT_BYTES } else { 0 };
        // The limit is exclusive.
        builder.set_push_limit((limit + 1).saturating_sub(opt_bytes));
        builder.start_error(self.message, Rcode::NOERROR)
    }

    fn finish(&self, mut answer: AdditionalBuilder<Target>, code: OptRcode) -> Vec<u8> {
        answer.header_mut().set_rcode(code.rcode());
        if let Some(edns) = &self.edns {
            // `start_response` has left space for this record.
            answer.clear_push_limit();
            let pushed = answer.opt(|opt| {
                opt.set_udp_payload_size(DATAGRAM_BYTES_MAX);
                opt.set_dnssec_ok(edns.dnssec_ok());
                opt.set_rcode(code);
                Ok(())
            });
            pushed.expect("a Vec takes any number of bytes");
        }
        answer.finish().into_target()
    }
}

type Target = HashCompressor<Vec<u8>>;
type Answer = AnswerBuilder<Target>;

/// Returns the answer to a packet; `None` if the packet is not a query. Without a zone the answer
/// is SERVFAIL, so that resolvers ask another server.
#[must_use]
pub fn respond(zone: Option<&Zone>, packet: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let query = Query::read(packet)?;
    let limit = match (transport, &query.edns) {
        (Transport::Tcp, _) => usize::from(u16::MAX),
        (Transport::Udp, Some(edns)) => {
            usize::from(edns.udp_payload_size().min(DATAGRAM_BYTES_MAX)).max(PLAIN_BYTES_MAX)
        }
        (Transport::Udp, None) => PLAIN_BYTES_MAX.min(AMPLIFICATION_MAX * packet.len()),
    };
    let mut answer = query.start_response(limit);
    let end = |answer: Answer, code| Some(query.finish(answer.additional(), code));
    if let Some(error) = query.error {
        return end(answer, error);
    }
    let question = query.message.first_question()?;
    // Zone transfers are for secondary servers, and there are none.
    if question.qclass() != Class::IN || [Rtype::AXFR, Rtype::IXFR].contains(&question.qtype()) {
        return end(answer, OptRcode::REFUSED);
    }
    let Some(zone) = zone else { return end(answer, OptRcode::SERVFAIL) };
    let (code, records) = match zone.find(question.qname(), question.qtype()) {
        Found::Outside => return end(answer, OptRcode::REFUSED),
        Found::Records(records) => (OptRcode::NOERROR, records),
        Found::NoData => (OptRcode::NOERROR, &[][..]),
        Found::NoName => (OptRcode::NXDOMAIN, &[][..]),
    };
    answer.header_mut().set_aa(true);
    let mut fits = records.iter().all(|record| answer.push(record).is_ok());
    let mut authority = answer.authority();
    if records.is_empty() {
        // Resolvers cache a negative answer for as long as its SOA record says (RFC 2308).
        fits = zone.soa().is_some_and(|soa| authority.push(soa).is_ok());
    }
    let mut additional = authority.additional();
    if fits {
        // Resolvers ask again for addresses that do not fit.
        zone.addresses_for(records).into_iter().all(|record| additional.push(record).is_ok());
    } else {
        additional.header_mut().set_tc(true);
    }
    Some(query.finish(additional, code))
}

/// Returns an empty answer that makes the resolver ask again by TCP; `None` if the packet is not a
/// query.
pub(crate) fn truncated(packet: &[u8]) -> Option<Vec<u8>> {
    let query = Query::read(packet)?;
    let mut answer = query.start_response(PLAIN_BYTES_MAX);
    answer.header_mut().set_tc(true);
    Some(query.finish(answer.additional(), query.error.unwrap_or(OptRcode::NOERROR)))
}

#[cfg(test)]
mod tests;
