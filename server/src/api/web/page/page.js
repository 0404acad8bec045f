// Polls /metrics and shows the result. The server judges its own health, by the rules of
// `ringbolt-admin status`. Text from the server only ever becomes a text node.

const POLL_MS = 1000;
/** Longer than the 2 s for which the metrics port of a starting member holds back its answer. */
const TIMEOUT_MS = 4000;
/** The figures cover this period, which keeps them steady enough to read. */
const WINDOW_MS = 5000;
/** Scrapes that are further apart, as in a tab that the browser has paused, leave a gap. */
const GAP_MS = 10_000;
const SPAN_MIN_MS = 60_000;
const SPAN_MAX_MS = 300_000;
const NONE = "–";

const STAGE_METRIC = "ringbolt_request_stage_duration_seconds";
const STAGES = {
  write: { queue: "Queue", wal: "WAL", replication: "Replication", apply: "Apply", send: "Send" },
  read: { queue: "Queue", read_index: "Read index", execute: "Execute", send: "Send" },
};

/**
 * @typedef {Record<string, string>} Labels
 * @typedef {{labels: Labels, value: number}} Series
 * @typedef {[lower: number, upper: number]} Bucket
 * @typedef {{rate: number, failures: number, p50?: Bucket, p99?: Bucket, means: number[]}} Calls
 * @typedef {{rate: number, all: number, behind: number}} Watches
 * @typedef {{write: Calls, read: Calls, watch: Watches}} Traffic
 * @typedef {{time: number, traffic?: Traffic}} Point A point without traffic is a gap.
 * @typedef {{at: number, label: string}} Tick `at` is 0 at the bottom and 1 at the top.
 * @typedef {{ticks: Tick[], place: (value: number) => number}} Axis
 * @typedef {{id: string, name: string, role: string, state: string, level: string}} Member
 * @typedef {object} Verdict
 * @property {string} level
 * @property {string} title
 * @property {string} heading
 * @property {string} details
 * @property {{cause: string, next_step: string}[]} causes
 * @property {Member[]} members
 * @property {Record<string, {state: string, level: string} | undefined>} capacity
 */

/** One response of /metrics. */
class Scrape {
  /** @param {string} text */
  constructor(text) {
    this.time = Date.now();
    /** @type {Map<string, Series[]>} */
    this.families = new Map();
    for (const line of text.split("\n")) {
      const [, name, pairs = "", value] = /^(\w+)(?:\{(.*)\})? (\S+)$/s.exec(line) ?? [];
      if (!name) continue;
      /** @type {Labels} */
      const labels = {};
      for (const [, label, escaped] of pairs.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/gs)) {
        labels[label] = escaped.replace(/\\(.)/gs, (_, sign) => (sign === "n" ? "\n" : sign));
      }
      if (!this.families.has(name)) this.families.set(name, []);
      this.families.get(name)?.push({ labels, value: Number(value) });
    }
    this.id = this.labels("etcd_server_id").server_id;
    /** @type {Verdict} */
    this.verdict = JSON.parse(/\n# VERDICT ([^\n]*)\n$/.exec(text)?.[1] ?? "null");
  }

  /** @param {string} name @param {Labels} wanted */
  all(name, wanted = {}) {
    const pairs = Object.entries(wanted);
    const family = this.families.get(name) ?? [];
    return family.filter(({ labels }) => pairs.every(([label, text]) => labels[label] === text));
  }

  /** Returns NaN if there is no such series. @param {string} name @param {Labels} [wanted] */
  value(name, wanted) {
    return this.all(name, wanted)[0]?.value ?? NaN;
  }

  /** @param {string} name @param {Labels} [wanted] @returns {Labels} */
  labels(name, wanted) {
    return this.all(name, wanted)[0]?.labels ?? {};
  }
}

// Rates and latencies

/** The scrapes of the last WINDOW_MS, without a restart or a gap between them. @type {Scrape[]} */
let recent = [];
/** What the plots show. @type {Point[]} */
let points = [];
/** @type {Scrape | undefined} */
let latest;

