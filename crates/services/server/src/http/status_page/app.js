// Polls status.json and renders it. All data becomes text nodes; the page's content security policy forbids HTML from strings.
// The types are those of the crate `diagnosis`.

/**
 * @typedef {{ check: string, severity: string, summary: string, evidence: string, advice: string, command: string, page: string, member: string | null }} Finding
 * @typedef {Finding & { related: Finding[] }} Cause
 * @typedef {{ interval_seconds: number, age_seconds: number | null, bytes: number, failures: number, log_lag_seconds: number | null }} Backups
 * @typedef {{ version: string, is_leader: boolean, has_leader: boolean, stuck: object | null, stalled: string | null,
 *   commit_index: number, applied_index: number, db_bytes: number,
 *   wal_fsync: { count: number, p99_seconds: number } | null, links: { to: string, is_up: boolean }[], backups: Backups | null,
 *   settings: Record<string, string> }} Facts
 * @typedef {{ id: string, name: string, is_learner: boolean, facts: Facts | null }} Member
 * @typedef {{ prefix: string, keys: number, live_bytes: number, history_bytes: number }} PrefixSpace
 * @typedef {{ client: string | null, reads: number, writes: number, bytes: number, watchers: number }} Client
 * @typedef {{ space: { age_seconds: number, prefixes: PrefixSpace[], other: PrefixSpace } | null, scan_error: string | null,
 *   member: string, traffic: { seconds: number, clients: Client[] } }} Usage
 * @typedef {{ unix_seconds: number, reads_per_second: number, writes_per_second: number, request_p99_seconds: number | null,
 *   fsync_p99_seconds: number | null, db_bytes: number, db_in_use_bytes: number }} Point
 * @typedef {{ id: string, diagnosis: { findings: Cause[], unchecked: { members: string[], reason: string, is_gap: boolean }[] }, members: Member[],
 *   usage: Usage, history: Point[] }} Status
 * @typedef {{ name: string, style: string, value: (point: Point) => number | null }} Series
 * @typedef {Node | string} Content
 */

const POLL_MS = 5000;
const TIMEOUT_MS = 15000;
const HOUR_SECONDS = 3600;
const CHART = { height: 130, left: 52, right: 6, top: 12, bottom: 22 };

/** @type {(selector: string) => HTMLElement} */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/** @type {(tag: string, className: string, ...content: Content[]) => HTMLElement} */
function html(tag, className, ...content) {
  const element = document.createElement(tag);
  element.className = className;
  element.append(...content);
  return element;
}

/** @type {(tag: string, attributes: Record<string, string | number>, ...content: Content[]) => SVGElement} */
function svg(tag, attributes, ...content) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...content);
  return element;
}

/** @type {(value: number) => string} */
const count = (value) => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });

