// The dashboard's views. dom.js builds their elements, and live.js reads their data.
"use strict";

/** @typedef {Record<string, string>} Labels */
/** @typedef {{id: string, name: string, address: string, role: string, state: string, availability: string,
 *   problem: string, labels: Labels, nanoCpus: number, memory: number, release: string, platform: string}} ClusterNode */
/** @typedef {{id: string, name: string, mode: string, image: string, running: number, desired: number, completed?: ?number,
 *   stack: ?string, status: ?string, update: ?string, ports: string[], morePorts: number}} Service */
/** @typedef {{service: string, slot: string, node: ?string, state: string}} LiveTask */
/** @typedef {{nodes: ClusterNode[], services: Service[], tasks: LiveTask[]}} Overview */
/** @typedef {Record<string, {cpuPercent: number, memory: number}>} Usage */
/** @typedef {{name: string, severity: string, objectType: string, objectId: string, object: string, since: number,
 *   cause: string, advice: string, command: string, causedBy: ?number}} Problem */
/** @typedef {{hasQuorum: boolean, manager: string, problems: Problem[], releases: Record<string, any>[]}} ClusterStatus */

const EVENTS_PER_PAGE = 50;
/** The server keeps so many. */
const MAX_EVENTS = 2000;
/** The problems that the output of a failed task explains, and for how many services it is read. */
const EXPLAINED = ["crash-loop", "out-of-memory", "job-failed", "update-paused", "update-rolled-back"];
const MAX_EXPLAINED = 5;
/** Services named on a node's card. Those that match the filter or do not run come first. */
const MAX_CHIPS = 10;
/** Problems shown at once. The filter finds the others. */
const MAX_PROBLEMS = 30;
/** The statuses of a service that name no problem. */
const NORMAL = ["running", "succeeded", "scheduled", "suspended", "stopped", "starting", "updating", "canary"];

/** @type {Record<string, string>} */
const TONES = {
  ready: "good", running: "good", completed: "good", complete: "good", passed: "good", succeeded: "good", up: "good",
  down: "bad", failed: "bad", timed_out: "bad", rejected: "bad", orphaned: "bad", paused: "bad", rollback_paused: "bad",
  shutdown: "muted", remove: "muted", scheduled: "muted", stopped: "muted", critical: "bad",
  current: "good", standby: "good", shared: "good", lost: "bad", unused: "muted", restarting: "bad", skipped: "muted",
};

/** Past the first page, the events stay as they were, so that new ones do not shift the rows. @type {any[]} */
let pagedEvents = [];
/** The lines that each log shows. @type {Map<string, any[]>} */
const shownLogs = new Map();

/** A button that changes the view's settings. @type {(label: string, disabled: boolean, changes: Attributes) => HTMLElement} */
function button(label, disabled, changes) {
  const node = element("button", disabled ? { disabled: "" } : {}, label);
  node.onclick = () => change(changes);
  return node;
}

/** @type {(columns: string[], cells: Child[]) => HTMLElement} */
function tableRow(columns, cells) {
  const row = element("tr", {}, cells.map((cell, index) => element("td", { "data-label": columns[index] }, cell)));
  row.dataset.key = row.children[0].textContent ?? "";
  return row;
}

/** @type {(columns: string[], rows: Child[][], empty: string) => HTMLElement} */
function table(columns, rows, empty) {
  const shown = rows.map((cells) => tableRow(columns, cells)).filter((row) => matches(row.textContent));
  if (shown.length === 0) return note(rows.length ? "Nothing matches the filter." : empty);
  return element("table", { "data-key": columns.join() }, element("tr", {}, columns.map((name) => element("th", {}, name))), shown);
}