/** @param {Scrape} from @param {Scrape} to @param {"write" | "read"} kind @returns {Calls} */
function callsBetween(from, to, kind) {
  /** @param {string} suffix @param {Labels} labels */
  const increase = (suffix, labels) =>
    to.value(STAGE_METRIC + suffix, labels) - from.value(STAGE_METRIC + suffix, labels);
  const total = { kind, stage: "total" };
  const count = increase("_count", total);
  const buckets = to.all(`${STAGE_METRIC}_bucket`, total).map(({ labels }) => labels);
  const bounds = buckets.map(({ le }) => (le === "+Inf" ? Infinity : Number(le)));
  /** @param {number} share @returns {Bucket | undefined} */
  const percentile = (share) => {
    const index = buckets.findIndex((labels) => increase("_bucket", labels) >= share * count);
    return count > 0 ? [bounds[index - 1] ?? 0, bounds[index]] : undefined;
  };
  /** @param {string} result */
  const rate = (result) => {
    const [before, after] =
      [from, to].map((scrape) => scrape.value("ringbolt_requests_total", { kind, result }));
    return (1000 * (after - before)) / (to.time - from.time);
  };
  return {
    rate: rate("succeeded"),
    failures: rate("failed"),
    p50: percentile(0.5),
    p99: percentile(0.99),
    means: Object.keys(STAGES[kind]).map((stage) => increase("_sum", { kind, stage }) / count),
  };
}

/** @param {Scrape} from @param {Scrape} to @returns {Traffic} */
function trafficBetween(from, to) {
  const events = "etcd_debugging_mvcc_events_total";
  // Every watcher has an event waiting now and then, so only the window's lowest count matters.
  const waiting = "etcd_debugging_mvcc_slow_watcher_total";
  const watch = {
    rate: (1000 * (to.value(events) - from.value(events))) / (to.time - from.time),
    all: to.value("etcd_debugging_mvcc_watcher_total"),
    behind: Math.min(...[...recent, to].map((scrape) => scrape.value(waiting))),
  };
  return { write: callsBetween(from, to, "write"), read: callsBetween(from, to, "read"), watch };
}

/** Whether their counters can be subtracted. @param {Scrape} from @param {Scrape} to */
function isContinuous(from, to) {
  const start = "process_start_time_seconds";
  const elapsed = to.time - from.time;
  if (!Object.is(from.value(start), to.value(start)) || elapsed <= 0 || elapsed > GAP_MS) {
    return false;
  }
  return Object.values(trafficBetween(from, to)).every(({ rate }) => rate >= 0);
}

/** Adds a point to the plots. @param {Scrape | undefined} scrape Absent after a failed poll. */
function record(scrape) {
  const time = scrape?.time ?? Date.now();
  // The same address can lead to another member, for example through a load balancer.
  if (scrape && scrape.id !== latest?.id) [recent, points] = [[], []];
  if (!scrape || !latest || !isContinuous(latest, scrape)) recent = [];
  while (recent.length > 1 && time - recent[1].time >= WINDOW_MS) recent.shift();
  points = points.filter((point) => point.time < time && time - point.time <= SPAN_MAX_MS);
  points.push({ time, traffic: scrape && recent[0] && trafficBetween(recent[0], scrape) });
  if (scrape) recent.push(scrape);
  latest = scrape ?? latest;
}

// Text

/** @param {number} value */
const whole = (value) => (Number.isFinite(value) ? Math.round(value).toLocaleString("en") : NONE);

/** @param {number} value @param {number} digits */
const rounded = (value, digits) => Number(value.toPrecision(digits));

/** @param {number} value */
const figure = (value) => (value < 10 ? String(rounded(value, 2)) : whole(value));

/** @param {number} seconds @returns {[factor: number, unit: string]} */
function timeUnit(seconds) {
  if (seconds >= 1) return [1, "s"];
  return seconds >= 1e-3 ? [1e3, "ms"] : [1e6, "µs"];
}

