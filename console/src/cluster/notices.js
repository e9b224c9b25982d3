// What `ringfort doctor` finds, and the latest events.

import { get } from "../api.js";
import { show } from "../bytes.js";
import { clock, sentence } from "../format.js";
import { interval, membership, useLoad } from "../hooks.js";
import { html } from "../html.js";
import { Card, Empty, when } from "../widgets.js";

/** @import { Cluster, ClusterEvent, Finding, Loaded } from "../types.js" */

const EVENTS_SHOWN = 50;

const TROUBLE = new Set(["lost", "data-lost", "snapshot-failed", "no-majority", "memory", "degraded"]);

/** @param {ClusterEvent} event */
export const isTrouble = (event) => TROUBLE.has(event.kind);

/** @param {{ finding: Finding, isAdvice?: boolean, isOpen?: boolean }} props */
function Item({ finding: { what, why, mend }, isAdvice, isOpen }) {
  return html`<details class=${isAdvice ? "advice" : ""} open=${isOpen}>
    <summary>${sentence(show(what, 600))}</summary>
    <p>${why}.</p>
    ${mend.map((command) => html`<code>${show(command, 2_000)}</code>`)}
  </details>`;
}

/** @param {{ cluster: Cluster }} props */
export function Doctor({ cluster }) {
  const diagnosis = useLoad((signal) => get("doctor", signal), {
    every: interval(cluster, 15_000),
    refresh: membership(cluster) + cluster.health.level,
  });
  return html`<${Card} title="Doctor" class="doctor">
    ${when(diagnosis, ({ findings, advice }) =>
      findings.length + advice.length
        ? html`<div class="scroll">
            ${findings.map((finding, index) => html`<${Item} key=${finding.why} finding=${finding} isOpen=${index === 0} />`)}
            ${advice.map((finding) => html`<${Item} key=${finding.why} finding=${finding} isAdvice />`)}
          </div>`
        : html`<${Empty}><strong>Nothing to do</strong>Quorum, replicas, memory, clocks and machines have passed all checks.<//>`,
    )}
  <//>`;
}

/** @param {{ events: Loaded<ClusterEvent[]>, title?: string }} props */
export function Events({ events, title = "Events" }) {
  /** @param {ClusterEvent} event */
  const item = (event) => html`<li key=${event.number} class=${isTrouble(event) ? "trouble" : ""}>
    <time>${clock(event.time_ms)}</time>
    <span>${sentence(show(event.text, 600))}</span>
  </li>`;
  return html`<${Card} title=${title} class="events">
    ${when(events, (all) =>
      all.length
        ? html`<ol class="scroll" tabindex="0" aria-label="Events, the newest first">${all.slice(-EVENTS_SHOWN).reverse().map(item)}</ol>`
        : html`<${Empty}>Nothing has happened.<//>`,
    )}
  <//>`;
}