/** @type {(text: ?string) => boolean} */
const matches = (text) => (text ?? "").toLowerCase().includes(filter.value.trim().toLowerCase());
/** @type {(text: Child) => HTMLElement} */
const note = (text) => element("p", { class: "muted" }, text);
/** @type {(text: string) => HTMLElement} */
const heading = (text) => element("h2", { "data-key": text.replace(/\d+/g, "") }, text);
/** @type {(word: ?string) => Child} */
const coloured = (word) => word && element("span", { class: TONES[word] ?? "warn" }, word.replace("_", " "));
/** A node that is ready works, but a task that is ready does not run yet. @type {(state: string) => Child} */
const taskState = (state) => (state === "ready" ? element("span", { class: "warn" }, state) : coloured(state));
/** @type {(ms: ?number) => Child} */
const time = (ms) => Boolean(ms) && element("time", {}, new Date(ms ?? 0).toLocaleString());
/** @type {(ms: number) => string} */
const duration = (ms) => (ms < 60000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.floor(ms / 60000)} min ${Math.floor(ms / 1000) % 60} s`);
/** @type {(labels: Labels) => string} */
const pairs = (labels) => Object.entries(labels).map(([name, value]) => `${name}=${value}`).join(", ");
/** @type {(a: {name: string}, b: {name: string}) => number} */
const byName = (a, b) => a.name.localeCompare(b.name, undefined, { numeric: true });
/** @type {(bytes: number) => string} */
const size = (bytes) => (bytes < 2 ** 20 ? `${Math.round(bytes / 2 ** 10)} KiB`
  : bytes < 2 ** 30 ? `${Math.round(bytes / 2 ** 20)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`);
/** @type {(service: Service) => Child} */
const replicas = ({ running, desired, completed }) => element("span", { class: running < desired ? "warn" : desired > 0 ? "good" : "muted" },
  `${running}/${desired}`, typeof completed === "number" && ` (${completed} completed)`);
/** @type {(service: Service) => Child} */
const serviceStatus = (service) =>
  service.status && (NORMAL.includes(service.status) ? coloured(service.status) : element("span", { class: "bad" }, service.status));
/** @type {(usage: Source, id: string) => Usage[string] | undefined} */
const usageOf = (usage, id) => (usage.error ? undefined : usage.data?.[id]);
/** @type {(used: Usage[string] | undefined) => Child[]} */
const usageCells = (used) => (used ? [(used.cpuPercent / 100).toFixed(2), size(used.memory)] : ["", ""]);

/** @type {(problem: Problem) => HTMLElement} */
function problemCard({ name, severity, objectType, objectId, object, since, cause, advice, command }) {
  const title = `${objectType} ${object}`;
  const subject = objectId ? element("a", { href: `#${objectType}s/${objectId}` }, title) : element("span", {}, title);
  const output = EXPLAINED.includes(name) && sources.get(`services/${objectId}/failure`);
  const attributes = { class: `problem ${severity === "warning" ? "" : "critical"}`, "data-problem": name, "data-key": `${name} ${title}` };
  return element("section", attributes,
    element("h3", {}, coloured(severity), element("span", {}, name), subject, element("span", { class: "muted" }, "since ", time(since))),
    element("div", {}, cause),
    output && !output.error && output.data?.lines.length > 0 && element("pre", {}, output.data.lines.map(logLine)),
    element("div", { class: "muted" }, `Next: ${advice}`, command && [": ", element("code", {}, command)]));
}

/** Shows each problem beneath its cause. A cause brings its effects along, and an effect its cause.
 * @type {(problems: Problem[], concerns?: (problem: Problem) => boolean) => Child} */
function problemCards(problems, concerns = () => true) {
  const wanted = (problem) => concerns(problem) && matches(`${problem.name} ${problem.object} ${problem.cause}`);
  const groups = problems.map((problem) => ({ problem, effects: [] }));
  for (const problem of problems) {
    const group = groups[problem.causedBy];
    if (group && (wanted(problem) || wanted(group.problem))) group.effects.push(problem);
  }
  const limited = (all, draw) =>
    [all.slice(0, MAX_PROBLEMS).map(draw), all.length > MAX_PROBLEMS && note(`${all.length - MAX_PROBLEMS} more; use the filter, or skep status.`)];
  const found = groups.filter(({ problem, effects }) => effects.length > 0 || (!groups[problem.causedBy] && wanted(problem)));
  return limited(found, ({ problem, effects }) =>
    [problemCard(problem), effects.length > 0 && element("div", { class: "effects" }, limited(effects, problemCard))]);
}

/** The problems of one node or service. @type {(source: Source, id: string) => Child} */
const problemsOf = ({ data, error }, id) =>
  !error && data?.problems && problemCards(data.problems, (problem) => problem.objectId === id);