/** @param {number} seconds */
function duration(seconds) {
  const [factor, unit] = timeUnit(rounded(seconds, 2));
  if (seconds < 1e-6) return "< 1 µs";
  return Number.isFinite(seconds) ? `${rounded(seconds * factor, 2)} ${unit}` : NONE;
}

/** A histogram tells only which bucket holds a percentile. @param {Bucket} [bucket] */
function bucketText(bucket) {
  if (!bucket) return NONE;
  if (bucket[1] === Infinity) return `> ${duration(bucket[0])}`;
  const [factor, unit] = timeUnit(bucket[1]);
  const bounds = bucket.map((bound) => rounded(bound * factor, bound * factor < 10 ? 1 : 2));
  return `${bounds.join("–")} ${unit}`;
}

/** @param {number} size */
function bytes(size) {
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), 4);
  return `${figure(size / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {string} text */
const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Elements

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/** @param {string} tag @param {string} className @param {(Node | string)[]} children */
function element(tag, className, ...children) {
  const node = Object.assign(document.createElement(tag), { className });
  node.append(...children);
  return node;
}

/** @param {string} tag @param {object} attributes @param {(Node | string)[]} children */
function shape(tag, attributes, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

/**
 * Replaces only the children that differ, so that a selection survives and a screen reader does
 * not repeat the verdict every second.
 * @param {string} selector @param {(Node | string)[]} children
 */
function fill(selector, ...children) {
  const parent = find(selector);
  children.forEach((child, index) => {
    const node = typeof child === "string" ? new Text(child) : child;
    const old = parent.childNodes[index];
    if (!old) parent.append(node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/** @param {(Node | string)[]} label @param {number} share @param {string} text */
function bar(label, share, text, isMain = false) {
  const filled = element("div", "");
  filled.style.width = share > 0 ? `max(3px, ${Math.min(100 * share, 100).toFixed(1)}%)` : "0";
  return element("div", isMain ? "bar main" : "bar",
    element("span", "", ...label), element("div", "track", filled), element("b", "", text));
}

// Plots

/** @param {number[]} values @param {string} unit @returns {Axis} */
function linearAxis(values, unit) {
  const most = Math.max(2, ...values.map((value) => 1.05 * value));
  const decade = 10 ** Math.floor(Math.log10(most));
  const tops = [12, 16, 20, 30, 40, 60, 80].map((tenths) => (tenths * decade) / 10);
  const top = tops.find((value) => value >= most && value % 2 === 0) ?? 10 * decade;
  /** @param {number} at */
  const label = (at) => (at * top).toLocaleString("en", { notation: "compact" }) + (at ? unit : "");
  const ticks = [0, 0.5, 1].map((at) => ({ at, label: label(at) }));
  return { ticks, place: (value) => value / top };
}

/** A logarithmic axis, with three or four ticks at powers of ten. @param {number[]} values */
function timeAxis(values) {
  const powers = (values.length ? values : [1e-4]).map(Math.log10);
  const low = Math.floor(Math.min(...powers));
  const needed = Math.max(2, Math.ceil(Math.max(...powers) - low));
  const decades = needed === 3 ? 3 : needed + (needed % 2);
  const places = decades === 3 ? [0, 1 / 3, 2 / 3, 1] : [0, 0.5, 1];
  const ticks = places.map((at) => ({ at, label: duration(10 ** (low + at * decades)) }));
  return { ticks, place: (/** @type {number} */ value) => (Math.log10(value) - low) / decades };
}

/** The middle of a bucket on a logarithmic axis. @param {Bucket} [bucket] */
function middle(bucket) {
  if (!bucket) return NaN;
  const [lower, upper] = bucket;
  return lower > 0 && upper < Infinity ? Math.sqrt(lower * upper) : lower || upper;
}

/** @param {number} span */
function timeLabels(span) {
  const step = span <= 2 * SPAN_MIN_MS ? 30_000 : 60_000;
  return Array.from({ length: Math.floor(span / step) + 1 }, (_, index) => {
    const age = index * step;
    const label = step < 60_000 ? `−${age / 1000} s` : `−${age / 60_000} min`;
    const place = { x: `${100 * (1 - age / span)}%`, y: "100%", dy: 16 };
    const anchor = age === 0 ? "end" : age > 0.97 * span ? "start" : "middle";
    return shape("text", { ...place, "text-anchor": anchor }, age ? label : "now");
  });
}

/**
 * Draws one line with the area below it, or a solid and a dotted line above the labels of the time.
 * @param {string} selector
 * @param {(values: number[]) => Axis} axisOf
 * @param {((traffic: Traffic) => number)[]} lines NaN interrupts a line.
 */
function plot(selector, axisOf, lines, emptyText = "") {
  const now = points[points.length - 1].time;
  const first = points.find(({ traffic }) => traffic);
  const span = Math.max(now - (first?.time ?? now), SPAN_MIN_MS);
  const columns = lines.map((line) => points.map(({ traffic }) => (traffic ? line(traffic) : NaN)));
  const known = columns.flat().filter(Number.isFinite);
  const axis = axisOf(known);
  const paths = columns.flatMap((values, line) => {
    /** @type {number[][][]} */
    const runs = [];
    values.forEach((value, index) => {
      if (!Number.isFinite(value)) return;
      if (!Number.isFinite(values[index - 1])) runs.push([]);
      runs[runs.length - 1].push([1 - (now - points[index].time) / span, 1 - axis.place(value)]);
    });
    // The first point is repeated, so that a point without neighbours appears as a dot.
    const d = runs.map((run) => `M${run[0]} L${run.join(" ")}`).join(" ");
    const area = runs.map((run) => `M${run[0][0]},1 L${run.join(" ")} V1 Z`).join(" ");
    const stroke = shape("path", { d, class: line ? "high" : "" });
    return lines.length > 1 ? [stroke] : [shape("path", { d: area, class: "area" }), stroke];
  });
  const grid = axis.ticks.flatMap(({ at, label }) => {
    const y = `${100 * (1 - at)}%`;
    const text = shape("text", { x: -8, y, dy: 3.5, "text-anchor": "end" }, label);
    return [shape("line", { x2: "100%", y1: y, y2: y }), text];
  });
  const centre = { x: "50%", y: "50%", dy: 4, "text-anchor": "middle", class: "empty" };
  fill(selector, ...grid, ...(lines.length > 1 ? timeLabels(span) : []),
    shape("svg", { viewBox: "0 0 1 1", preserveAspectRatio: "none" }, ...paths),
    shape("text", centre, first && !known.length ? emptyText : ""));
}

// Sections

/** @param {string} state @param {string} title @param {string} verdict @param {Node[]} advice */
function showVerdict(state, title, verdict, ...advice) {
  document.body.dataset.state = state;
  document.title = `${title} · ${find("#name").textContent || location.host} · Ringbolt`;
  fill("#verdict", verdict);
  fill("#advice", ...advice);
}

/** Turns the `quoted` parts of one of our own texts into code. @param {string} text */
const withCode = (text) =>
  text.split("`").map((part, index) => (index % 2 ? element("code", "", part) : part));

