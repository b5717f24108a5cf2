// This script keeps the status page up to date. A hidden tab requests nothing, because a browser allows only a few
// connections to a host.
//
// The whole page is fetched again, but only what differs is changed, so that focus, selection and transitions survive.
// The script itself fills the elements that have `data-kept`. They keep their content until that attribute changes.
// These comments are sent with every page, so they are brief.

// The banner appears when the member does not answer. Screen readers read out what is put into `announcer`.
const main = document.querySelector("main"), silenceBanner = document.getElementById("silent");
const announcer = document.getElementById("said"), queues = document.getElementById("queues");
let lastAnswerTime = Date.now(), lastRequestNumber = 0, pageTimer = 0, queuesTimer = 0, eventStream;

// Change the DOM node `current` so that it equals `wanted`.
function become(current, wanted) {
  if (current.nodeName !== wanted.nodeName) return current.replaceWith(wanted);
  if (current.nodeType === 3) return current.data === wanted.data || (current.data = wanted.data);
  if (current.dataset.kept !== wanted.dataset.kept) current.textContent = ""; // Its content is outdated.
  for (const { name } of [...current.attributes]) if (!wanted.hasAttribute(name)) current.removeAttribute(name);
  for (const { name, value } of wanted.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  if ("kept" in wanted.dataset) return;
  const currentChildren = [...current.childNodes], wantedChildren = [...wanted.childNodes];
  wantedChildren.forEach((child, index) => {
    if (currentChildren[index]) become(currentChildren[index], child);
    else current.append(child);
  });
  currentChildren.slice(wantedChildren.length).forEach((child) => child.remove());
}

function lookIn(milliseconds) {
  clearTimeout(pageTimer);
  pageTimer = setTimeout(look, milliseconds);
}

// Fetch the page and show it, unless a later request has begun. This repeats every second.
async function look() {
  lookIn(1000);
  if (document.hidden) return;
  const requestNumber = ++lastRequestNumber;
  try {
    const response = await fetch("/", { signal: AbortSignal.timeout(2000) });
    const text = await response.text(), fetchedPage = new DOMParser().parseFromString(text, "text/html");
    const fetchedMain = fetchedPage.querySelector("main");
    lastAnswerTime = Date.now();
    silenceBanner.textContent = fetchedMain ? "" : text;
    if (!fetchedMain || requestNumber !== lastRequestNumber) return;
    const hasNewVerdict = fetchedPage.title !== document.title;
    become(main, fetchedMain);
    document.title = fetchedPage.title;
    if (hasNewVerdict) announcer.textContent = main.querySelector("h1").textContent;
  } catch {
    const since = new Date(lastAnswerTime).toISOString().slice(11, 19) + "Z";
    if (Date.now() - lastAnswerTime > 1500) {
      silenceBanner.textContent = `No answer since ${since}: what you see is from then. Open another member's page.`;
    }
  }
}

// Create an element with this tag and text.
function line(tag, text) {
  const element = document.createElement(tag);
  element.textContent = text;
  return element;
}

async function read(path) {
  const response = await fetch(path, { signal: AbortSignal.timeout(5000) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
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
async function section(id, title, toRows) {
  const wasShown = document.getElementById(id);
  const rows = await read("/" + id).then(toRows, (error) => wasShown ? [line("li", error.message)] : []);
  const element = Object.assign(line("section", ""), { id }), list = Object.assign(line("ul", ""), { tabIndex: 0 });
  list.append(...rows);
  element.append(line("h2", title), list);
  return rows.length ? element : "";
}

// Show the tasks and the applications on the message bus, if there are any.
async function showWork() {
  const work = document.getElementById("work"), sections = line("div", "");
  sections.append(await section("tasks", "Tasks", taskLines));
  sections.append(await section("peers", "Instances on the bus", peerLines));
  if (sections.innerHTML !== work.innerHTML) work.replaceChildren(...sections.children);
}

async function showUptimes() {
  const uptimes = await read("/uptimes").catch(() => ({}));
  for (const label of main.querySelectorAll("[data-uptime]")) {
    const seconds = uptimes[label.dataset.uptime];
    const [size, unit] = [[86400, "d"], [3600, "h"], [60, "m"]].find(([size]) => seconds >= size) || [1, "s"];
    label.textContent = seconds === undefined ? "" : `up ${Math.floor(seconds / size)}${unit}`;
  }
}

async function repeat(show) {
  if (!document.hidden) await show();
  setTimeout(repeat, 4000 + 2000 * Math.random(), show);
}

function countIn(milliseconds) {
  clearTimeout(queuesTimer);
  queuesTimer = setTimeout(count, milliseconds);
}

// Show the queues grouped by problem, and on each member's card its leaders or stopped replicas.
async function count() {
  countIn(20000);
  if (document.hidden) return;
  let members = {};
  try {
    const report = await read("/queues"), troubledQueues = new Set(), namesByProblem = new Map();
    const list = document.createElement("ul");
    members = report.members;
    for (const queue of Object.values(report).filter(Array.isArray).flat()) {
      const name = queue.vhost + " " + queue.name;
      troubledQueues.add(name);
      namesByProblem.set(queue.problem, [...(namesByProblem.get(queue.problem) || []), name]);
    }
    for (const [problem, names] of namesByProblem) {
      const row = line("li", ": " + problem), more = names.length > 3 ? ` and ${names.length - 3} more` : "";
      row.prepend(line("b", names.slice(0, 3).join(", ") + more));
      list.append(row);
    }
    const summary = `${troubledQueues.size || "none"} of ${report.queues} queues, counted by this member's broker`;
    const gap = report.statistics_hang ? ". Its statistics do not answer, so consumers are not checked" : "";
    queues.replaceChildren(list, line("p", summary + gap));
    if (troubledQueues.size) countIn(5000);
  } catch (error) {
    queues.replaceChildren(line("p", error.message));
    countIn(2000 + 2000 * Math.random());
  }
  for (const label of main.querySelectorAll("[data-node]")) {
    const member = members[label.dataset.node];
    label.textContent = !member
      ? ""
      : member.replicas_away
      ? `${member.replicas_away} replicas do not run`
      : `leads ${member.leaders} queues`;
  }
}

// Listen to /events while the tab is visible, and refresh soon after each event.
function follow() {
  if (eventStream) eventStream.close();
  if (document.hidden) return;
  eventStream = new EventSource("/events");
  for (const kind of ["status", "history"]) {
    eventStream.addEventListener(kind, () => lookIn(100 * Math.random())); // The delay keeps pages from asking at once.
  }
  eventStream.addEventListener("status", () => countIn(1000 + 1000 * Math.random()));
}

document.addEventListener("click", ({ target }) => {
  if (target.nodeName !== "BUTTON") return;
  getSelection().selectAllChildren(target.previousElementSibling);
  document.execCommand("copy"); // The newer navigator.clipboard would need HTTPS.
  announcer.textContent = target.textContent = "copied";
});
document.addEventListener("visibilitychange", () => {
  follow();
  look();
});
lookIn(1000);
follow();
count();
[showWork, showUptimes].forEach(repeat);
