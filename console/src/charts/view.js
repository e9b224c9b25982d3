// Charts of the last hour: for the cluster, for one node, or with one line for each node.

import { useMemo } from "../../vendor/hooks.js";
import { get } from "../api.js";
import { show } from "../bytes.js";
import { Events } from "../cluster/notices.js";
import { colorOf, PALETTE, sorted } from "../colors.js";
import { compact, micros, percent, size, sum } from "../format.js";
import { interval, useLoad } from "../hooks.js";
import { html } from "../html.js";
import { linkWith, navigate } from "../route.js";
import { Card, Empty, MissingNodes, Segments, when } from "../widgets.js";
import { Plot } from "./plot.js";

/** @import { History, Loaded, NodeFigures, Series, ViewProps } from "../types.js" */

const POINTS_LIMIT = 720;
const MINUTES = [5, 15, 60];

/** The value of the parameter `node` that shows a line for each node. */
const EACH = "each";

const DASHES = [undefined, [5, 3], [1.5, 2.5]];

/** Each chart with its series and their labels. Nodes are compared by the series at `compared`, or the first. */
const CHARTS = [
  {
    title: "Requests",
    note: "Commands of clients per second",
    format: compact,
    series: { requests_per_second: "Requests" },
  },
  { title: "Hit ratio", note: "Reads that find their key", format: percent, most: 1, series: { hit_ratio: "Hits" } },
  {
    title: "Latency",
    note: "Time to run a command, without the network; sampled",
    format: micros,
    isLogarithmic: true,
    compared: 1,
    series: { latency_p50_micros: "p50", latency_p99_micros: "p99", latency_p999_micros: "p99.9" },
  },
  {
    title: "Memory",
    note: "In use, replicas included",
    format: size,
    isBytes: true,
    series: { used_bytes: "Used", limit_bytes: "Limit" },
  },
  {
    title: "Evictions and expiries",
    note: "Keys per second",
    format: compact,
    series: { evictions_per_second: "Evicted", expiries_per_second: "Expired" },
  },
  { title: "Clients", note: "Open connections", format: compact, least: 4, series: { clients: "Clients" } },
  {
    title: "Replication lag",
    note: "How far the slowest replica is behind",
    format: size,
    isBytes: true,
    least: 1024,
    series: { lag_bytes: "Lag" },
  },
  {
    title: "Forwarded share",
    note: "Requests that are passed on to another node",
    format: percent,
    most: 1,
    series: { forwarded_ratio: "Forwarded" },
  },
];

/**
 * Appends new points. Those of a node that has died meanwhile stay.
 * @param {History | undefined} old
 * @param {History} added
 * @returns {History}
 */
function append(old, added) {
  if (!old) return added;
  /** @type {(before?: Series, after?: Series) => Series} */
  const join = (before, after) => {
    /** @param {string} name */
    const values = (name) => [
      ...(before?.[name] ?? old.times_ms.map(() => null)),
      ...(after?.[name] ?? added.times_ms.map(() => null)),
    ];
    return Object.fromEntries(Object.keys(added.total).map((name) => [name, values(name).slice(-POINTS_LIMIT)]));
  };
  const ids = Object.keys({ ...old.nodes, ...added.nodes });
  return {
    ...added,
    times_ms: [...old.times_ms, ...added.times_ms].slice(-POINTS_LIMIT),
    total: join(old.total, added.total),
    nodes: Object.fromEntries(ids.map((id) => [id, join(old.nodes[id], added.nodes[id])])),
  };
}

/** @param {{ nodes: NodeFigures[] }} props */
function MoreMemory({ nodes }) {
  const known = nodes.filter((node) => node.hits_gained.length);
  if (!known.length) return html`<${Empty}>The estimate needs reads, and more than 32,000 keys on a node.<//>`;
  // A node counts by its share of the reads. Without reads, all count the same.
  const reads = (/** @type {NodeFigures} */ node) => node.hits_per_second + node.misses_per_second + 1e-6;
  const steps = known[0].hits_gained;
  const gains = steps.map(
    (_, step) => sum(known, (node) => reads(node) * node.hits_gained[step].ratio) / sum(known, reads),
  );
  const limit = sum(nodes, (node) => node.limit_bytes);
  return html`<${Plot} x=${[1, ...steps.map((step) => step.memory)]} least=${0.02}
    lines=${[{ label: "Hit ratio", color: PALETTE[2], values: [0, ...gains] }]}
    format=${(/** @type {number} */ gain) => `+${percent(gain)}`} formatX=${(/** @type {number} */ factor) => size(factor * limit)} />`;
}