/** @type {(release: Record<string, any>) => HTMLElement} */
function releaseCard({ stack, number, phase, by, since, waitsFor }) {
  return element("section", { class: "card release", "data-key": `${stack} ${since}` },
    element("h3", {}, `Stack ${stack}${number ? `, release ${number}` : ""}`, coloured(phase)),
    element("div", { class: "muted" }, `By ${by}, since `, time(since), waitsFor && `. It waits for ${waitsFor}.`));
}

/** @type {() => Child} */
function openReleases() {
  const { data, error } = sources.get("status") ?? {};
  return !error && data?.releases?.length > 0 && [heading("Deploys in progress"), data.releases.map(releaseCard)];
}

/** @type {(found: ClusterStatus, overview: Source, usage: Source) => Child} */
function statusView({ hasQuorum, problems }, overview, usage) {
  const count = problems.length;
  return [
    element("h1", { class: count ? "" : "good" }, count ? `${count} problem${count > 1 ? "s" : ""}` : "No problems"),
    problemCards(problems),
    hasQuorum && openReleases(),
    hasQuorum && (overview.error ? note(overview.error) : overview.data && nodesView(overview.data, usage)),
  ];
}

/** One chip for each service and state. @type {(tasks: LiveTask[], names: Map<string, string>) => HTMLElement} */
function taskChips(tasks, names) {
  /** @type {Map<string, LiveTask & {name: string, count: number}>} */
  const groups = new Map();
  for (const task of tasks) {
    const key = `${task.service} ${task.state}`;
    const count = (groups.get(key)?.count ?? 0) + 1;
    groups.set(key, { ...task, name: names.get(task.service) ?? task.service, count });
  }
  const all = [...groups.values()].sort((a, b) =>
    Number(matches(b.name)) - Number(matches(a.name)) || Number(a.state === "running") - Number(b.state === "running") || byName(a, b));
  const chips = all.slice(0, MAX_CHIPS).map(({ service, name, count, state }) =>
    element("a", { class: "chip", href: `#services/${service}`, "data-key": service }, `${name} \u00d7${count}`,
      state !== "running" && [" ", element("span", { class: "warn" }, state)]));
  const more = all.slice(MAX_CHIPS).reduce((sum, { count }) => sum + count, 0);
  if (more > 0) chips.push(element("span", { class: "muted" }, `and ${more} more tasks`));
  return element("div", { class: "chips" }, chips.length ? chips : element("span", { class: "muted" }, "No tasks"));
}

/** @type {(node: ClusterNode, used: Usage[string] | undefined, chips: HTMLElement) => HTMLElement} */
function nodeCard(node, used, chips) {
  const cores = node.nanoCpus / 1e9;
  const load = used && node.state === "ready" && element("div", { class: "load" },
    "CPU", element("progress", { max: cores * 100, value: used.cpuPercent }),
    element("span", {}, `${(used.cpuPercent / 100).toFixed(2)} of ${cores}`),
    element("span", {}, "Memory"), element("progress", { max: node.memory, value: used.memory }),
    element("span", {}, `${size(used.memory)} of ${size(node.memory)}`));
  const outage = sources.get("status")?.data?.problems?.find(({ name, objectId }) => name === "node-down" && objectId === node.id);
  const facts = [node.role, node.address, node.availability !== "active" && node.availability, pairs(node.labels)];
  return element("section", { class: node.state === "down" ? "card down" : "card", "data-node": node.name, "data-key": node.id },
    element("h3", {}, element("a", { href: `#nodes/${node.id}` }, node.name), coloured(node.state)),
    element("div", { class: "muted" }, facts.filter(Boolean).join(" \u00b7 ")),
    node.problem && element("div", { class: "bad" }, outage?.cause ?? node.problem), load, chips);
}

