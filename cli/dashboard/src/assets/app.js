// The dashboard's behaviour: refreshing, the theme, zooming and the live tap. The CLI renders and
// escapes all markup, and this script never builds any from text.
"use strict";

/** A window of hours changes slowly, and is expensive to query. */
const REFRESH_MS = Number(new URLSearchParams(location.search).get("window")) > 900 ? 20000 : 3000;
const LATE_MS = 5000;
const RECONNECT_MS = 1000;
/** The number of tapped requests that stay in the table. */
const MAX_TAP_ROWS = 200;
/** The parameters of the URL that describe the tap. */
const TAP_PARAMETERS = ["tap", "status", "reason", "method", "path"];
const ZOOM_STEP = 1.3;
/** The range of the graph's initial scale. At the lowest, its smallest labels have over 10 pixels. */
const READABLE_SCALE = 0.85;
const MAX_SCALE = 1.2;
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

/** @typedef {{x: number, y: number, width: number, height: number}} Area */

/** @type {Area | "readable" | "whole"} */
let view = "readable";
/** @type {{x: number, y: number, moved: boolean} | null} */
let drag = null;
/** @type {string | null} */
let highlighted = null;

/** @returns {SVGSVGElement | null} */
function graph() {
  return document.querySelector("svg#graph");
}

/**
 * Returns as much of the graph as fits at a scale of at least `minScale`. A part is chosen so that
 * it includes the worst node.
 * @param {SVGSVGElement} svg
 * @param {number} minScale
 * @returns {Area}
 */
function fittedArea(svg, minScale) {
  const [x = 0, y = 0, width = 1, height = 1] = (svg.dataset.fit ?? "").split(" ").map(Number);
  const scale = Math.max(minScale, Math.min(svg.clientWidth / width, svg.clientHeight / height, MAX_SCALE));
  const worst = [".failing", ".degraded", ".denied"].map((state) => svg.querySelector(`.node${state}`)).find(Boolean);
  const position = worst instanceof SVGGElement ? worst.transform.baseVal.getItem(0).matrix : { e: x, f: y };
  /** @type {(start: number, length: number, visible: number, wanted: number) => number} */
  const startOf = (start, length, visible, wanted) =>
    visible >= length ? start - (visible - length) / 2 : Math.min(Math.max(start, wanted - visible / 3), start + length - visible);
  const area = { width: svg.clientWidth / scale, height: svg.clientHeight / scale };
  return { x: startOf(x, width, area.width, position.e), y: startOf(y, height, area.height, position.f), ...area };
}

/**
 * Returns whether a node is outside the canvas, at least in part.
 * @param {SVGSVGElement} svg
 */
function isCropped(svg) {
  const canvas = svg.getBoundingClientRect();
  return [...svg.querySelectorAll(".node")].some((node) => {
    const { left, right, top, bottom } = node.getBoundingClientRect();
    return left < canvas.left || right > canvas.right || top < canvas.top || bottom > canvas.bottom;
  });
}

/** Applies the user's view and highlight to the graph, which may be new. */
function updateGraph() {
  const svg = graph();
  if (!svg) return;
  svg.dataset.fit ??= svg.getAttribute("viewBox") ?? "";
  const area = typeof view === "string" ? fittedArea(svg, view === "whole" ? 0 : READABLE_SCALE) : view;
  svg.setAttribute("viewBox", `${area.x} ${area.y} ${area.width} ${area.height}`);
  svg.classList.toggle("is-cropped", isCropped(svg));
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
    view = "whole";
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
  updateGraph();
  addEventListener("resize", updateGraph);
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
  const menu = document.querySelector("details.menu[open]");
  if (menu && event.key === "Escape") {
    menu.removeAttribute("open");
    menu.querySelector("summary")?.focus();
  }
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

/** The time of the data on the page. */
let shownAt = new Date();

/** Returns whether a refresh should have replaced the data by now. */
function isOverdue() {
  return Date.now() - shownAt.getTime() > REFRESH_MS + LATE_MS;
}

/**
 * Dims the data, and shows its time and the reason why it is old. An empty reason undoes that.
 * @param {string} reason
 */
function markStale(reason) {
  const stale = element("#stale", HTMLElement);
  stale.hidden = reason === "";
  stale.textContent = `This data is from ${shownAt.toTimeString().slice(0, 8)}, and not current: ${reason}`;
}

/**
 * Returns whether the user has selected text that a refresh would replace.
 * @param {Element} live
 */
function hasSelection(live) {
  const selection = getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(live, true);
}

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
  shownAt = new Date();
  markStale("");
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
  const live = element("#live", HTMLElement);
  // The CLI tries each controller for a while before it reports a failure.
  const warn = () => element("#stale", HTMLElement).hidden && markStale("the controllers have not responded yet.");
  const late = setTimeout(warn, LATE_MS);
  try {
    const response = await fetch(location.href).finally(() => clearTimeout(late));
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.querySelector("#live");
    if (live.querySelector("#failure")) {
      if (response.ok) location.reload();
    } else if (!response.ok || !fresh) {
      markStale((page.querySelector("#failure") ?? page.body).textContent || "the response was empty.");
    } else if (drag !== null || live.matches(":active")) {
      // A notice would move the target of a click.
      if (isOverdue()) markStale("updates are paused while you hold the pointer.");
    } else if (hasSelection(live)) {
      markStale("updates are paused while text is selected.");
    } else {
      replaceLive(live, fresh);
    }
  } catch {
    markStale("the dashboard is no longer running.");
  }
}

