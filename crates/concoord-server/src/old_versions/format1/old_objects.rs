//! Converts the states of the objects that were built-in.
//!
//! The encoding has no names: a struct is a tuple, and a map or a set is a list.

use std::error::Error;

use bytes::Bytes;
use concoord_core::builtin::built_in;
use concoord_protocol::call::{CallId, Caller};
use concoord_protocol::limits::VALUE_DEPTH_MAX;
use concoord_protocol::value::Value;
use minicbor::Decoder;
use minicbor::data::Type;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const EXCEPTION_TAG: u64 = 0x6363_0007;

/// Calls that wait, with their threads and requests.
type Waiters<T> = Vec<(CallId, u64, T)>;

/// The holder with its token and levels, and the waiters with their levels and results.
type Mutex = (Option<(Caller, u64, u64)>, Waiters<(u64, ClaimResult)>);

#[derive(Serialize, Deserialize)]
enum ClaimResult {
    Token,
    Notified(bool),
}

/// The value, the bound, the permits by their tokens, and the waiters.
type Semaphore = (u64, Option<u64>, Vec<(u64, Caller, u64)>, Waiters<()>);

/// The maximum size, the items, the unfinished tasks, and the calls of `put`, `get` and `join`.
type Queue<Items, Item> = (i64, Items, u64, Vec<(CallId, Item)>, Vec<CallId>, Vec<CallId>);

/// The free items, their counter, the leases, and the calls of `get`.
type LockingQueue = (Vec<(u64, Kept)>, u64, Vec<([u64; 3], Kept)>, Vec<(CallId, Option<u64>)>);

/// The minimum size, the epoch, the members, the sessions that report each, and the waiters.
type Group = (u64, u64, Table<()>, Vec<(Kept, Vec<u64>)>, Vec<CallId>);

/// Converts the state of an object. For a class that is still built-in, the result is its state of
/// today. For a class that is hosted by now, it is an encoded `dict` of its attributes.
///
/// # Errors
/// If the class is unknown, or the state is invalid.
pub fn convert_object(class: &str, state: &[u8]) -> Result<Vec<u8>> {
    let name = class.rsplit('.').next().unwrap_or_default();
    let Some(mut object) = built_in(class) else {
        return Ok(attributes(name, state)?.encode()?.into());
    };
    let state = match name {
        "Lock" | "RLock" => encoded(&(decoded::<Mutex>(state)?, name == "RLock")),
        // The first values of these two were not stored.
        "Semaphore" | "BoundedSemaphore" => {
            let (value, bound, held, waiters): Semaphore = decoded(state)?;
            let limit = bound.unwrap_or_else(|| value.saturating_add(held.len() as u64));
            encoded(&(value, limit, bound.is_some(), held, waiters))
        }
        "CountDownLatch" => {
            let (count, waiters): (u64, Waiters<()>) = decoded(state)?;
            encoded(&(count, count, waiters))
        }
        "AtomicReference" => with_new_values::<Kept>(state)?,
        "Election" => with_new_values::<(Option<(Caller, u64, Kept)>, Waiters<Kept>)>(state)?,
        "Log" => with_new_values::<(u64, Vec<Kept>)>(state)?,
        "Map" => with_new_values::<Table<(Kept, bool)>>(state)?,
        "Membership" => with_new_values::<Table<()>>(state)?,
        "Queue" => with_new_values::<Queue<Vec<Kept>, Kept>>(state)?,
        "PriorityQueue" => with_new_values::<Queue<(Vec<(Kept, u64)>, u64), Kept>>(state)?,
        "DelayQueue" => with_new_values::<Queue<(Vec<([u64; 2], Kept)>, u64), (u64, Kept)>>(state)?,
        "LockingQueue" => with_new_values::<LockingQueue>(state)?,
        _ => state.to_vec(),
    };
    object.restore(&state).map_err(|error| error.to_string())?;
    Ok(state)
}

fn attributes(class: &str, state: &[u8]) -> Result<Value> {
    Ok(match class {
        "Bank" => named([("balances", decoded::<Table<f64>>(state)?.dict(Value::Float))]),
        "JobManager" => named([("jobs", decoded::<Table<Kept>>(state)?.dict(|job| job.value()))]),
        "Stack" => {
            let items: Vec<Kept> = decoded(state)?;
            named([("items", Value::List(items.iter().map(Kept::value).collect()))])
        }
        "BinaryTree" => {
            let (values, _): (Vec<(Kept, u64)>, u64) = decoded(state)?;
            named([("values", Value::List(values.iter().map(|(it, _)| it.value()).collect()))])
        }
        "NameserverCoord" => {
            type NodesByType = Table<Table<()>>;
            let (domain, all): (String, Vec<(String, NodesByType)>) = decoded(state)?;
            let nodes = all.into_iter().map(|(name, it)| (Value::Str(name), it.dict(Table::keys)));
            named([("domain", Value::Str(domain)), ("nodes", Value::Map(nodes.collect()))])
        }
        "MeshMembership" => named([("groups", decoded::<Table<Group>>(state)?.dict(group))]),
        _ => return Err("there is no such class".into()),
    })
}

