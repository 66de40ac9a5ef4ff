// Draws console.json. Text from the node enters the page only as text nodes.

const TIMEOUT_MS = 5000;
const MIN_SPAN_MS = 30000;

const find = (selector) => document.querySelector(selector);
let frame = null;
let paused = false;
// The pointer's position over a chart, from 0 to 1.
let pointer = null;

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

function path(className, steps) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", "path");
  made.setAttribute("class", className);
  made.setAttribute("d", steps);
  return made;
}

const scaled = (units, step = 1000) => (number) => {
  const unit = Math.min(Math.floor(Math.log10(Math.max(number, 1)) / Math.log10(step)), units.length - 1);
  return Number((number / step ** unit).toPrecision(3)) + units[unit];
};
const count = scaled(["", " k", " M"]);
const microseconds = scaled([" µs", " ms", " s"]);
const bytes = scaled([" B", " KiB", " MiB", " GiB", " TiB"], 1024);

// A scale has evenly spaced ticks, and maps a value to a position between 0 and 1.
function linear(most, unit = 1) {
  const power = unit * 10 ** Math.floor(Math.log10(Math.max(most / unit, 10)));
  const top = power * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= most);
  return { ticks: [0, top / 2, top], place: (value) => value / top };
}

function logarithmic(most) {
  const decades = Math.ceil(Math.log10(Math.max(most, 100)));
  const ticks = Array.from({ length: decades + 1 }, (_, decade) => 10 ** decade);
  return { ticks, place: (value) => Math.log10(Math.max(value, 1)) / decades };
}

function drawChart(id, { names, valuesOf, scaleFor, format, problem, filled }) {
  const points = frame.history;
  const svg = find(`${id} svg`);
  const { width, height } = svg.getBoundingClientRect();
  const end = points.at(-1)?.ms ?? Date.now();
  const span = Math.max(end - (points[0]?.ms ?? end), MIN_SPAN_MS);
  const scale = scaleFor(Math.max(0, ...points.flatMap((point) => valuesOf(point) ?? [])));
  const x = (point) => width * (1 - (end - point.ms) / span);
  const y = (value) => height * (1 - scale.place(value));
  // A sample without values leaves a gap; "h0" draws an isolated sample as a dot.
  const line = (series) => points.map((point, at) => {
    const step = at > 0 && valuesOf(points[at - 1]) ? "L" : "M";
    return valuesOf(point) ? `${step}${x(point)} ${y(valuesOf(point)[series])}h0` : "";
  }).join("");

  svg.replaceChildren(path("grid", scale.ticks.map((tick) => `M0 ${Math.round(y(tick)) + 0.5}H${width}`).join("")));
  if (filled && points.length) svg.append(path("area", `${line(0)}V${height}H${x(points[0])}z`));
  svg.append(...names.map((_, series) => path(`series${series}`, line(series))).reverse());
  const chosen = points.find((point) => x(point) >= (pointer ?? 1) * width);
  if (chosen && pointer !== null) svg.append(path("cursor", `M${x(chosen)} 0V${height}`));

  const values = chosen && valuesOf(chosen);
  const legend = names.map((name, at) => element("span", `series${at}`, `${name} ${values ? format(values[at]) : "–"}`));
  const time = (part) => new Date(end - span * part).toLocaleTimeString([], { hourCycle: "h23" });
  find(`${id} .legend`).replaceChildren(...(problem ? [problem] : legend));
  find(`${id} .y`).replaceChildren(...scale.ticks.map((tick) => element("span", "", format(tick))));
  find(`${id} .x`).replaceChildren(...[1, 0.5, 0].map((part) => element("span", "", time(part))));
}

function drawCharts() {
  if (!frame) return;
  drawChart("#operations", {
    names: ["operations", "errors"],
    valuesOf: (point) => [point.ops, point.errors],
    scaleFor: linear,
    format: count,
    filled: true,
  });
  drawChart("#memory", {
    names: ["used"],
    valuesOf: (point) => [point.memory],
    scaleFor: (most) => linear(most, 2 ** 20),
    format: bytes,
    filled: true,
  });
  drawChart("#hit-rate", {
    names: ["hits"],
    valuesOf: (point) => (point.hitRate === null ? null : [100 * point.hitRate]),
    scaleFor: () => linear(100),
    format: scaled([" %"]),
  });
  drawChart("#latency", {
    names: ["p50 ≤", "p99 ≤", "p99.9 ≤"],
    valuesOf: (point) => point.us,
    scaleFor: logarithmic,
    format: microseconds,
    problem: frame.latencyProblem,
  });
}

