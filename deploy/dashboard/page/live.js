// Reads the data of the current view, says how current it is, and redraws.
"use strict";

/** @typedef {{data?: any, text?: string, error?: string, isGone?: boolean, at: number, next: number, busy: boolean,
 *   version?: number}} Source */

const POLL_MS = 1000;
/** By the end of the path. These involve every node, or the backup repository. @type {Record<string, number>} */
const SLOW_POLL_MS = { usage: 5000, logs: 5000, failure: 3000, output: 3000, hour: 10000, day: 10000, backups: 60000 };
const STALE_MS = 5000;
const REQUEST_TIMEOUT_MS = 15000;

const view = /** @type {HTMLElement} */ (document.getElementById("view"));
const filter = /** @type {HTMLInputElement} */ (document.getElementById("filter"));
/** The responses for the current view, by path. @type {Map<string, Source>} */
const sources = new Map();
let outdated = true;

/** The settings of the view are in the address, so that a reload keeps them. @type {(name: string) => string} */
const setting = (name) => new URLSearchParams(location.hash.split("?")[1]).get(name) ?? "";

/** @type {(changes: Record<string, string | number>) => void} */
function change(changes) {
  const [path, query] = location.hash.split("?");
  const settings = new URLSearchParams(query);
  for (const [name, value] of Object.entries(changes)) {
    if (value) settings.set(name, String(value));
    else settings.delete(name);
  }
  history.replaceState(null, "", `${path || "#"}${settings.size ? `?${settings}` : ""}`);
  outdated = true;
  tick();
}

/** @type {(path: string, source: Source, pause: number) => Promise<void>} */
async function refresh(path, source, pause) {
  source.busy = true;
  const before = [source.text, source.error].join();
  try {
    const response = await fetch(`api/${path}`, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    const text = await response.text();
    source.isGone = response.status === 404;
    Object.assign(source, response.ok ? { text, data: JSON.parse(text), error: undefined, at: Date.now() } : { error: text });
  } catch {
    Object.assign(source, { isGone: false, error: "skep dashboard does not respond" });
  }
  Object.assign(source, { busy: false, next: Date.now() + (source.error ? Math.min(pause, REQUEST_TIMEOUT_MS) : pause) });
  outdated ||= before !== [source.text, source.error].join();
  tick();
}

/** Says why the view may not show the present, or returns "". @type {(main: Source, leader: Source, status: Source) => string} */
function staleness({ data, error, isGone, at }, leader, status) {
  const since = data ? `Stale: the data is from ${new Date(at).toLocaleTimeString()}.` : "No data.";
  if (leader.error) {
    // The status takes longer than the question for a leader.
    const isConfirmed = !status.error && status.data?.hasQuorum === false;
    const cause = isConfirmed ? "No quorum: nothing is changed or rescheduled" : leader.error;
    return `${cause}. ${data?.hasQuorum === false ? `This is what ${data.manager} knew last.` : since}`;
  }
  const isLate = !isGone && (error || Date.now() - at > STALE_MS || data?.hasQuorum === false);
  return isLate ? `${since} ${error ?? "Waiting for the managers."}` : "";
}

/** @type {(text: string, main: Source) => void} */
function showFreshness(text, main) {
  const banner = /** @type {HTMLElement} */ (document.getElementById("stale"));
  if (banner.textContent !== text) banner.textContent = text;
  banner.hidden = !text;
  // The problems that a manager lists without a quorum are current.
  view.classList.toggle("stale", Boolean(text) && (Boolean(main.error) || main.data?.hasQuorum !== false));
  /** @type {HTMLElement} */ (document.getElementById("freshness")).textContent = (main.data || main.isGone) && !text ? "Live" : "";
}

/** Returns a source, and starts its request if that is due. @type {(path: string) => Source} */
function poll(path) {
  const source = sources.get(path) ?? { at: Date.now(), next: 0, busy: false };
  sources.set(path, source);
  const kind = path.split("/").at(-1) ?? "";
  // A listing reads the repository, so it is repeated when the status says that the backups have changed.
  const version = kind === "backups" ? sources.get("status")?.data?.backupsVersion : undefined;
  if (!source.busy && !document.hidden && (Date.now() >= source.next || version !== source.version)) {
    source.version = version;
    refresh(path, source, SLOW_POLL_MS[kind] ?? POLL_MS);
  }
  return source;
}

/** Starts the requests that are due, and redraws if anything changed. @type {() => void} */
function tick() {
  const { tab, paths, draw, gone } = route();
  const all = [...paths, "leader", "status"];
  for (const path of sources.keys()) if (!all.includes(path)) sources.delete(path);
  const [main, ...others] = paths.map(poll);
  showFreshness(staleness(main, poll("leader"), poll("status")), main);
  if (!outdated) return;
  outdated = false;

  for (const link of document.querySelectorAll("nav a")) {
    const target = link.getAttribute("href")?.split("?")[0];
    link.toggleAttribute("aria-current", target === `#${tab}`);
    // A view keeps its filter while another is open.
    if (target === location.hash.split("?")[0]) link.setAttribute("href", location.hash);
  }
  // If only the status has failed, the rest of the first page is still shown.
  const rest = tab === "status" && others[0].data && nodesView(others[0].data, others[1]);
  const content = main.isGone && gone ? element("h1", {}, gone(main))
    : main.data ? draw(main.data, ...others) : main.error ? rest : note("Loading\u2026");
  patch(/** @type {Node} */ (view.firstChild), element("div", {}, content));
}

/** @type {() => void} */
function navigate() {
  filter.value = setting("filter");
  outdated = true;
  tick();
}

addEventListener("hashchange", navigate);
filter.addEventListener("input", () => change({ filter: filter.value, page: 0 }));
document.addEventListener("selectionchange", () => (outdated = true));
setInterval(tick, POLL_MS / 4);
navigate();
