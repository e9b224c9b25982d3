// Completion and help for command names, from COMMAND DOCS.

import { call } from "../api.js";

/** @import { Reply } from "../types.js" */
/** @typedef {{ name: string, summary: string, complexity: string }} Doc `name` has two words for a subcommand. */

const SUGGESTIONS_LIMIT = 8;

/** @param {Reply | undefined} reply */
const entriesOf = (reply) =>
  /** @type {[string, Reply][]} */ (reply && typeof reply === "object" && "map" in reply ? reply.map : []);

/**
 * @param {Reply | undefined} reply
 * @returns {Doc[]}
 */
function docsOf(reply) {
  return entriesOf(reply).flatMap(([name, fields]) => {
    const { summary, complexity, subcommands } = Object.fromEntries(entriesOf(fields));
    const doc = {
      name: name.replace("|", " ").toUpperCase(),
      summary: String(summary ?? ""),
      complexity: String(complexity ?? ""),
    };
    return [doc, ...docsOf(subcommands)];
  });
}

/** @param {AbortSignal} signal */
export async function loadDocs(signal) {
  return docsOf(await call(["COMMAND", "DOCS"], 0, signal)).sort((one, other) => (one.name < other.name ? -1 : 1));
}

/** @param {string} line */
const normalized = (line) => line.trimStart().replace(/\s+/g, " ").toUpperCase();

/**
 * The commands that a line may be the beginning of.
 * @param {Doc[]} docs
 * @param {string} line
 */
export function suggest(docs, line) {
  const typed = normalized(line);
  const fits = (/** @type {Doc} */ { name }) => name.startsWith(typed) && name.includes(" ") === typed.includes(" ");
  return typed ? docs.filter(fits).slice(0, SUGGESTIONS_LIMIT) : [];
}

/**
 * The command that a line begins with.
 * @param {Doc[]} docs
 * @param {string} line
 */
export function docOf(docs, line) {
  const typed = `${normalized(line)} `;
  return docs.findLast(({ name }) => typed.startsWith(`${name} `));
}
