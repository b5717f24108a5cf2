// Keeps the status page up to date. A hidden tab requests nothing, since a browser allows few connections to a host.
//
// The whole page is fetched again, but only what differs is changed, so that focus, selection and transitions survive.
// This script fills the elements with `data-kept`, whose content is kept until that attribute's value changes.
// These comments are sent with every page, so they are brief.

// `silent` is the banner for a member that does not answer. Screen readers announce what is put into `said`.
const main = document.querySelector("main"), silent = document.getElementById("silent");
const said = document.getElementById("said"), queues = document.getElementById("queues");
// The time of the last answer, the number of the last request, two timers, and the event stream.
let heard = Date.now(), asked = 0, looking = 0, counting = 0, news;

// Change the DOM node `old` so that it equals `now`.
function become(old, now) {
  if (old.nodeName !== now.nodeName) return old.replaceWith(now);
  if (old.nodeType === 3) return old.data === now.data || (old.data = now.data);
  if (old.dataset.kept !== now.dataset.kept) old.textContent = ""; // its content is outdated
  for (const { name } of [...old.attributes]) if (!now.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of now.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  if ("kept" in now.dataset) return;
  const before = [...old.childNodes], after = [...now.childNodes];
  after.forEach((child, at) => before[at] ? become(before[at], child) : old.append(child));
  before.slice(after.length).forEach((child) => child.remove());
}

function lookIn(milliseconds) {
  clearTimeout(looking);
  looking = setTimeout(look, milliseconds);
}

// Fetch the page and show it, unless a later request has begun. This repeats every second.
async function look() {
  lookIn(1000);
  if (document.hidden) return;
  const mine = ++asked;
  try {
    const answer = await fetch("/", { signal: AbortSignal.timeout(2000) });
    const text = await answer.text(), seen = new DOMParser().parseFromString(text, "text/html");
    const now = seen.querySelector("main");
    heard = Date.now();
    silent.textContent = now ? "" : text;
    if (!now || mine !== asked) return;
    const verdict = seen.title !== document.title;
    become(main, now);
    document.title = seen.title;
    if (verdict) said.textContent = main.querySelector("h1").textContent;
  } catch {
    const since = new Date(heard).toISOString().slice(11, 19) + "Z";
    if (Date.now() - heard > 1500) {
      silent.textContent = `No answer since ${since}: what you see is from then. Open another member's page.`;
    }
  }
}

// Create an element with this tag and text.
function line(kind, text) {
  const made = document.createElement(kind);
  made.textContent = text;
  return made;
}

async function read(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(5000) });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

function taskLines({ tasks, workers }) {
  if (!tasks) return [];
  const tiers = Object.entries(workers).map(([tier, count]) => `${count} ${tier}`);
  const counts = `${tasks.waiting} waiting, ${tasks.running} running, ${tasks.failed} failed in the last five minutes`;
  return [line("li", counts), line("li", "workers: " + tiers.join(", "))];
}

function peerLines(peers) {
  return peers.map((peer) => {
    const row = line("li", ` ${peer.version} on ${peer.host} `);
    row.prepend(line("b", peer.name));
    if (peer.console) row.append(Object.assign(line("a", "console"), { href: peer.console, rel: "noreferrer" }));
    return row;
  });
}

// Build a section from the route `/id`. An error is shown only if the section was there before.
async function section(id, title, lines) {
  const wasShown = document.getElementById(id);
  const rows = await read("/" + id).then(lines, (error) => wasShown ? [line("li", error.message)] : []);
  const made = Object.assign(line("section", ""), { id }), list = Object.assign(line("ul", ""), { tabIndex: 0 });
  list.append(...rows);
  made.append(line("h2", title), list);
  return rows.length ? made : "";
}

// Show the tasks and the applications on the message bus, if there are any.
async function showWork() {
  const work = document.getElementById("work"), now = line("div", "");
  now.append(await section("tasks", "Tasks", taskLines), await section("peers", "Instances on the bus", peerLines));
  if (now.innerHTML !== work.innerHTML) work.replaceChildren(...now.children);
}

async function showUptimes() {
  const found = await read("/uptimes").catch(() => ({}));
  for (const one of main.querySelectorAll("[data-uptime]")) {
    const seconds = found[one.dataset.uptime];
    const [size, unit] = [[86400, "d"], [3600, "h"], [60, "m"]].find(([size]) => seconds >= size) || [1, "s"];
    one.textContent = seconds === undefined ? "" : `up ${Math.floor(seconds / size)}${unit}`;
  }
}

async function repeat(show) {
  if (!document.hidden) await show();
  setTimeout(repeat, 4000 + 2000 * Math.random(), show);
}

function countIn(milliseconds) {
  clearTimeout(counting);
  counting = setTimeout(count, milliseconds);
}

// Show the queues grouped by problem, and on each member's card its leaders or stopped replicas.
async function count() {
  countIn(20000);
  if (document.hidden) return;
  let members = {};
  try {
    const found = await read("/queues"), bad = new Set(), alike = new Map(), list = document.createElement("ul");
    members = found.members;
    for (const one of Object.values(found).filter(Array.isArray).flat()) {
      const name = one.vhost + " " + one.name;
      bad.add(name);
      alike.set(one.problem, [...(alike.get(one.problem) || []), name]);
    }
    for (const [problem, names] of alike) {
      const row = line("li", ": " + problem), more = names.length > 3 ? ` and ${names.length - 3} more` : "";
      row.prepend(line("b", names.slice(0, 3).join(", ") + more));
      list.append(row);
    }
    const words = `${bad.size || "none"} of ${found.queues} queues, counted by this member's broker`;
    queues.replaceChildren(list, line("p", words));
    if (bad.size) countIn(5000);
  } catch (error) {
    queues.replaceChildren(line("p", error.message));
    countIn(2000 + 2000 * Math.random());
  }
  for (const one of main.querySelectorAll("[data-node]")) {
    const mine = members[one.dataset.node];
    one.textContent = !mine
      ? ""
      : mine.replicas_away
      ? `${mine.replicas_away} replicas do not run`
      : `leads ${mine.leaders} queues`;
  }
}

// Listen to /events while the tab is visible, and refresh soon after each event.
function follow() {
  if (news) news.close();
  if (document.hidden) return;
  news = new EventSource("/events");
  for (const kind of ["status", "history"]) {
    news.addEventListener(kind, () => lookIn(100 * Math.random())); // so that open pages do not all ask at once
  }
  news.addEventListener("status", () => countIn(1000 + 1000 * Math.random()));
}

document.addEventListener("click", ({ target }) => {
  if (target.nodeName !== "BUTTON") return;
  getSelection().selectAllChildren(target.previousElementSibling);
  document.execCommand("copy"); // navigator.clipboard would need HTTPS
  said.textContent = target.textContent = "copied";
});
document.addEventListener("visibilitychange", () => {
  follow();
  look();
});
lookIn(1000);
follow();
count();
[showWork, showUptimes].forEach(repeat);
