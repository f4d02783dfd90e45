// What the console adds where scripts run: a theme switch, keyboard shortcuts, refreshing, and the live tail.
"use strict";

const REFRESH_MS = 5000;
const REFRESH_TIMEOUT_MS = 15000;
// Two for each record.
const TAIL_ROWS = 1000;
const root = document.documentElement;
const find = (selector) => document.querySelector(selector);

function switchTheme() {
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.loggosTheme = root.dataset.theme = isDark ? "light" : "dark";
}

// A refresh must not take away what the user is typing, selecting or reading.
function isInUse(live) {
  const hasFocus = live.contains(document.activeElement) && document.activeElement.matches(":focus-visible");
  return hasFocus || live.querySelector("details[open]") || !getSelection().isCollapsed;
}

async function refresh() {
  const live = find("#live");
  if (live && !document.hidden && !isInUse(live)) {
    const fresh = await fetch(location.origin + location.pathname + location.search, { signal: AbortSignal.timeout(REFRESH_TIMEOUT_MS) })
      .then((response) => response.text())
      .then((text) => new DOMParser().parseFromString(text, "text/html").querySelector("#live"))
      .catch(() => null);
    find("#stale").hidden = Boolean(fresh);
    if (fresh && !isInUse(live)) {
      const scrolled = [...live.querySelectorAll(".table")].map((table) => table.scrollLeft);
      live.replaceWith(fresh);
      fresh.querySelectorAll(".table").forEach((table, index) => (table.scrollLeft = scrolled[index]));
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

let tail = null;

function stopTail(label) {
  tail.close();
  tail = null;
  Object.assign(find("#tail"), { textContent: label, ariaPressed: "false" });
}

function switchTail() {
  if (tail) return stopTail("Live tail");
  const [button, rows] = [find("#tail"), find("#records")];
  tail = new EventSource(button.dataset.source);
  tail.onopen = () => {
    rows.replaceChildren();
    Object.assign(button, { textContent: "Stop the tail", ariaPressed: "true" });
  };
  tail.onmessage = (event) => {
    rows.insertAdjacentHTML("afterbegin", JSON.parse(event.data));
    while (rows.childElementCount > TAIL_ROWS) rows.lastElementChild.remove();
  };
  // Reconnecting silently would hide the records in between.
  tail.onerror = () => stopTail("The tail broke off: start it again");
}

function moveRow(step) {
  const rows = [...document.querySelectorAll("tbody tr:has(a[href])")];
  rows[rows.indexOf(document.activeElement.closest("tr")) + step]?.querySelector("a[href]").focus();
}

const BUTTONS = { theme: switchTheme, tail: switchTail, back: () => history.back() };
const KEYS = {
  "/": () => find("[role=search] input:not([type=hidden])")?.focus(),
  "?": () => find("#keys").togglePopover(),
  e: () => find("#export")?.click(),
  j: () => moveRow(1),
  k: () => moveRow(-1),
};
let previousKey = "";

addEventListener("click", (event) => BUTTONS[event.target.id]?.());
addEventListener("keydown", (event) => {
  if (event.key === "Escape") document.activeElement.blur();
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, textarea, select")) return;
  const section = previousKey === "g" && find(`[data-key="${CSS.escape(event.key)}"]`);
  previousKey = event.key;
  if (section) {
    section.click();
  } else if (KEYS[event.key]) {
    event.preventDefault();
    KEYS[event.key]();
  }
});
setTimeout(refresh, REFRESH_MS);
root.classList.add("has-script");
if (localStorage.loggosTheme) root.dataset.theme = localStorage.loggosTheme;
