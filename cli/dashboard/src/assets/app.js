// The dashboard's behaviour: refreshing, the theme, zooming and the live tap. The CLI renders and
// escapes all markup, and this script never builds any from text.
"use strict";

/** A window of hours changes slowly, and is expensive to query. */
const REFRESH_MS = Number(new URLSearchParams(location.search).get("window")) > 900 ? 20000 : 3000;
const LATE_MS = 5000;
const RECONNECT_MS = 1000;
/** The number of tapped requests that stay in the table. */
const MAX_TAP_ROWS = 200;
const ZOOM_STEP = 1.3;
/** The distance in pixels from which a press is a drag, not a click. */
const DRAG_THRESHOLD = 4;

/**
 * Returns an element that the page is known to have.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @returns {T}
 */
function element(selector, type) {
  const found = document.querySelector(selector);
  if (!(found instanceof type)) throw new Error(`the page has no ${selector}`);
  return found;
}

/**
 * Returns the nearest ancestor of an event's target that matches.
 * @param {Event} event
 * @param {string} selector
 * @returns {Element | null}
 */
function closest(event, selector) {
  return event.target instanceof Element ? event.target.closest(selector) : null;
}

// The theme. It is set before the first paint, and follows the system until the user chooses.

/** @param {string | null} theme */
function setTheme(theme) {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  document.documentElement.dataset.theme = theme ?? system;
}

/** @returns {void} */
function toggleTheme() {
  const theme = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  localStorage.setItem("theme", theme);
  setTheme(theme);
}

// The graph. The user's view of it outlives each refresh.

/** @type {{x: number, y: number, width: number, height: number} | null} */
let view = null;
/** @type {{x: number, y: number, moved: boolean} | null} */
let drag = null;
/** @type {string | null} */
let highlighted = null;

/** @returns {SVGSVGElement | null} */
function graph() {
  return document.querySelector("svg#graph");
}

/** Applies the user's view and highlight to the graph, which may be new. */
function updateGraph() {
  const svg = graph();
  if (!svg) return;
  svg.dataset.fit ??= svg.getAttribute("viewBox") ?? "";
  svg.setAttribute("viewBox", view ? `${view.x} ${view.y} ${view.width} ${view.height}` : svg.dataset.fit);
  svg.classList.toggle("focused", highlighted !== null);
  const near = new Set([highlighted]);
  for (const link of svg.querySelectorAll(".link")) {
    const ends = [link.getAttribute("data-from"), link.getAttribute("data-to")];
    if (link.classList.toggle("near", ends.includes(highlighted))) ends.forEach((end) => near.add(end));
  }
  for (const node of svg.querySelectorAll(".node")) {
    node.classList.toggle("near", near.has(node.getAttribute("data-node")));
  }
}

/**
 * Zooms around a point on the screen, or else around the centre, and then pans by some pixels.
 * @param {{factor?: number, around?: DOMPoint, dx?: number, dy?: number}} change
 */
function moveGraph({ factor = 1, around, dx = 0, dy = 0 }) {
  const svg = graph();
  const toGraph = svg?.getScreenCTM()?.inverse();
  if (!svg || !toGraph) return;
  const { x, y, width, height } = svg.viewBox.baseVal;
  const pivot = around?.matrixTransform(toGraph) ?? new DOMPoint(x + width / 2, y + height / 2);
  const scale = Math.min(Math.max(1 / factor, 300 / width), Math.max(1, 20000 / width));
  view = {
    x: pivot.x - (pivot.x - x) * scale - dx * toGraph.a,
    y: pivot.y - (pivot.y - y) * scale - dy * toGraph.d,
    width: width * scale,
    height: height * scale,
  };
  updateGraph();
}

/** @param {string | null | undefined} action */
function zoom(action) {
  if (action === "in" || action === "out") {
    moveGraph({ factor: action === "in" ? ZOOM_STEP : 1 / ZOOM_STEP });
  } else if (action === "fit") {
    view = null;
    updateGraph();
  }
}

