// Brings the latest contents of a page, while it is visible.
"use strict";
const live = ["/", "/sites", "/files"];
const main = document.querySelector("main");
let source = null;

function update(event) {
  // Not while the reader marks a text or uses the keyboard in it.
  if (String(document.getSelection()) !== "" || main.contains(document.activeElement)) return;
  main.innerHTML = event.data;
}

function follow() {
  if (source !== null) source.close();
  source = null;
  if (!document.hidden && live.includes(location.pathname)) {
    source = new EventSource("/live?page=" + location.pathname.slice(1));
    source.onmessage = update;
  }
}

document.addEventListener("visibilitychange", follow);
follow();