/** @type {(overview: Overview, usage: Source) => Child} */
function nodesView(overview, usage) {
  const names = new Map(overview.services.map(({ id, name }) => [id, name]));
  /** @type {Map<?string, LiveTask[]>} */
  const byNode = new Map([[null, []]]);
  for (const node of overview.nodes) byNode.set(node.id, []);
  const down = new Set(overview.nodes.filter((node) => node.state === "down").map((node) => node.id));
  for (const task of overview.tasks) byNode.get(task.node)?.push(down.has(task.node) ? { ...task, state: "unknown" } : task);
  const pending = byNode.get(null) ?? [];
  const cards = overview.nodes.sort(byName).map((node) =>
    nodeCard(node, usageOf(usage, node.id), taskChips(byNode.get(node.id) ?? [], names)));
  const ready = overview.nodes.filter((node) => node.state === "ready").length;
  return [
    heading(`${ready} of ${cards.length} nodes ready, ${overview.tasks.length} tasks`),
    usage.error && note(`The load is not available: ${usage.error}`),
    element("div", { class: "cards" }, cards.filter((card) => matches(card.textContent))),
    pending.length > 0 && [heading("Waiting for a node"), taskChips(pending, names)],
    servicesView(overview, usage),
  ];
}

/** The whole machine, with what runs outside containers. @type {(machine: Record<string, any>, cores: number) => Child} */
function machineCard({ load, memoryUsed, memoryTotal, diskUsed, diskTotal }, cores) {
  const bar = (name, value, max, text = `${size(value)} of ${size(max)}`) =>
    [element("span", {}, name), element("progress", { max, value }), element("span", {}, text)];
  return [heading("Machine"), element("div", { class: "card load", id: "machine" },
    bar("Load", load[0] ?? 0, cores, load.map((value) => value.toFixed(2)).join(", ")),
    bar("Memory", memoryUsed, memoryTotal), bar("Disk", diskUsed, diskTotal))];
}

/** @type {(id: string, overview: Overview, usage: Source, found: Source, history: Source) => Child} */
function nodeView(id, overview, usage, found, history) {
  const node = overview.nodes.find((each) => each.id === id || each.name === id);
  if (!node) return note("There is no such node.");
  const names = new Map(overview.services.map((service) => [service.id, service.name]));
  const tasks = overview.tasks.filter((task) => task.node === node.id).map((task) =>
    ({ ...task, name: `${names.get(task.service) ?? task.service}.${task.slot}`, state: node.state === "down" ? "unknown" : task.state }));
  const rows = tasks.sort(byName).map((task) => [element("a", { href: `#services/${task.service}` }, task.name), taskState(task.state)]);
  return [
    element("h1", {}, `Node ${node.name}`),
    note([node.id, node.platform, `skep ${node.release}`, node.availability].join(" \u00b7 ")),
    problemsOf(found, node.id),
    nodeCard(node, usageOf(usage, node.id), taskChips(tasks, names)),
    !history.error && history.data?.machine && machineCard(history.data.machine, node.nanoCpus / 1e9),
    charts(history),
    heading("Tasks"), table(["Task", "State"], rows, "No tasks."),
  ];
}

/** One table, with a heading row and the sums for each stack. @type {(overview: Overview, usage: Source) => Child} */
function servicesView({ services }, usage) {
  const columns = ["Name", "Status", "Running", "CPU", "Memory", "Mode", "Image", "Ports", "Last update"];
  /** @type {Map<string, Service[]>} */
  const stacks = new Map();
  for (const service of services.sort(byName)) {
    if (!stacks.has(service.stack ?? "")) stacks.set(service.stack ?? "", []);
    stacks.get(service.stack ?? "")?.push(service);
  }
  const groups = [...stacks].sort(([a], [b]) => Number(!a) - Number(!b) || a.localeCompare(b)).map(([stack, members]) => {
    const rows = members.map((service) => tableRow(columns, [
      element("a", { href: `#services/${service.id}` }, service.name), serviceStatus(service), replicas(service),
      ...usageCells(usageOf(usage, service.id)), service.mode, service.image,
      service.ports.join(", ") + (service.morePorts ? ` and ${service.morePorts} more` : ""), coloured(service.update),
    ])).filter((row) => matches(`${stack} ${row.textContent}`));
    const used = members.map((service) => usageOf(usage, service.id)).filter(Boolean);
    const sum = used.length ? used.reduce((a, b) => ({ cpuPercent: a.cpuPercent + b.cpuPercent, memory: a.memory + b.memory })) : undefined;
    const head = element("tr", { class: "group", "data-stack": stack, "data-key": `stack ${stack}` }, element("th", { colspan: 3 }, stack ? `Stack ${stack}` : "In no stack"),
      usageCells(sum).map((cell) => element("th", {}, cell)), element("th", { colspan: 4 }));
    return rows.length > 0 && [(stack || stacks.size > 1) && head, rows];
  }).filter(Boolean);
  const empty = services.length ? "Nothing matches the filter." : "No services.";
  return [heading("Services"),
    groups.length ? element("table", {}, element("tr", {}, columns.map((name) => element("th", {}, name))), groups) : note(empty)];
}