/** @param {Event} event */
function highlight(event) {
  const node = closest(event, ".node") ?? closest(event, "#graph a")?.querySelector(".node");
  const key = node?.getAttribute("data-node") ?? null;
  if (key !== highlighted) {
    highlighted = key;
    updateGraph();
  }
}

/** @returns {void} */
function listenToGraph() {
  addEventListener("pointerover", highlight);
  addEventListener("focusin", highlight);
  addEventListener("pointerdown", (event) => {
    drag = closest(event, "#graph") && { x: event.clientX, y: event.clientY, moved: false };
  });
  addEventListener("pointermove", (event) => {
    if (event.buttons === 0) drag = null;
    if (!drag) return;
    const [dx, dy] = [event.clientX - drag.x, event.clientY - drag.y];
    if (!drag.moved && Math.hypot(dx, dy) < DRAG_THRESHOLD) return;
    drag = { x: event.clientX, y: event.clientY, moved: true };
    moveGraph({ dx, dy });
  });
  addEventListener("click", (event) => {
    if (drag?.moved) event.preventDefault();
    drag = null;
    zoom(closest(event, "[data-zoom]")?.getAttribute("data-zoom"));
  });
  addEventListener("dragstart", (event) => {
    if (closest(event, "#graph")) event.preventDefault();
  });
  const onWheel = (/** @type {WheelEvent} */ event) => {
    if (!closest(event, "#graph")) return;
    event.preventDefault();
    moveGraph({ factor: Math.exp(-event.deltaY / 400), around: new DOMPoint(event.clientX, event.clientY) });
  };
  addEventListener("wheel", onWheel, { passive: false });
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  if (closest(event, "input") || event.ctrlKey || event.metaKey || event.altKey) return;
  /** @type {Record<string, [number, number]>} */
  const arrows = { ArrowLeft: [60, 0], ArrowRight: [-60, 0], ArrowUp: [0, 60], ArrowDown: [0, -60] };
  /** @type {Record<string, string>} */
  const zooms = { "+": "in", "=": "in", "-": "out", 0: "fit" };
  const arrow = arrows[event.key];
  if (event.key === "/") {
    event.preventDefault();
    element("#search", HTMLInputElement).select();
  } else if (arrow && closest(event, ".canvas")) {
    event.preventDefault();
    moveGraph({ dx: arrow[0], dy: arrow[1] });
  } else {
    zoom(zooms[event.key]);
  }
}

// Refreshing.

/**
 * Replaces the data, and keeps the focus, the scroll positions and the open details.
 * @param {Element} live
 * @param {Element} fresh
 */
function replaceLive(live, fresh) {
  const stateful = "a, [data-key], summary";
  /** @param {Element} root */
  const byKey = (root) => {
    /** @type {Map<string, Element>} */
    const found = new Map();
    for (const item of root.querySelectorAll(stateful)) {
      let key = `${item.tagName} ${item.getAttribute("href") ?? item.closest("[data-key]")?.getAttribute("data-key")}`;
      while (found.has(key)) key += "'";
      found.set(key, item);
    }
    return found;
  };
  const before = [...byKey(live)].map(([key, item]) => ({
    key,
    top: item.scrollTop,
    left: item.scrollLeft,
    open: item.hasAttribute("open"),
    focused: item === document.activeElement,
  }));
  live.replaceChildren(...fresh.childNodes);
  const after = byKey(live);
  for (const { key, top, left, open, focused } of before) {
    const item = after.get(key);
    if (!(item instanceof HTMLElement || item instanceof SVGElement)) continue;
    item.toggleAttribute("open", open);
    if (top || left) item.scrollTo(left, top);
    if (focused) item.focus({ preventScroll: true });
  }
  updateGraph();
}