function row({ cells: [first, ...others], bar, depth, alarming }) {
  const name = element("div", "name", first);
  name.title = first;
  name.classList.toggle("bar", bar !== null);
  name.classList.toggle("child", depth > 0);
  name.style.setProperty("--bar", `${bar * 100}%`);
  name.style.setProperty("--depth", depth);
  return element("tr", alarming ? "alarming" : "", ...[name, ...others].map((cell) => element("td", "", cell)));
}

function panel({ title, columns, note, rows }) {
  const heading = element("div", "title", element("h2", "", title));
  const section = element("section", "", heading);
  section.id = title.toLowerCase().replaceAll(" ", "-");
  if (rows.length) {
    const head = element("tr", "", ...columns.map((name) => element("th", "", name)));
    heading.append(element("p", "", note));
    section.append(element("table", "", element("thead", "", head), element("tbody", "", ...rows.map(row))));
  } else {
    section.append(element("p", "empty", note));
  }
  return section;
}

function figure({ label, value, detail }) {
  return element("div", "", element("dt", "", label), element("dd", "value", value), element("dd", "detail", detail));
}

// Screen readers announce every assignment.
function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

function drawHeadline(id, headline) {
  find(id).hidden = !headline;
  find(id).classList.toggle("alarming", headline?.alarming ?? false);
  setText(find(`${id} h2`), headline?.text ?? "");
  setText(find(`${id} p`), headline?.problem ?? "");
}

function draw() {
  find("#facts").textContent = frame.facts.join(" · ");
  find("main").hidden = !frame.panels.length;
  find("#banner").hidden = !frame.problems.length;
  find("#banner").replaceChildren(...frame.problems.map(({ text, remedy }) => element("p", "", element("strong", "", text), " ", remedy)));
  drawHeadline("#cluster", frame.cluster);
  drawHeadline("#group", frame.group);
  find("#figures").replaceChildren(...frame.figures.map(figure));
  const panels = frame.panels.map(panel);
  // The node may have left its group or cluster.
  for (const old of [...find("#panels").children]) {
    if (!panels.some((fresh) => fresh.id === old.id)) old.remove();
  }
  // Keep an unchanged panel in the DOM, so that a text selection in it survives.
  for (const fresh of panels) {
    const old = document.getElementById(fresh.id);
    if (!old) find("#panels").append(fresh);
    else if (!old.isEqualNode(fresh)) old.replaceWith(fresh);
  }
  drawCharts();
}

function showState(state, problem = "") {
  document.body.className = state.toLowerCase();
  find("#problem").hidden = !problem;
  setText(find("#status"), state);
  setText(find("#problem"), problem);
}

function setPaused(value) {
  paused = value;
  find("#pause").textContent = paused ? "Resume" : "Pause";
  showState(paused ? "Paused" : "Connecting");
}

async function update() {
  // fetch rejects URLs with credentials, and the page's own URL may contain them.
  const address = new URL("console.json", location.origin + location.pathname);
  try {
    const response = await fetch(address, { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.status === 401) {
      setPaused(true);
      return showState("Lost", "The node no longer accepts this login. Resume to log in again.");
    }
    if (!response.ok) throw new Error((await response.text()).trim() || response.statusText);
    const fresh = await response.json();
    if (paused) return;
    frame = fresh;
  } catch (error) {
    return showState("Lost", `No figures from the node (${error.message}). Reconnecting…`);
  }
  showState(frame.problems.length || frame.group?.alarming || frame.cluster?.alarming ? "Problem" : "Live");
  draw();
}

async function poll() {
  try {
    if (!paused && !document.hidden) await update();
  } finally {
    setTimeout(poll, frame?.intervalMs ?? 1000);
  }
}

for (const svg of document.querySelectorAll(".chart svg")) {
  svg.onpointermove = svg.onpointerleave = (event) => {
    const { left, width } = svg.getBoundingClientRect();
    pointer = event.type === "pointerleave" ? null : (event.clientX - left) / width;
    drawCharts();
  };
}
find("#pause").onclick = () => setPaused(!paused);
addEventListener("resize", drawCharts);
document.title = `${location.hostname} · Basalt`;
poll();