/** @type {(line: {at: number, source: ?string, text: string}) => HTMLElement} */
const logLine = ({ at, source, text }) => element("span", { "data-key": `${at} ${source}` },
  element("span", { class: "muted" }, `${new Date(at).toLocaleTimeString()} ${source?.replace(/\.[0-9a-z]{25}@/, "@")} `), `${text}\n`);

/** @type {(logs: Source, key: string) => Child} */
function logLines({ data, error }, key) {
  if (error || !data) return note(error ?? "Loading\u2026");
  // New lines would push a selected one out.
  const selection = getSelection();
  const isHeld = shownLogs.has(key) && selection?.isCollapsed === false
    && Boolean(view.querySelector(`pre[data-key=${key}]`)?.contains(selection.anchorNode));
  if (!isHeld) shownLogs.set(key, data.lines);
  const lines = (shownLogs.get(key) ?? []).filter((line) => matches(`${line.source} ${line.text}`)).map(logLine);
  return [
    [...new Set(data.notices)].map(note), lines.length ? element("pre", { "data-key": key }, lines) : note("No log lines."),
    isHeld && element("p", { class: "warn", "data-key": "held" }, "This log is paused while its text is selected."),
  ];
}

/** @type {(backups: Source) => Child} */
function backupList({ data, error, at: listed }) {
  if (error || !data) return note(error ?? "Loading\u2026");
  const rows = data.all.map(({ id, service, at, node, bytes, proven }) =>
    [id.slice(0, 8), time(at), service, node, size(bytes), proven && element("span", { class: "good" }, time(proven))]);
  return [
    data.schedule && note(["Schedule: ", element("code", {}, data.schedule)]),
    table(["ID", "Time", "Service", "Node", "Size", "Proven by a drill"], rows, data.notice ?? "No backups."),
    rows.length > 0 && note(`As the repository listed them at ${new Date(listed).toLocaleTimeString()}.`),
  ];
}

/** @type {(runs: Record<string, any>[], output?: Source) => Child} */
function runList(runs, output) {
  const rows = runs.map(({ number, started, ended, result, message }) => [
    number, time(started), ended && result !== "skipped" && duration(ended - started), coloured(result), message,
    result !== "skipped" && button("Output", String(number) === setting("run"), { run: number }),
  ]);
  const list = table(["Run", "Started", "Duration", "Result", "Message", ""], rows, "No runs yet.");
  const chosen = [...list.querySelectorAll("tr")].find((row) => row.dataset.key === setting("run"));
  if (output) chosen?.after(element("tr", { "data-key": "output" }, element("td", { colspan: 6, class: "output" }, logLines(output, "run"))));
  return [heading("Runs"), list];
}

/** @type {(details: Record<string, any>, logs: Source, found: Source, history: Source, backups: Source, output?: Source) => Child} */
function serviceView({ service, labels, resources, mounts, rollout, revisions, tasks, moreTasks, pending, runs }, logs, found, history, backups, output) {
  return [
    element("h1", {}, service.name, " ", replicas(service)),
    note([service.mode, service.image, pairs(labels)].filter(Boolean).join(" \u00b7 ")),
    problemsOf(found, service.id),
    rollout && [heading("Rollout"), element("div", { class: "card" }, coloured(rollout.state),
      ` revision ${rollout.from} to ${rollout.to}, ${rollout.updated} of ${service.desired} tasks. ${rollout.message}`,
      element("progress", { max: service.desired || 1, value: rollout.updated }))],
    pending.length > 0 && [heading("Why tasks are pending"), table(["Slot", "Reason", "What would place it"],
      pending.map((task) => [task.slot, task.reason, task.changes.join("; ")]), "")],
    runs && runList(runs, output),
    charts(history),
    heading("Tasks"),
    table(["Slot", "Node", "Revision", "Desired", "State", "Since", "Message"], tasks.map((task) =>
      [task.slot, task.node, task.revision, task.desired, taskState(task.state), time(task.at), task.message]), "No tasks."),
    moreTasks > 0 && note(`${moreTasks} more; skep service ps lists all.`),
    heading("Limits of each task"),
    resources.length ? element("div", { class: "chips" }, resources.map(([name, value]) => element("span", { class: "chip" }, `${name}: ${value}`))) : note("None."),
    heading("Mounts"),
    table(["Path", "Access", "Source", "Note"], mounts.map((mount) =>
      [mount.target, mount.readOnly ? "read-only" : "read-write", mount.source, !mount.inBackups && "left out of backups"]), "None."),
    heading("Backups"), backupList(backups),
    heading("Revisions"),
    table(["Revision", "Time", "By", "Image", "Changes", "Reason"], revisions.map((revision) =>
      [revision.number, time(revision.at), revision.by, revision.image, revision.changes.map((line) => element("div", {}, line)), revision.reason]), "None."),
    heading("Logs"), logLines(logs, "service"),
  ];
}

