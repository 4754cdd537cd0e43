// Refreshes the page in place, reports an address that does not answer, and copies commands.

const INTERVAL_MS = 3000;
const COUNTING_INTERVAL_MS = 500;
const TIMEOUT_MS = 9000;

const [pause, stale, taken] = ["pause", "stale", "taken"].map((id) => document.getElementById(id));
let paused = false;
// `dfs console` appends a line that sets a path for this run alone.
let home = "./";

// A row is known by its command or link, so that a focused button never comes to copy another row's command.
function key(node) {
  return node.matches?.("tr, li, .action") ? node.querySelector(".command code, a")?.textContent : undefined;
}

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
  const children = [...fresh.childNodes];
  const keys = new Set(children.map(key));
  for (const child of [...shown.childNodes]) if (key(child) && !keys.has(key(child))) child.remove();
  // New rows are inserted around the others, because a moved node would lose the focus.
  const left = [...shown.childNodes];
  for (const child of children) {
    if (left.length > 0 && key(left[0]) === key(child)) patch(left.shift(), child);
    else shown.insertBefore(child, left[0] ?? null);
  }
  left.forEach((child) => child.remove());
}

async function refresh() {
  const view = location.pathname.split("/").pop();
  const reply = await fetch(`${home}${view}${location.search || "?"}&refresh=1`, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!reply.ok) throw new Error(reply.statusText);
  const fresh = new DOMParser().parseFromString(await reply.text(), "text/html");
  if (paused) return;
  for (const part of ["#taken", "#health", "main"]) patch(document.querySelector(part), fresh.querySelector(part));
  document.title = fresh.title;
  stale.textContent = "";
}

function reportSilence() {
  document.title = "dfs: no answer";
  document.getElementById("health").replaceChildren();
  // A screen reader announces every assignment.
  stale.textContent ||=
    `This address does not answer, so the page shows the state of ${taken.textContent}. ` +
    'Check that "dfs console" or the master still runs and is reachable, and reload the page.';
}

function schedule() {
  setTimeout(poll, document.querySelector("[data-counting]") ? COUNTING_INTERVAL_MS : INTERVAL_MS);
}

async function poll() {
  if (!paused && !document.hidden) await refresh().catch(reportSilence);
  schedule();
}

// The clipboard is closed to a page from another machine, so the command is also selected.
document.addEventListener("click", async ({ target }) => {
  if (!target.matches(".copy")) return;
  const code = target.previousElementSibling;
  getSelection().selectAllChildren(code);
  await navigator.clipboard?.writeText(code.textContent).then(() => (target.textContent = "Copied"), () => {});
});

pause.hidden = false;
pause.addEventListener("click", () => {
  paused = !paused;
  pause.textContent = paused ? "Resume" : "Pause";
  taken.classList.toggle("paused", paused);
});
schedule();
