// Finds the objects whose names begin like a text, if upper and lower case count as equal.

import { read } from "./gateway.js";

/** The search follows at most this many spellings, and returns at most this many objects. */
const FOUND_MAX = 5;

/** @typedef {{ class: string, name: string }} ObjectName */

/**
 * Returns such objects. Names are sorted by their exact spelling, so the search extends the spellings
 * by one letter at a time, and keeps each spelling with which some name begins.
 *
 * @param {string | undefined} className
 * @param {string} text
 * @param {AbortSignal} signal
 * @returns {Promise<ObjectName[]>}
 */
export async function similarNames(className, text, signal) {
  /** @type {(prefixes: string[], limit: number) => Promise<ObjectName[][]>} */
  const list = (prefixes, limit) =>
    Promise.all(prefixes.map((prefix) => read("objects", { class: className, prefix, limit }, signal)));
  let prefixes = [""];
  for (const { segment } of new Intl.Segmenter().segment(text)) {
    const letters = spellingsOf(segment);
    const longer = prefixes.flatMap((prefix) => letters.map((letter) => prefix + letter));
    const found = letters.length > 1 ? await list(longer, 1) : undefined;
    prefixes = longer.filter((_, at) => !found || found[at].length > 0).slice(0, FOUND_MAX);
  }
  return (await list(prefixes, FOUND_MAX)).flat().slice(0, FOUND_MAX);
}

/**
 * Unicode has two spellings for a letter with an accent: as one character, or as two.
 *
 * @param {string} letter
 */
function spellingsOf(letter) {
  const cases = [letter, letter.toLowerCase(), letter.toUpperCase()];
  return [...new Set(cases.flatMap((it) => [it, it.normalize("NFC"), it.normalize("NFD")]))];
}