/** @param {Scrape} scrape */
function showHealth({ verdict }) {
  const causes = verdict.causes.map(({ cause, next_step }) =>
    element("p", "", element("b", "", ...withCode(cause)), " ", ...withCode(next_step)));
  if (verdict.details) causes.unshift(element("p", "", verdict.details));
  showVerdict(verdict.level, verdict.title, verdict.heading, ...causes);
}

/** @param {Scrape} scrape */
function showHeader(scrape) {
  const { keyspace, fsync } = scrape.labels("ringbolt_keyspace_info");
  const facts = [
    ...(keyspace === "default" ? [] : [["Keyspace", keyspace]]),
    ["Keys", whole(scrape.value("etcd_debugging_mvcc_keys_total"))],
    ["Revision", whole(scrape.value("etcd_debugging_mvcc_current_revision"))],
    ["Fsync", fsync],
    ["Version", scrape.labels("ringbolt_build_info").version],
  ];
  fill("#name", scrape.verdict.members.find(({ id }) => id === scrape.id)?.name ?? scrape.id);
  fill("#facts",
    ...facts.map(([label, text]) => element("li", "", `${label} `, element("b", "", text))));
}

/** @param {Scrape} scrape @param {Member} member */
function memberRow(scrape, member) {
  const isSelf = member.id === scrape.id;
  const leader = scrape.labels("ringbolt_leader_info").id;
  const isUp = isSelf || scrape.value("etcd_network_active_peers", { Remote: member.id }) === 1;
  const lag = isSelf
    ? scrape.value("etcd_server_proposals_committed_total") -
      scrape.value("etcd_server_proposals_applied_total")
    : scrape.value("ringbolt_peer_lag_entries", { Remote: member.id });
  // Without a leader, this member cannot tell whether it has seen the latest commit. And "up to
  // date" would promise too much of a peer that is not answering.
  const isKnown = leader !== undefined && (isUp ? lag >= 0 : lag > 0);
  const behind = `${whole(lag)} ${lag === 1 ? "entry" : "entries"} behind`;
  return element("tr", "",
    element("td", "", member.name, isSelf ? element("small", "", " this member") : ""),
    element("td", "id", element("code", "", member.id)),
    element("td", "", element("span", member.role, capitalized(member.role))),
    element("td", `state ${member.level}`, capitalized(member.state)),
    isKnown
      ? element("td", lag ? member.level : "", lag ? behind : "Up to date")
      : element("td", "unknown", NONE));
}

