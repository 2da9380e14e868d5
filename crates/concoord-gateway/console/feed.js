// Reads the history. A page has `records`, the newest first, the cursors `older` and `latest`, and
// `completeSince` and `completeUntil`. A `filter` has parameters of `/v1/history`.

import { loadApi } from "./classes.js";
import { nullFor, read } from "./gateway.js";

/** A replica limits the work for one request, so a page may take several. */
const REQUESTS_MAX = 10;

/** Returns the newest records that the filter allows. */
export async function readPage(filter, limit, signal) {
  const page = { records: [], older: filter.before };
  for (let requests = 0; page.older !== null && page.records.length < limit && requests < REQUESTS_MAX; requests++) {
    const part = await read("history", { ...filter, before: page.older, limit: limit - page.records.length }, signal);
    page.records.push(...part.records);
    page.older = part.next;
    page.latest ??= part.latest;
    page.completeUntil ??= part.complete_until;
    page.completeSince = part.complete_since;
  }
  return page;
}

/** Returns the page `last`, updated with the history records that have been added since it was read. */
export async function followPage(last, filter, limit, signal) {
  const part = await read("history", { ...filter, after: last.latest, limit }, signal);
  if (part.lost || part.next !== part.latest) return readPage(filter, limit, signal);
  const all = [...part.records.toReversed(), ...last.records];
  const records = all.slice(0, limit);
  const older = all.length > limit ? records.at(-1).position : last.older;
  return { records, older, latest: part.latest, completeSince: part.complete_since, completeUntil: part.complete_until };
}

/** Gives each new record its parent as `cause`, and loads the names of parameters. Returns the page. */
export async function explain(page, signal) {
  const known = new Map(page.records.map((record) => [record.position, record]));
  const find = async (position) =>
    (await read("history", { position }, signal).catch(nullFor("missing-right")))?.records[0];
  const added = page.records.filter((record) => !("cause" in record));
  for (const { parent } of added) if (parent && !known.has(parent)) known.set(parent, find(parent));
  await Promise.all(added.map(async (record) => (record.cause = await known.get(record.parent))));
  if (added.length > 0) await loadApi();
  return page;
}