fn group((minsize, epoch, members, votes, _): Group) -> Value {
    let votes = votes.into_iter().map(|(node, sessions)| {
        (node.value(), Value::Set(sessions.into_iter().map(Value::from).collect()))
    });
    let owners = members.entries.iter().filter_map(|(id, entry)| {
        Some((id.value(), Value::Tuple(vec![entry.owner?.into(), Value::None])))
    });
    named([
        ("minsize", minsize.into()),
        ("epoch", epoch.into()),
        ("votes", Value::Map(votes.collect())),
        ("owners", Value::Map(owners.collect())),
        ("members", members.keys()),
    ])
}

fn named<const N: usize>(attributes: [(&str, Value); N]) -> Value {
    Value::Map(attributes.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

/// A dictionary whose entries may belong to sessions.
#[derive(Serialize, Deserialize)]
struct Table<T> {
    entries: Vec<(Kept, Entry<T>)>,
    order: Vec<(u64, Kept)>,
    owned: Vec<(u64, u64)>,
    inserted: u64,
}

#[derive(Serialize, Deserialize)]
struct Entry<T> {
    number: u64,
    original: Option<Kept>,
    owner: Option<u64>,
    item: T,
}

impl<T> Table<T> {
    fn in_order(mut self) -> impl Iterator<Item = (Value, T)> {
        self.entries.sort_by_key(|(_, entry)| entry.number);
        self.entries.into_iter().map(|(id, it)| (it.original.unwrap_or(id).value(), it.item))
    }

    fn keys(self) -> Value {
        Value::List(self.in_order().map(|(key, _)| key).collect())
    }

    fn dict(self, value: impl Fn(T) -> Value) -> Value {
        Value::Map(self.in_order().map(|(key, item)| (key, value(item))).collect())
    }
}

/// A stored value. It is read in the old encoding, and written in today's.
#[derive(Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
struct Kept(Bytes);

impl Kept {
    fn value(&self) -> Value {
        Value::decode(&self.0).expect("it was checked when it was read")
    }
}

impl TryFrom<Bytes> for Kept {
    type Error = Box<dyn Error + Send + Sync>;

    fn try_from(old: Bytes) -> Result<Self> {
        let mut new = Vec::with_capacity(old.len());
        copy_value(&mut Decoder::new(&old), &mut new, 0)?;
        Value::decode(&new)?;
        Ok(Self(new.into()))
    }
}

/// Copies a value. An exception gets its two later fields: no base classes and no attributes.
fn copy_value(from: &mut Decoder<'_>, to: &mut Vec<u8>, depth: usize) -> Result<()> {
    // A tag and its array are one level of a value, and an exception has a further array.
    if depth > 3 * VALUE_DEPTH_MAX {
        return Err("a value nests too deep".into());
    }
    let (start, kind) = (from.position(), from.datatype()?);
    let mut is_exception = false;
    let parts = if kind == Type::Array {
        from.array()?.unwrap_or(0)
    } else if kind == Type::Map {
        from.map()?.unwrap_or(0).saturating_mul(2)
    } else if kind == Type::Tag {
        is_exception = from.tag()?.as_u64() == EXCEPTION_TAG;
        1
    } else {
        from.skip()?;
        0
    };
    to.extend(from.input().get(start..from.position()).unwrap_or_default());
    let first_part = to.len();
    (0..parts).try_for_each(|_| copy_value(from, to, depth + 1))?;
    if let Some(array_of_four @ 0x84) = to.get_mut(first_part).filter(|_| is_exception) {
        *array_of_four = 0x86;
        to.extend([0x80, 0xa0]);
    }
    Ok(())
}

fn with_new_values<T: Serialize + DeserializeOwned>(state: &[u8]) -> Result<Vec<u8>> {
    Ok(encoded(&decoded::<T>(state)?))
}

fn decoded<T: DeserializeOwned>(state: &[u8]) -> Result<T> {
    Ok(postcard::from_bytes(state)?)
}

pub(super) fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("encoding into memory can't fail")
}