/** Fetches the page again. If that fails, the last data stays, with a warning. */
async function refresh() {
  const [live, stale] = [element("#live", HTMLElement), element("#stale", HTMLElement)];
  /** @type {string} */
  let problem;
  /** @param {string} text */
  const show = (text) => {
    stale.hidden = text === "";
    stale.textContent = `This data is not current: ${text}`;
  };
  // The CLI tries each controller for a while before it reports a failure.
  const late = setTimeout(() => stale.hidden && show("the controllers have not responded yet."), LATE_MS);
  try {
    const response = await fetch(location.href).finally(() => clearTimeout(late));
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.querySelector("#live");
    problem = response.ok ? "" : ((page.querySelector("#failure") ?? page.body).textContent ?? "");
    if (live.querySelector("#failure")) {
      if (response.ok) location.reload();
      return;
    }
    const isBusy = drag !== null || live.matches(":active") || getSelection()?.isCollapsed === false;
    if (response.ok && fresh && !isBusy) replaceLive(live, fresh);
  } catch {
    problem = "`maille dashboard` is no longer running.";
  }
  show(problem);
}

/** @returns {Promise<never>} */
async function refreshForever() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (!document.hidden) await refresh();
  }
}

// The live tap.

/** @type {AbortController | null} */
let tap = null;
/** Whether the running tap has lost its controller, and so should be started again. */
let isTapLost = false;

/**
 * Shows one line of the tap's response: a table row, or a status message.
 * @param {string} line
 */
function showTapLine(line) {
  const template = document.createElement("template");
  template.innerHTML = line;
  const parsed = template.content.firstElementChild;
  const rows = element("#tap tbody", HTMLTableSectionElement);
  // New rows would move the request that the user is pointing at or reading.
  const isPaused = rows.querySelector("tr:hover, details[open]") !== null;
  if (!(parsed instanceof HTMLTableRowElement)) {
    const message = parsed?.textContent ?? "";
    isTapLost = parsed?.classList.contains("lost") ?? false;
    element("#tap output", HTMLOutputElement).textContent = isPaused ? `${message} Paused while you read.` : message;
  } else if (!isPaused) {
    rows.prepend(parsed);
    if (rows.rows.length > MAX_TAP_ROWS) rows.deleteRow(-1);
  }
}

/**
 * Streams the tap that the URL describes, until it ends or is aborted.
 * @param {AbortSignal} signal
 */
async function streamTap(signal) {
  const response = await fetch(`tap${location.search}`, { method: "POST", signal });
  if (isTapLost && response.status === 502) return;
  if (!response.ok || !response.body) throw new Error(await response.text());
  isTapLost = false;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let pending = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (pending + chunk.value).split("\n");
    pending = lines.pop() ?? "";
    lines.forEach(showTapLine);
  }
}

/** Starts the tap with the form's filters, or stops the running one. */
async function toggleTap() {
  const [button, status] = [element("#tap button", HTMLElement), element("#tap output", HTMLElement)];
  const url = new URL(location.href);
  for (const [name, value] of new FormData(element("#tap form", HTMLFormElement))) {
    if (value) url.searchParams.set(name, String(value));
    else url.searchParams.delete(name);
  }
  if (tap) url.searchParams.delete("tap");
  else url.searchParams.set("tap", "on");
  history.replaceState(null, "", url);
  if (tap) return tap.abort();
  tap = new AbortController();
  element("#tap tbody", HTMLElement).replaceChildren();
  button.textContent = "Stop";
  status.textContent = "Waiting for the sidecars. Only native sidecars can be tapped.";
  try {
    isTapLost = false;
    await streamTap(tap.signal);
    while (isTapLost) {
      await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
      await streamTap(tap.signal);
    }
  } catch (error) {
    status.textContent = tap.signal.aborted || !(error instanceof Error) ? "Stopped." : error.message;
  }
  tap = null;
  button.textContent = "Start";
}

setTheme(localStorage.getItem("theme"));
addEventListener("DOMContentLoaded", () => {
  element("#theme", HTMLElement).addEventListener("click", toggleTheme);
  addEventListener("keydown", onKey);
  listenToGraph();
  const form = document.querySelector("#tap form");
  form?.addEventListener("submit", (event) => {
    event.preventDefault();
    void toggleTap();
  });
  if (form && new URLSearchParams(location.search).has("tap")) void toggleTap();
  void refreshForever();
});