/** @type {(listed: {routes: Record<string, any>[], warnings: string[]}) => Child} */
function routesView({ routes, warnings }) {
  const rows = routes.map(({ url, service, serviceId, isRedirect, backends, records, issuer, expires, message }) => [
    url, element("a", { href: `#services/${serviceId}` }, service),
    isRedirect ? element("span", { class: "muted" }, "redirect") : backends.join(", ") || element("span", { class: "bad" }, "none"),
    records, issuer, expires && expires < Date.now() ? element("span", { class: "bad" }, "expired ", time(expires)) : time(expires), message,
  ]);
  return [
    heading("Routes"), warnings.map((text) => element("p", { class: "warn" }, text)),
    table(["URL", "Service", "Backends", "DNS records", "Certificate", "Expires", "Message"], rows, "No routes."),
  ];
}

/** @type {(jobs: Record<string, any>[]) => Child} */
function jobsView(jobs) {
  const rows = jobs.map((job) => [element("a", { href: `#services/${job.id}` }, job.name), job.schedule, coloured(job.status),
    time(job.lastSuccess ?? 0), job.suspended ? "suspended" : time(job.nextRun ?? 0)]);
  return [heading("Scheduled jobs"), table(["Name", "Schedule", "Status", "Last success", "Next run"], rows, "No scheduled jobs.")];
}

/** @type {(volumes: {copies: Record<string, any>[], waiting: {name: string, volume: string, reason: string}[]}) => Child} */
function volumesView({ copies, waiting }) {
  const rows = copies.map((copy) => [copy.name, [copy.node, copy.nodeDown && [" ", coloured("down")]], coloured(copy.status),
    copy.users.join(", "), copy.inUse && copy.nodeDown ? "unknown" : copy.inUse ? "in use"
      : [copy.status === "standby" && copy.lastUse && "data from ", time(copy.lastUse)]]);
  return [
    waiting.length > 0 && [heading("Waiting for a volume"),
      table(["Task", "Volume", "Reason"], waiting.map(({ name, volume, reason }) => [name, volume, reason]), "")],
    heading("Volumes"), table(["Name", "Node", "Status", "Used by", "Last use"], rows, "No named volumes."),
  ];
}

/** @type {(events: {at: number, type: string, action: string, by: string, attributes: Labels}[], overview: Source) => Child} */
function eventsView(events, { data }) {
  const page = Math.max(0, Math.floor(Number(setting("page"))) || 0);
  if (page === 0 || pagedEvents.length === 0) pagedEvents = events;
  const names = new Map([...(data?.nodes ?? []), ...(data?.services ?? [])].map(({ id, name }) => [id, name]));
  const named = (text) => text?.replace(/\b[0-9a-z]{25}\b/g, (id) => names.get(id) ?? id);
  const found = pagedEvents.map(({ attributes: { name, ...rest }, ...event }) => {
    for (const key of Object.keys(rest)) if (rest[key]) delete rest[`${key}.id`];
    return { ...event, name: named(name), details: named(pairs(rest)) };
  }).filter(({ type, action, name, by, details }) => [type, action, name, by, details].some(matches));

  const shown = Math.min(page, Math.max(0, Math.ceil(found.length / EVENTS_PER_PAGE) - 1));
  const first = shown * EVENTS_PER_PAGE;
  const rows = found.slice(first, first + EVENTS_PER_PAGE).map(({ at, type, action, name, by, details }) =>
    [time(at), type, TONES[action] ? coloured(action) : action, name, by, details]);
  const pager = element("p", { id: "pager" }, `${first + 1}\u2013${first + rows.length} of ${found.length} `,
    button("Newer", first === 0, { page: shown - 1 }), button("Older", first + rows.length >= found.length, { page: shown + 1 }));
  const empty = events.length ? "Nothing matches the filter." : "No events.";
  const limit = pagedEvents.length >= MAX_EVENTS ? `These are the last ${MAX_EVENTS} events.` : "These events go back at most a day from the dashboard's start.";
  return [
    heading("Events"), found.length > 0 && pager, table(["Time", "Type", "Event", "Name", "By", "Details"], rows, empty),
    first + rows.length >= found.length && note([`${limit} For older ones, run `, element("code", {}, "skep events --since 168h --until 0s")]),
  ];
}

