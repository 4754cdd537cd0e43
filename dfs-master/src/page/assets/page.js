// Refreshes the page in place, and reports a master that does not answer.

const INTERVAL_MS = 3000;
const TIMEOUT_MS = 5000;

const [pause, stale, taken] = ["pause", "stale", "taken"].map((id) => document.getElementById(id));
let paused = false;

// Changes only the differences, which preserves focus, selection and unfolded details.
function patch(shown, fresh) {
  if (shown.isEqualNode(fresh)) return;
  if (shown.nodeName !== fresh.nodeName || !(shown instanceof Element)) {
    shown.replaceWith(fresh);
    return;
  }
  for (const name of shown.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) shown.setAttribute(name, value);
  const [before, after] = [[...shown.childNodes], [...fresh.childNodes]];
  before.forEach((child, index) => (after[index] ? patch(child, after[index]) : child.remove()));
  shown.append(...after.slice(before.length));
}

async function refresh() {
  const reply = await fetch("./", { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!reply.ok) throw new Error(reply.statusText);
  const fresh = new DOMParser().parseFromString(await reply.text(), "text/html");
  if (paused) return;
  patch(taken, fresh.getElementById("taken"));
  patch(document.querySelector("main"), fresh.querySelector("main"));
  document.title = fresh.title;
  stale.textContent = "";
}

function reportSilence() {
  document.title = "dfs: no answer";
  // A screen reader announces every assignment.
  stale.textContent ||=
    `The master does not answer. This page shows the state of ${taken.textContent}. ` +
    "Check that the master runs and is reachable. " +
    'Start it with "sudo systemctl start dfs-master", or repeat "dfs up" with its earlier arguments.';
}

async function poll() {
  if (!paused) await refresh().catch(reportSilence);
  setTimeout(poll, INTERVAL_MS);
}

pause.hidden = false;
pause.addEventListener("click", () => {
  paused = !paused;
  pause.textContent = paused ? "Resume" : "Pause";
});
setTimeout(poll, INTERVAL_MS);