/** @returns {Promise<never>} */
async function refreshForever() {
  for (;;) {
    await new Promise((resolve) => {
      setTimeout(resolve, REFRESH_MS);
      document.onvisibilitychange = resolve;
    });
    if (isOverdue() && document.hidden) markStale("updates are paused while this tab is hidden.");
    if (!document.hidden) await refresh();
  }
}

// The live tap.

/** @type {AbortController | null} */
let tap = null;

/**
 * Shows the result of one poll: table rows, and a status message. Returns whether the tap goes on.
 * @param {string} html
 */
function showTapPoll(html) {
  const result = new DOMParser().parseFromString(html, "text/html");
  const rows = element("#tap tbody", HTMLTableSectionElement);
  const message = result.querySelector("body > p");
  // New rows would move the request that the user is pointing at or reading.
  const isPaused = rows.querySelector("tr:hover, details[open]") !== null;
  element("#tap output", HTMLElement).textContent = `${message?.textContent}${isPaused ? " Paused while you read." : ""}`;
  if (!isPaused) rows.prepend(...[...result.querySelectorAll("tr")].reverse());
  while (rows.rows.length > MAX_TAP_ROWS) rows.deleteRow(-1);
  return !message?.classList.contains("ended");
}

/**
 * Polls the tap that the URL describes, until it ends or is aborted.
 * @param {AbortSignal} signal
 */
async function pollTap(signal) {
  const url = `tap${location.search}&id=${crypto.randomUUID()}`;
  for (;;) {
    const response = await fetch(url, { method: "POST", signal });
    const text = await response.text();
    if (response.status === 502) {
      element("#tap output", HTMLElement).textContent = `${text}. Retrying.`;
      await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
    } else if (!response.ok) {
      throw new Error(text);
    } else if (!showTapPoll(text)) {
      return;
    }
  }
}

/**
 * Shows whether a tap runs, and stores it in the URL and in the links to other views of this page.
 * @param {AbortController | null} running
 */
function setTap(running) {
  tap = running;
  element("#tap .primary", HTMLElement).textContent = running ? "Apply" : "Start";
  element("#tap .stop", HTMLElement).hidden = !running;
  const values = new FormData(element("#tap form", HTMLFormElement));
  if (running) values.set("tap", "on");
  /** @param {string} href */
  const withTap = (href) => {
    const url = new URL(href);
    for (const name of TAP_PARAMETERS) {
      const value = values.get(name);
      if (value) url.searchParams.set(name, String(value));
      else url.searchParams.delete(name);
    }
    return url.href;
  };
  history.replaceState(null, "", withTap(location.href));
  for (const link of document.querySelectorAll(".windows a, .toolbar a.badge")) {
    if (link instanceof HTMLAnchorElement) link.href = withTap(link.href);
  }
}

/** Starts the tap with the form's filters, in place of a running one. */
async function startTap() {
  const status = element("#tap output", HTMLElement);
  const own = new AbortController();
  tap?.abort();
  setTap(own);
  element("#tap tbody", HTMLElement).replaceChildren();
  status.textContent = "Waiting for the sidecars.";
  try {
    await pollTap(own.signal);
  } catch (error) {
    if (tap === own) status.textContent = own.signal.aborted || !(error instanceof Error) ? "Stopped." : error.message;
  }
  if (tap === own) setTap(null);
}

setTheme(localStorage.getItem("theme"));
addEventListener("DOMContentLoaded", () => {
  element("#theme", HTMLElement).addEventListener("click", toggleTheme);
  addEventListener("keydown", onKey);
  listenToGraph();
  const form = document.querySelector("#tap form");
  form?.addEventListener("submit", (event) => {
    event.preventDefault();
    void startTap();
  });
  form?.querySelector(".stop")?.addEventListener("click", () => tap?.abort());
  if (form && new URLSearchParams(location.search).has("tap")) void startTap();
  void refreshForever();
});