/** @type {(value: number) => string} */
function bytes(value) {
  const power = Math.max(0, Math.min(4, Math.floor(Math.log10(value) / 3)));
  return `${count(value / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @type {(seconds: number) => string} */
function duration(seconds) {
  if (seconds < 1) return `${count(seconds * 1000)} ms`;
  if (seconds < 120) return `${count(seconds)} s`;
  if (seconds < 2 * HOUR_SECONDS) return `${count(seconds / 60)} min`;
  return seconds < 48 * HOUR_SECONDS ? `${count(seconds / HOUR_SECONDS)} h` : `${count(seconds / 86400)} days`;
}

/** @type {(text: string) => string} */
const sentence = (text) => text.replace(/^(the|a|it|its|most|one|no|nothing|members|links|scrubbing|there|failed) /, (word) => word[0].toUpperCase() + word.slice(1));

/** @type {(member: Member) => string} */
const label = (member) => member.name || member.id;

/**
 * Replaces the content of an element if it has changed, so that a selection survives an update.
 * @type {(selector: string, ...content: HTMLElement[]) => void}
 */
function update(selector, ...content) {
  const old = find(selector).children;
  const isSame = old.length === content.length && content.every((element, index) => element.isEqualNode(old[index]));
  if (!isSame) find(selector).replaceChildren(...content);
}

/**
 * Returns a table whose columns from `firstNumber` on hold numbers, or the text `empty` without rows.
 * @type {(head: Content[], firstNumber: number, rows: Content[][], empty: string) => HTMLElement}
 */
function table(head, firstNumber, rows, empty) {
  if (rows.length === 0) return html("p", "empty", empty);
  /** @type {(tag: string, cells: Content[]) => HTMLElement} */
  const row = (tag, cells) => html("tr", "", ...cells.map((cell, column) => html(tag, column >= firstNumber ? "number" : "", cell)));
  return html("table", "", html("thead", "", row("th", head)), html("tbody", "", ...rows.map((cells) => row("td", cells))));
}

/**
 * Shows a cause with all its evidence, and then each of its fixes once.
 * @type {(cause: Cause) => HTMLElement}
 */
function card(cause) {
  const all = [cause, ...cause.related];
  const fixes = all.filter((finding, place) => all.findIndex((other) => other.command === finding.command) === place);
  const pages = new Set(all.map((finding) => `/usr/share/retcd/docs/${finding.page}`));
  return html(
    "article",
    `card finding ${cause.severity}`,
    html("h3", "", html("span", "state", cause.severity === "critical" ? "Critical " : "Warning "), sentence(cause.summary)),
    html("p", "evidence", `${sentence(cause.evidence)}.`),
    ...cause.related.map((finding) => html("p", "evidence", `${sentence(finding.summary)}: ${finding.evidence}.`)),
    ...fixes.flatMap((fix, place) => [html("p", "", `${fixes.length > 1 ? `${place + 1}. ` : ""}${fix.advice}:`), html("code", "", fix.command)]),
    html("p", "evidence", `Manual: ${[...pages].join(", ")}`),
  );
}

/** @type {(status: Status) => void} */
function renderFindings({ diagnosis: { findings, unchecked }, usage }) {
  const hasGaps = unchecked.some((entry) => entry.is_gap);
  const withoutFindings = hasGaps ? "Not everything could be checked" : "No problems found";
  const verdict = findings.length === 0 ? withoutFindings : `${findings.length} problem${findings.length === 1 ? "" : "s"} found`;
  if (find("#verdict").textContent !== verdict) find("#verdict").textContent = verdict;
  find("#verdict").className = `banner ${findings[0]?.severity ?? (hasGaps ? "" : "ok")}`;
  document.title = `${verdict} · ${usage.member} · retcd`;
  update("#findings", ...findings.map(card));
  find("#limits").hidden = unchecked.length === 0;
  find("#limits summary").textContent = `Not checked (${unchecked.length})`;
  update("#limits ul", ...unchecked.map(({ members, reason }) => html("li", "", members.length > 0 ? `${members.join(", ")}: ${reason}` : reason)));
}

/** @type {(status: Status) => void} */
function renderMembers({ id, members, diagnosis }) {
  const committed = Math.max(...members.map((member) => member.facts?.commit_index ?? 0));
  const rows = members.map((member) => {
    const { facts } = member;
    const finding = diagnosis.findings.flatMap((cause) => [cause, ...cause.related]).find((found) => found.member === label(member));
    const isReached = members.some((other) => other.facts?.links.some((link) => link.to === member.id && link.is_up));
    let [style, state] = finding ? [finding.severity, "Needs attention"] : ["ok", "Healthy"];
    if (!facts) [style, state] = isReached ? ["", "Not checked"] : ["critical", "Down"];
    else if (facts.stuck && !facts.stalled) [style, state] = ["critical", "Stuck"];
    else if (!facts.has_leader) [style, state] = ["critical", "No leader"];
    else if (diagnosis.findings.some((found) => found.check === "no-quorum")) [style, state] = ["critical", "No quorum"];
    const role = facts?.is_leader ? "Leader" : member.is_learner ? "Learner" : facts ? "Follower" : "Voter";
    return [
      html("span", "", label(member), html("span", "note", member.id === id ? " (this member)" : "")),
      html("span", `state ${style}`, state),
      role,
      facts ? count(Math.max(0, committed - facts.applied_index)) : "–",
      facts?.wal_fsync?.count ? `≤ ${duration(facts.wal_fsync.p99_seconds)}` : "–",
      facts ? bytes(facts.db_bytes) : "–",
      facts?.version ?? "–",
      html("code", "", member.id),
    ];
  });
  update("#members", table(["Name", "State", "Role", "Entries behind", "WAL sync p99", "Database", "Version", "ID"], 3, rows, "No members."));
}

/**
 * Returns the smallest round number that is at least `value`, and whose half is round too.
 * @type {(value: number) => number}
 */
function axisEnd(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 3, 4, 6, 8].find((step) => step * power >= value) ?? 10);
}

/** @type {(title: string, points: Point[], format: (value: number) => string, all: Series[]) => HTMLElement} */
function chart(title, points, format, all) {
  const columns = getComputedStyle(find("#charts")).gridTemplateColumns;
  const width = Math.max(200, Number.parseFloat(columns) - 31);
  const last = points.at(-1);
  const end = last?.unix_seconds ?? 0;
  // Until the member has run for an hour, the chart shows what there is.
  const span = Math.min(HOUR_SECONDS, Math.max(1, Math.ceil((end - (points[0]?.unix_seconds ?? 0)) / 120)) * 120);
  const peak = Math.max(0, ...all.flatMap((series) => points.map((point) => series.value(point) ?? 0)));
  const top = axisEnd(peak);
  /** @type {(time: number) => number} */
  const x = (time) => width - CHART.right - (Math.min(span, end - time) / span) * (width - CHART.left - CHART.right);
  /** @type {(value: number) => number} */
  const y = (value) => CHART.height - CHART.bottom - (value / top) * (CHART.height - CHART.top - CHART.bottom);

  const drawing = svg("svg", { viewBox: `0 0 ${width} ${CHART.height}`, role: "img", "aria-label": `${title}, at most ${format(peak)}` });
  for (const value of [0, top / 2, top]) {
    drawing.append(svg("line", { x1: CHART.left, x2: width - CHART.right, y1: y(value), y2: y(value) }));
    drawing.append(svg("text", { x: CHART.left - 6, y: y(value) + 4, "text-anchor": "end" }, value === 0 ? "0" : format(value)));
  }
  for (const [age, anchor] of /** @type {[number, string][]} */ ([[span, "start"], [span / 2, "middle"], [0, "end"]])) {
    drawing.append(svg("text", { x: x(end - age), y: CHART.height - 5, "text-anchor": anchor }, age === 0 ? "now" : `${age / 60} min ago`));
  }
  const caption = html("figcaption", "", html("strong", "", title));
  for (const series of all) {
    const steps = points.map((point, index) => {
      const value = series.value(point);
      if (value === null) return "";
      const place = `${x(point.unix_seconds).toFixed(1)} ${y(value).toFixed(1)}`;
      return index > 0 && series.value(points[index - 1]) !== null ? `L${place}` : `M${place}h0`;
    });
    drawing.append(svg("path", { d: steps.join(""), class: series.style }));
    const current = last ? series.value(last) : null;
    caption.append(html("span", `legend ${series.style}`, `${series.name} ${current === null ? "–" : format(current)}`));
  }
  return html("figure", "card", caption, drawing);
}

/** @type {(status: Status) => void} */
function renderCharts({ id, members, history }) {
  const quota = Number(members.find((member) => member.id === id)?.facts?.settings["quota-backend-bytes"] ?? 0);
  find("#charts").replaceChildren(
    chart("Requests a second", history, count, [
      { name: "reads", style: "first", value: (point) => point.reads_per_second },
      { name: "writes", style: "second", value: (point) => point.writes_per_second },
    ]),
    chart("Request latency", history, duration, [{ name: "p99 ≤", style: "first", value: (point) => point.request_p99_seconds }]),
    chart("WAL sync", history, duration, [{ name: "p99 ≤", style: "first", value: (point) => point.fsync_p99_seconds }]),
    chart("Database size", history, bytes, [
      { name: "in use", style: "first", value: (point) => point.db_in_use_bytes },
      { name: "file", style: "second", value: (point) => point.db_bytes },
      { name: "quota", style: "limit", value: () => quota || null },
    ]),
  );
}

/** @type {(usage: Usage) => void} */
function renderSpace({ space, scan_error }) {
  const all = space ? [...space.prefixes, { ...space.other, prefix: "(other)" }].filter((row) => row.live_bytes + row.history_bytes > 0) : [];
  const largest = Math.max(...all.map((row) => row.live_bytes + row.history_bytes));
  /** @type {(style: string, size: number) => HTMLElement} */
  const part = (style, size) => {
    const element = html("span", style);
    element.style.width = `${(100 * size) / largest}%`;
    return element;
  };
  const rows = all.map((row) => [
    html("div", "", html("code", "", row.prefix || "(no prefix)"), html("div", "bar", part("first", row.live_bytes), part("second", row.history_bytes))),
    count(row.keys),
    bytes(row.live_bytes),
    bytes(row.history_bytes),
  ]);
  const empty = scan_error ? `The scan failed: ${scan_error}` : space ? "There are no keys." : "Scanning the database…";
  update("#space", table(["Prefix", "Keys", html("span", "legend first", "Live"), html("span", "legend second", "History")], 1, rows, empty));
  find("#space-note").textContent = space ? `${duration(Math.max(1, Math.round(space.age_seconds)))} ago` : "";
}

/** @type {(usage: Usage) => void} */
function renderClients({ traffic: { seconds, clients } }) {
  const rows = clients.map((row) => [
    html("code", "", row.client ?? "(other)"),
    count(row.reads / seconds),
    count(row.writes / seconds),
    bytes(row.bytes / seconds),
    count(row.watchers),
  ]);
  update("#clients", table(["Client", "Reads/s", "Writes/s", "Bytes/s", "Watchers"], 1, rows, "No requests."));
  find("#clients-note").textContent = `of this member, last ${Math.round(seconds)} s`;
}

/** @type {(status: Status) => void} */
function renderBackups({ members }) {
  const rows = members.flatMap((member) => {
    const backups = member.facts?.backups;
    if (!backups) return [];
    const { age_seconds: age, log_lag_seconds: lag } = backups;
    const newest = age === null ? ["none", "–"] : [`${duration(Math.ceil(age))} ago`, bytes(backups.bytes)];
    return [[label(member), ...newest, duration(backups.interval_seconds), lag === null ? "off" : duration(lag), count(backups.failures)]];
  });
  const head = ["Member", "Newest backup", "Size", "Interval", "Log archive lag", "Failures"];
  update("#backups", table(head, 1, rows, "No member takes backups. Set --backup-url to schedule them."));
}

/** @type {Status | undefined} */
let shown;
let isPaused = false;

async function poll() {
  try {
    // Without the name and password that the page's own URL may have, which `fetch` refuses.
    const response = await fetch(`${location.origin}${location.pathname}status.json`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error((await response.text()).trim());
    const status = /** @type {Status} */ (await response.json());
    if (isPaused) return;
    shown = status;
    find("#member").textContent = status.usage.member;
    find("#updated").textContent = `Updated ${new Date().toLocaleTimeString()}`;
    for (const render of [renderFindings, renderMembers, renderCharts, renderBackups]) render(status);
    renderSpace(status.usage);
    renderClients(status.usage);
    showFailure("");
  } catch (error) {
    document.title = ["No response", shown?.usage.member, "retcd"].filter(Boolean).join(" · ");
    showFailure(`This member does not respond, so the figures below are out of date (${error instanceof Error ? error.message : error}).`);
  }
}

/** @type {(text: string) => void} */
function showFailure(text) {
  find("#stale").hidden = text === "";
  if (find("#stale").textContent !== text) find("#stale").textContent = text;
  document.body.classList.toggle("is-stale", text !== "");
}

find("#pause").addEventListener("click", () => {
  isPaused = !isPaused;
  find("#pause").setAttribute("aria-pressed", String(isPaused));
  find("#pause").textContent = isPaused ? "Resume updates" : "Pause updates";
  document.title = isPaused ? `Paused · ${document.title}` : document.title.replace(/^Paused · /, "");
});
addEventListener("resize", () => shown && renderCharts(shown));

for (;;) {
  // Also in a hidden tab, whose title is all that the user sees.
  if (!isPaused) await poll();
  // The first scan of a small database ends at once.
  await new Promise((resolve) => setTimeout(resolve, shown && !shown.usage.space && !shown.usage.scan_error ? POLL_MS / 5 : POLL_MS));
}