/** @param {Scrape} scrape */
function showMembers(scrape) {
  const { members } = scrape.verdict;
  fill("#members tbody", ...members.map((member) => memberRow(scrape, member)));
  const leader = scrape.labels("ringbolt_leader_info");
  // A peer that runs etcd reports its progress only to the leader.
  const lacksLag = scrape.all("etcd_network_active_peers").some(
    ({ labels, value }) => value && !scrape.all("ringbolt_peer_lag_entries", labels).length);
  let note = leader.id ? "" : "No leader is known";
  if (leader.id && leader.id !== scrape.id && lacksLag) {
    note = "Only the leader knows the lag of every peer";
  }
  fill("#members-note", note);
}

/** @param {Scrape} scrape */
function showCapacity(scrape) {
  const quota = scrape.value("etcd_server_quota_backend_bytes");
  const used = bytes(scrape.value("etcd_mvcc_db_total_size_in_bytes"));
  const isOnDisk = scrape.labels("ringbolt_keyspace_info").fsync !== "memory";
  const resources = [
    ["quota", "Quota", quota > 0 ? `${used} of ${bytes(quota)}` : `${used}, no limit`],
    ["memory", "Memory", `${bytes(scrape.value("process_resident_memory_bytes"))} resident`],
    ["disk", "Disk", isOnDisk ? "needed by this store" : "holds no keys"],
  ];
  fill("#capacity .bars", ...resources.map(([resource, name, detail]) => {
    const ratio = scrape.value("ringbolt_fullness_ratio", { resource });
    // Rounded down, because 100% means that writes are refused.
    const percent = ratio > 0 && ratio < 0.01 ? "< 1%" : `${Math.floor(100 * ratio + 1e-9)}%`;
    const lack = scrape.verdict.capacity[resource];
    const text = ratio >= 0 ? (lack ? `${lack.state} · ` : "") + percent : NONE;
    const row = bar([name, element("small", "", detail)], ratio, text);
    if (lack) row.dataset.state = lack.level;
    return row;
  }));
}

/** @param {keyof Traffic} kind @param {number} rate @param {string[]} legend */
function showRate(kind, rate, ...legend) {
  fill(`#${kind} .rate strong`, figure(rate));
  fill(`#${kind} .key b`, legend[0]);
  fill(`#${kind} .key.high b`, legend[1]);
  plot(`#${kind} .rates`, (values) => linearAxis(values, "/s"), [(traffic) => traffic[kind].rate]);
}

