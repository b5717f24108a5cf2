// This script keeps the status page up to date. A hidden tab requests nothing, because a browser allows only a few
// connections to a host, and may freeze the tab at any time. So its title has no verdict.
//
// The whole page is fetched again, but only what differs is changed, so that focus, folds and selection survive.
// The script itself fills the elements that have `data-kept`. They keep their content until that attribute changes.
// These comments are sent with every page, so they are brief.

const POLL_MS = 1000, TIMEOUT_MS = 8000;
const SILENCE_MS = 5000, FAILURE_MS = 1500; // how long a status is shown without a new one, or after a failed request
const main = document.querySelector("main"), silenceBanner = document.getElementById("silent");
const queues = document.getElementById("queues");
let lastTitle = document.title, announcedTitle = lastTitle, unknownView = document.querySelector("template");
let lastAnswerTime = Date.now(), failure = "";
let isLooking = false, lookAgainTime = 0, pageTimer = 0, eventStream;
let isCounting = false, countAgainTime = Infinity, queuesTimer = 0;

const keyOf = (node) => node.dataset?.key || node.id;

// A browser refuses a relative address if that of the page has a login in it.
const request = (path) => fetch(location.origin + path, { signal: AbortSignal.timeout(TIMEOUT_MS) });

// Change the DOM node `current` so that it equals `wanted`. Children are paired by their key, or else in order.
function become(current, wanted) {
  if (current.nodeName !== wanted.nodeName) return current.replaceWith(wanted);
  if (current.nodeType === 3) return current.data === wanted.data || (current.data = wanted.data);
  if (current.dataset.kept !== wanted.dataset.kept) current.textContent = ""; // Its content is outdated.
  if (current.open) wanted.open = true;
  for (const { name } of [...current.attributes]) if (!wanted.hasAttribute(name)) current.removeAttribute(name);
  for (const { name, value } of wanted.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  if ("kept" in wanted.dataset) return;
  const wantedChildren = [...wanted.childNodes], wantedKeys = wantedChildren.map(keyOf);
  for (const child of [...current.children]) if (keyOf(child) && !wantedKeys.includes(keyOf(child))) child.remove();
  const unpaired = [...current.childNodes];
  wantedChildren.forEach((child, position) => {
    const index = unpaired.findIndex((other) => (keyOf(other) || "") === (keyOf(child) || ""));
    const node = index < 0 ? child : unpaired.splice(index, 1)[0];
    if (current.childNodes[position] !== node) current.insertBefore(node, current.childNodes[position] || null);
    if (node !== child) become(node, child);
  });
  unpaired.forEach((child) => child.remove());
}

// Set the title and the banner, and replace a status that is too old with "unknown".
function judgeAge() {
  const isStale = Math.abs(Date.now() - lastAnswerTime) > (failure ? FAILURE_MS : SILENCE_MS);
  const since = new Date(lastAnswerTime).toISOString().slice(0, 19).replace("T", " ") + "Z";
  const banner = isStale ? `No status since ${since}: ${failure || "waiting for an answer"}` : "";
  const title = isStale ? "? unknown - rmqcluster" : lastTitle;
  document.title = document.hidden ? "rmqcluster" : title;
  if (document.hidden) return;
  if (isStale) become(document.getElementById("now"), unknownView.content.firstChild.cloneNode(true));
  main.classList.toggle("stale", isStale);
  if (silenceBanner.textContent !== banner) silenceBanner.textContent = banner;
  if (title !== announcedTitle) announcer.textContent = main.querySelector("h1").textContent;
  announcedTitle = title;
}

function lookIn(milliseconds) {
  clearTimeout(pageTimer);
  lookAgainTime = performance.now() + milliseconds;
  pageTimer = setTimeout(look, milliseconds);
}

// Fetch the page and show it. This repeats every second, with one request at a time, however late its answer is.
async function look() {
  if (document.hidden || isLooking) return;
  isLooking = true;
  lookIn(POLL_MS);
  const requestTime = Date.now();
  try {
    const response = await request("/?refresh");
    const text = await response.text(), page = new DOMParser().parseFromString(text, "text/html");
    const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
    if (!response.ok || !page.querySelector("#silent")) failure = isText ? text : `HTTP status ${response.status}`;
    else if (Date.now() - requestTime <= TIMEOUT_MS) show(page); // Otherwise this computer has slept in between.
  } catch {
    failure = "no answer";
  }
  isLooking = false;
  judgeAge();
  lookIn(lookAgainTime - performance.now());
}

function show(page) {
  const isOtherRelease = page.documentElement.dataset.version !== document.documentElement.dataset.version;
  if (isOtherRelease) return location.reload();
  const ratings = () => [...main.querySelectorAll("header, .members li")].map((part) => part.className).join();
  const ratingsBefore = ratings();
  become(main, page.querySelector("main"));
  lastTitle = page.title;
  unknownView = page.querySelector("template");
  lastAnswerTime = Date.now();
  failure = "";
  if (ratings() === ratingsBefore) return;
  countIn(0);
  showUptimes();
}

// Create an element with this tag and text.
function line(tag, text) {
  const element = document.createElement(tag);
  element.textContent = text;
  return element;
}

const counted = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

async function read(path) {
  const response = await request(path).catch(() => {
    throw new Error("unknown: no answer");
  });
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

async function repeat(refresh) {
  if (!document.hidden) await refresh();
  setTimeout(repeat, 4000 + 2000 * Math.random(), refresh);
}

// Count the queues after this time, unless that is due sooner.
function countIn(milliseconds) {
  if (performance.now() + milliseconds >= countAgainTime) return;
  countAgainTime = performance.now() + milliseconds;
  clearTimeout(queuesTimer);
  queuesTimer = setTimeout(count, milliseconds);
}

// Show the queues grouped by problem, without the problems that the status rules out.
function showQueues(report) {
  const refuted = queues.dataset.kept.split(" "), troubledQueues = new Set(), namesByProblem = new Map();
  const lists = Object.entries(report).filter(([, list]) => Array.isArray(list) && list.length);
  for (const queue of lists.flatMap(([kind, list]) => refuted.includes(kind) ? [] : list)) {
    const name = queue.vhost + " " + queue.name;
    troubledQueues.add(name);
    namesByProblem.set(queue.problem, [...(namesByProblem.get(queue.problem) || []), name]);
  }
  const list = document.createElement("ul");
  for (const [problem, names] of namesByProblem) {
    const row = line("li", ": " + problem), more = names.length > 3 ? ` and ${names.length - 3} more` : "";
    row.prepend(line("b", names.slice(0, 3).join(", ") + more));
    list.append(row);
  }
  const total = counted(report.queues, "queue");
  const summary = `${troubledQueues.size || "none"} of ${total}, counted by this member's broker`;
  const gap = report.statistics_hang ? ". Its statistics do not answer, so consumers are not checked" : "";
  queues.replaceChildren(list, line("p", summary + gap));
  if (lists.length || main.querySelector("[data-away]")) countIn(5000);
}

// Show the queues, and on each member's card its leaders or stopped replicas.
async function count() {
  countAgainTime = Infinity;
  countIn(isCounting ? 500 : 20000);
  if (document.hidden || isCounting) return;
  isCounting = true;
  let members = {};
  try {
    const report = await read("/queues");
    members = report.members;
    showQueues(report);
  } catch (error) {
    queues.replaceChildren(line("p", error.message));
    countIn(2000 + 2000 * Math.random());
  }
  isCounting = false;
  for (const label of main.querySelectorAll("[data-leaders]")) {
    const member = members[label.dataset.leaders];
    label.textContent = member ? "leads " + counted(member.leaders, "queue") : "";
  }
  for (const label of main.querySelectorAll("[data-away]")) {
    const away = members[label.dataset.away]?.replicas; // All of them, since its broker does not serve.
    label.textContent = away ? `${counted(away, "replica")} ${away === 1 ? "does" : "do"} not run` : "";
  }
}

// Listen to /events while the tab is visible, and refresh soon after each event.
function follow() {
  if (eventStream) eventStream.close();
  if (document.hidden) return;
  eventStream = new EventSource(location.origin + "/events");
  for (const kind of ["status", "history"]) {
    eventStream.addEventListener(kind, () => lookIn(100 * Math.random())); // The delay keeps pages from asking at once.
  }
  eventStream.addEventListener("status", () => countIn(1000 + 1000 * Math.random()));
}

document.addEventListener("visibilitychange", () => {
  judgeAge();
  follow();
  look();
});
setInterval(judgeAge, 500);
judgeAge();
lookIn(POLL_MS);
follow();
count();
[showWork, showUptimes].forEach(repeat);
