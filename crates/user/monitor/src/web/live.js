// Brings the latest contents of a page, while it is visible.
"use strict";
const main = document.querySelector("main");
// The markup that each part of the page came from.
const sources = new WeakMap([...main.children].map((part) => [part, part.outerHTML]));
const lost = Object.assign(document.createElement("p"), {
  className: "alert",
  role: "alert",
  textContent: "muster web does not answer. This page is no longer up to date.",
});
// The top of the dashboard. Its path contains the access token.
const root = new URL(".", document.currentScript.src).pathname;
let source = null;

// Replaces a part, and keeps what the reader has opened, scrolled and focused in it.
function replace(old, fresh) {
  const pairs = (selector) => {
    const others = fresh.querySelectorAll(selector);
    return [...old.querySelectorAll(selector)].slice(0, others.length).map((it, n) => [it, others[n]]);
  };
  const focused = pairs("a, summary, [tabindex]").find(([it]) => it === document.activeElement);
  const scrolled = pairs("[tabindex]").map(([it, other]) => [other, it.scrollLeft]);
  for (const [it, other] of pairs("details")) other.open = it.open;
  old.replaceWith(fresh);
  for (const [element, left] of scrolled) element.scrollLeft = left;
  focused?.[1].focus({ preventScroll: true });
}

function update(event) {
  const template = document.createElement("template");
  template.innerHTML = event.data;
  const parts = [...template.content.children];
  const shown = [...main.children];
  const selection = document.getSelection();
  parts.forEach((fresh, n) => {
    const old = shown[n];
    sources.set(fresh, fresh.outerHTML);
    if (old === undefined) return main.append(fresh);
    const isSelected = !selection.isCollapsed && selection.containsNode(old, true);
    if (!isSelected && sources.get(old) !== sources.get(fresh)) replace(old, fresh);
  });
  for (const old of shown.slice(parts.length)) old.remove();
}

function setStale(isStale) {
  document.body.classList.toggle("stale", isStale);
  if (isStale) document.querySelector("header").append(lost);
  else lost.remove();
}

function follow() {
  source?.close();
  source = null;
  if (document.hidden) return;
  const page = location.pathname.slice(root.length) + location.search;
  source = new EventSource(root + "live?page=" + encodeURIComponent(page));
  source.onmessage = update;
  source.onopen = () => setStale(false);
  source.onerror = () => setStale(true);
}

document.addEventListener("visibilitychange", follow);
follow();