/** @param {Omit<ViewProps, "params"> & { history: History, scope: string, minutes: number }} props */
function Charts({ cluster, history, scope, minutes, events, figures }) {
  const since = (history.times_ms.at(-1) ?? 0) - minutes * 60_000;
  const first = history.times_ms.findIndex((time) => time > since);
  const x = useMemo(() => history.times_ms.slice(first).map((time) => time / 1_000), [history, first]);
  const recent = { ...events, data: events.data?.filter((event) => event.time_ms > since) };
  /** @param {(typeof CHARTS)[number]} chart */
  const linesOf = (chart) => {
    const series = Object.entries(chart.series);
    if (scope !== EACH) {
      return series.map(([name, label], index) => ({
        label,
        color: PALETTE[index],
        dash: DASHES[index],
        values: history.total[name].slice(first),
      }));
    }
    return sorted(cluster.nodes)
      .filter((node) => history.nodes[node.id])
      .map((node) => ({
        label: show(node.address),
        color: colorOf(node.id),
        values: history.nodes[node.id][series[chart.compared ?? 0][0]].slice(first),
      }));
  };
  return html`<${MissingNodes} nodes=${history.missing} />
    <div class="charts">
      ${CHARTS.map(({ title, note, series, compared = 0, ...scale }, index) => {
        const labels = Object.values(series);
        return html`<${Card} title=${title} note=${scope === EACH && labels.length > 1 ? `${labels[compared]} only. ${note}` : note}>
          <${Plot} x=${x} lines=${linesOf(CHARTS[index])} events=${recent.data} ...${scale} />
        <//>`;
      })}
      <${Card} title="With more memory" note="Estimated gain in hit ratio, by memory limit">
        ${when(figures, ({ nodes }) => html`<${MoreMemory} nodes=${nodes.filter((node) => [node.id, EACH, ""].includes(scope))} />`)}
      <//>
    </div>
    <${Events} title="Events in this time" events=${recent} />`;
}

/** @param {ViewProps} props */
export function ChartsView({ cluster, events, figures, params }) {
  const scope = params.get("node") ?? "";
  const minutes = MINUTES.find((known) => known === Number(params.get("minutes"))) ?? 60;
  const history = useLoad(
    async (signal, /** @type {Loaded<History>} */ { data: old }) => {
      const node = scope && scope !== EACH ? scope : undefined;
      return append(old, await get("history", signal, { since: old?.times_ms.at(-1), node, by_node: scope === EACH }));
    },
    { every: interval(cluster, 5_000), key: scope },
  );
  const ranges = MINUTES.map((known) => [
    known === 60 ? "1 hour" : `${known} min`,
    linkWith({ minutes: known }),
    known === minutes,
  ]);
  const isDown = cluster.nodes.some((node) => node.id === scope && node.state === "dead");
  return html`
    <div class="toolbar">
      <select aria-label="Nodes" value=${scope}
        onChange=${(/** @type {{ currentTarget: HTMLSelectElement }} */ event) => navigate({ node: event.currentTarget.value || undefined })}>
        <option value="">Whole cluster</option>
        <option value=${EACH}>Compare nodes</option>
        ${sorted(cluster.nodes).map((node) => html`<option value=${node.id}>${show(node.address)}</option>`)}
      </select>
      <${Segments} label="Time range" options=${ranges} />
      <span class="note">Each node keeps its own last hour. Dashed vertical lines mark events.</span>
    </div>
    ${when(history, (data) =>
      data.times_ms.length
        ? html`<${Charts} ...${{ cluster, scope, minutes, events, figures }} history=${data} />`
        : html`<${MissingNodes} nodes=${data.missing} />
            <div class="card"><${Empty}>${isDown ? "This node is down, and so is its history." : "The first values arrive within ten seconds."}<//></div>`,
    )}`;
}