/** @param {"write" | "read"} kind @param {Calls} [calls] */
function showCalls(kind, calls) {
  showRate(kind, calls?.rate ?? NaN, bucketText(calls?.p50), bucketText(calls?.p99));
  fill(`#${kind} .rate b`, calls?.failures ? `${figure(calls.failures)}/s fail` : "");
  plot(`#${kind} .detail`, timeAxis,
    [(traffic) => middle(traffic[kind].p50), (traffic) => middle(traffic[kind].p99)],
    `No ${kind}s in this period`);
  const means = calls?.means ?? [];
  const total = means.reduce((sum, mean) => sum + mean, 0);
  fill(`#${kind} .bars`, ...Object.values(STAGES[kind]).map((name, index) => {
    const mean = means[index] ?? NaN;
    return bar([name], mean / total, duration(mean), mean === Math.max(...means));
  }));
}

/** @param {Watches} [watches] */
function showWatches({ rate, all, behind } = { rate: NaN, all: NaN, behind: NaN }) {
  showRate("watch", rate, whole(all), whole(behind));
  plot("#watch .detail", (values) => linearAxis(values, ""),
    [({ watch }) => watch.all, ({ watch }) => watch.behind]);
  fill("#watch .bars",
    bar(["Up to date"], 1 - behind / all, whole(all - behind), all > 2 * behind),
    bar(["Behind"], behind / all, whole(behind), behind > 0 && all <= 2 * behind));
}

/** @param {unknown} failure The status and body of the response, or what `fetch` has thrown. */
function showSilence(failure) {
  const [status, body] = Array.isArray(failure) ? failure : [];
  const lastTime = latest && new Date(latest.time);
  const isToday = lastTime?.toDateString() === new Date().toDateString();
  const since = isToday ? lastTime?.toLocaleTimeString() : lastTime?.toLocaleString();
  if (since) fill("#members-note", `As of ${since}`);
  for (const cell of document.querySelectorAll("#members td:nth-child(n + 4)")) {
    cell.replaceWith(element("td", "unknown", NONE));
  }
  // A proxy in front of a dead server answers 503 too, but not with this text.
  if (status === 503 && body.startsWith("this member is loading")) {
    const advice = "It is loading its data or waiting for its peers. Its log tells which.";
    return showVerdict("waiting", "Starting", "This member is starting.", element("p", "", advice));
  }
  let cause = "The connection failed, so the server may have stopped.";
  if (status) cause = `The response has HTTP status ${status} and no verdict. Check the proxy.`;
  if (failure instanceof DOMException) {
    cause = "The request timed out, so the server may be frozen, cut off or still starting.";
  }
  const verdict = `This member has not answered ${since ? `since ${since}` : "yet"}.`;
  showVerdict("silent", "No answer", verdict, element("p", "", `${cause} This page keeps trying.`));
}

async function poll() {
  // The URL is relative for the sake of proxies, and has no password, which `fetch` would refuse.
  const { origin, pathname } = location;
  const url = new URL(`${pathname.endsWith("/") ? "../" : ""}metrics?verdict`, origin + pathname);
  let scrape, failure;
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const response = await fetch(url, { cache: "no-store", signal });
    const text = await response.text();
    const parsed = new Scrape(text);
    if (response.ok && parsed.id && parsed.verdict) scrape = parsed;
    else failure = [response.status, text];
  } catch (error) {
    failure = error;
  }
  setTimeout(poll, POLL_MS);
  record(scrape);
  document.body.classList.toggle("stale", !scrape);
  if (scrape) [showHeader, showHealth, showMembers, showCapacity].forEach((show) => show(scrape));
  else showSilence(failure);
  const { traffic } = points[points.length - 1];
  showCalls("write", traffic?.write);
  showCalls("read", traffic?.read);
  showWatches(traffic?.watch);
}

poll();