/** @type {(drills: {at: number, kind: string, target: string, by: string, verdict: string, report: ?string}[]) => Child} */
function drillsView(drills) {
  const reports = drills.map(({ at, kind, target, by, verdict, report }) => element("section", { "data-key": `${kind} ${target} ${at}` },
    element("h2", {}, `Drill ${kind} of ${target}: `, coloured(verdict)), note([time(at), by && ` by ${by}`]),
    report && element("pre", {}, report)));
  return reports.length ? reports.filter((it) => matches(it.textContent)) : note("No drills yet. Try: skep drill task");
}

/** The paths of the output that explains the present problems. @type {(concerns: (problem: Problem) => boolean) => string[]} */
function failurePaths(concerns) {
  /** @type {Problem[]} */
  const problems = sources.get("status")?.data?.problems ?? [];
  const explained = problems.filter((problem) => EXPLAINED.includes(problem.name) && concerns(problem));
  return [...new Set(explained.map(({ objectId }) => `services/${objectId}/failure`))].slice(0, MAX_EXPLAINED);
}

/** The paths that the current view reads, the main one first. `gone` says why its object is missing.
 * @type {() => {tab: string, paths: string[], draw: (main: any, ...others: Source[]) => Child, gone?: (main: Source) => string}} */
function route() {
  const [tab, id] = location.hash.slice(1).split("?")[0].split("/");
  if (tab === "services" && /^[\w.-]+$/.test(id ?? "")) {
    const run = /^\d+$/.test(setting("run")) && `services/${id}/runs/${setting("run")}/output`;
    const paths = [`services/${id}`, `services/${id}/logs`, "status", `services/${id}/${span()}`, `services/${id}/backups`];
    return {
      tab,
      paths: [...paths, ...(run ? [run] : []), ...failurePaths(({ objectId, object }) => id === objectId || id === object)],
      draw: (details, logs, found, history, backups, output) => serviceView(details, logs, found, history, backups, run ? output : undefined),
      gone: ({ data }) => (data ? "This service was removed" : "There is no such service"),
    };
  }
  if (tab === "nodes" && /^[\w.-]+$/.test(id ?? "")) {
    return { tab, paths: ["overview", "usage", "status", `nodes/${id}/${span()}`], draw: (overview, usage, found, history) => nodeView(id, overview, usage, found, history) };
  }
  if (tab === "nodes") return { tab, paths: ["overview", "usage"], draw: nodesView };
  if (tab === "services") return { tab, paths: ["overview", "usage"], draw: (overview, usage) => [openReleases(), servicesView(overview, usage)] };
  if (tab === "routes") return { tab, paths: ["routes"], draw: routesView };
  if (tab === "jobs") return { tab, paths: ["jobs"], draw: jobsView };
  if (tab === "volumes") {
    return { tab, paths: ["volumes", "backups"], draw: (volumes, backups) => [volumesView(volumes), heading("Backups"), backupList(backups)] };
  }
  if (tab === "events") return { tab, paths: ["events", "overview"], draw: eventsView };
  if (tab === "drills") return { tab, paths: ["drills"], draw: drillsView };
  return { tab: "status", paths: ["status", "overview", "usage", ...failurePaths(() => true)], draw: statusView };
}
