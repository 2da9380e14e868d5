// Reads the history. A page has `records`, the newest first, the cursors `older` and `latest`, and
// `completeSince` and `completeUntil`. A `filter` has parameters of `/v1/history`.

import { loadApi } from "./classes.js";
import { nullFor, read } from "./gateway.js";

/** A replica limits the work for one request, so a page may take several. */
const REQUESTS_MAX = 10;

/** The size of a request, once a page has records that do not count. */
const WIDE_LIMIT = 200;
/** A page ends after this many records, even if too few of them count. */
const RECORDS_MAX = 1000;

const readPart = (query, signal) => read("history", query, signal, { hasValues: true });

/** Returns the newest records that the filter allows. Only those for which `counts` holds use up the limit. */
export async function readPage(filter, limit, signal, counts = () => true) {
  const page = { records: [], older: filter.before };
  for (let requests = 0; page.older !== null && requests < REQUESTS_MAX; requests++) {
    const missing = limit - page.records.filter(counts).length;
    if (missing <= 0 || page.records.length >= RECORDS_MAX) break;
    const size = page.records.every(counts) ? missing : WIDE_LIMIT;
    const part = await readPart({ ...filter, before: page.older, limit: size }, signal);
    page.records.push(...part.records);
    page.older = part.next;
    page.latest ??= part.latest;
    page.completeUntil ??= part.complete_until;
    page.completeSince = part.complete_since;
  }
  return trimmed(page, limit, counts);
}

/** Returns the page `last`, updated with the history records that have been added since it was read. */
export async function followPage(last, filter, limit, signal, counts) {
  const size = last.records.every(counts) ? limit : WIDE_LIMIT;
  const part = await readPart({ ...filter, after: last.latest, limit: size }, signal);
  if (part.lost || part.next !== part.latest) return readPage(filter, limit, signal, counts);
  const page = {
    records: [...part.records.toReversed(), ...last.records],
    older: last.older,
    latest: part.latest,
    completeSince: part.complete_since,
    completeUntil: part.complete_until,
  };
  return trimmed(page, limit, counts);
}

/** Removes the records beyond the limit from a page. */
function trimmed(page, limit, counts) {
  const final = page.records.filter(counts)[limit - 1];
  const records = page.records.slice(0, Math.min(RECORDS_MAX, final ? page.records.indexOf(final) + 1 : Infinity));
  return records.length < page.records.length ? { ...page, records, older: records.at(-1).position } : page;
}

/** Gives each new record that counts its parent as `cause`, and loads the names of parameters. Returns the page. */
export async function explain(page, signal, counts) {
  const known = new Map(page.records.map((record) => [record.position, record]));
  const find = async (position) =>
    (await readPart({ position }, signal).catch(nullFor("missing-right")))?.records[0];
  const added = page.records.filter((record) => counts(record) && !("cause" in record));
  for (const { parent } of added) if (parent && !known.has(parent)) known.set(parent, find(parent));
  await Promise.all(added.map(async (record) => (record.cause = await known.get(record.parent))));
  if (added.length > 0) await loadApi();
  return page;
}
