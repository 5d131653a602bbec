// The map. A watcher sees only the local cluster's tunnel, so every edge starts there. Each node has a row of its
// own, with its edge's label beside it: the browser lays them out, and the edges are drawn where they end up.
import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact-3.1.1.js";
import { linkTo } from "./data.js";
import { Badge, colourOf, count, Dot, Icon, Message, milliseconds, More, number, percent, throughput } from "./parts.js";

const maxExpanded = 8; // with more remote clusters, regions start collapsed
const pageSize = 6; // regions, and clusters of one region

const regionOf = (c) => c.locality?.split("/")[0] || "no region";
const sum = (all, value) => all.reduce((total, item) => total + (value(item) ?? 0), 0);
const sumRates = (all) => Object.fromEntries(["connections", "bytes", "errors", "denied", "requests", "requestSeconds"].map((name) => [name, sum(all, (r) => r?.[name])]));
const isActive = (r) => r?.connections > 0 || r?.requests > 0 || r?.bytes > 0;
const isDown = (c) => c.state === "unreachable" || c.simulated;
const hasTrouble = (c) => isDown(c) || Boolean(c.reason || c.ejected);

// pathOf returns how local clients reach a cluster: for the selected service if it has it, and otherwise by its tunnel.
// "attached here" means that the local cluster is its relay, and "some plaintext" that some of its exports bypass the tunnel.
function pathOf(c) {
  if (c.route && !c.route.way) return { kind: "unknown", text: "path not known" };
  if (c.route?.way === "none") return { kind: "unknown", text: "no path" };
  if (!(c.route ?? c).encrypted) return { kind: "plaintext", text: c.route ? "plaintext" : "no tunnel" };

  const via = c.via === c.name || c.viaLocal ? undefined : c.via;
  const text = via ? `encrypted, via ${via}` : c.viaLocal ? "encrypted, attached here" : "encrypted";
  const isMixed = Boolean(c.plaintext) && !c.route;
  return { kind: via ? "relayed" : "encrypted", text: isMixed ? `${text}, some plaintext` : text, isMixed };
}

// Path labels an edge. The padlock is closed only if all of its traffic is encrypted.
const Path = ({ kind, isMixed, children }) => html`<span class="path ${kind}">
  <${Icon} name=${isMixed ? "plaintext" : kind} />${children}</span>`;

// States shows a cluster's badges. A departure says why it gets less than its share: other clusters fail less ("shifted"), an ejection
// has just ended ("returning"), or it is at its isthmus.dev/max-requests ("full").
export const States = ({ cluster: c }) => html`
  ${c.simulated ? html`<${Badge} tone="bad">simulated failure<//>` : html`
    ${c.state === "unreachable" && html`<${Badge} tone="bad">unreachable<//>`}
    ${["degraded", "unconfirmed"].includes(c.state) && html`<${Badge} tone="warn">${c.state}<//>`}`}
  ${c.drained && html`<${Badge} tone="off">drained<//>`}
  ${c.route?.lastResort && html`<${Badge} tone="bad">last resort<//>`}
  ${c.ejected && html`<${Badge} tone="warn">ejected<//>`}
  ${c.route?.departure && html`<${Badge} tone="warn">${c.route.departure.split(":")[0]}<//>`}
  ${c.route?.failureRate >= 0.01 && html`<${Badge} tone="warn">fails ${percent(c.route.failureRate)}<//>`}`;

function Flow({ arrow, name, rates }) {
  return isActive(rates) && html`<span class="flow">
    <span role="img" aria-label=${name}>${arrow}</span> <b>${number(rates.connections)}</b> conn/s · ${throughput(rates.bytes)}
    ${rates.requests > 0 && html` · <b>${number(rates.requests)}</b>\u00a0req/s, ${milliseconds(rates.requestSeconds / rates.requests)}`}
    ${rates.errors > 0 && html` · <b class="error">${number(rates.errors)} err/s</b>`}
  </span>`;
}

const Flows = ({ out, into }) => html`<${Flow} arrow="→" name="outbound" rates=${out} /><${Flow} arrow="←" name="inbound" rates=${into} />`;

const Share = ({ share }) => share !== undefined && html`<b class="share ${share ? "" : "muted"}">${percent(share)}</b>`;

function Node({ cluster: c, view }) {
  const role = c.private ? "private" : c.relay && "relay";
  const detail = c.route ? c.route.rule.split("; ")[0] : [role, count(c.services, "service")].filter(Boolean).join(" · ");
  return html`<a class="node ${isDown(c) ? "down" : ""}" style=${colourOf(c.name)} data-cluster=${c.name}
      href=${linkTo({ q: view.q, cluster: c.name })} aria-current=${view.cluster === c.name ? "true" : null}>
    <span class="title"><${Dot} name=${c.name} /><b>${c.name}</b>${!c.route?.lastResort && html`<${Share} share=${c.route?.share} />`}
    </span>
    <span class="detail"><${States} cluster=${c} /><span>${detail}</span></span>
  </a>`;
}

// edge returns the attributes from which Edges draws a line to an element.
const edge = (kind, { down, out, into, share, colour = "" }) => ({
  "data-edge": [kind, down ? "down" : share === 0 && "unused", isActive(out) ? "out" : isActive(into) && "in"].filter(Boolean).join(" "),
  "data-style": `${colour};--width:${1.5 + 4 * (share ?? Math.min(Math.log10(1 + (out?.connections ?? 0) + (into?.connections ?? 0)) / 3, 1))}px`,
});

function ClusterRow({ cluster: c, view }) {
  const path = pathOf(c), rtt = c.route?.rttSeconds ?? c.rttSeconds;
  const [out, into] = c.simulated ? [] : [c.out, c.in];
  return html`<li class="row" style=${colourOf(c.name)}>
    <div class="label" ...${edge(path.kind, { down: isDown(c), out, into, share: c.route?.share, colour: colourOf(c.name) })}>
      <${Path} ...${path}>${path.text}${rtt && !isDown(c) ? ` · ${milliseconds(rtt)}` : ""}<//>
      <${Flows} out=${out} into=${into} />
      ${c.reason && html`<span class="error">${c.reason}</span>`}
      ${path.kind === "plaintext" && c.route?.share > 0 && !isActive(out) && html`<span class="muted">traffic is not visible here</span>`}
    </div>
    <${Node} cluster=${c} view=${view} />
  </li>`;
}

// RegionRow stands for all clusters of a collapsed region.
function RegionRow({ name, clusters, expand }) {
  const out = sumRates(clusters.map((c) => c.out)), into = sumRates(clusters.map((c) => c.in));
  const kinds = Map.groupBy(clusters, (c) => pathOf(c).kind);
  const kind = ["plaintext", "unknown", "encrypted", "relayed"].find((k) => kinds.has(k));
  const text = kinds.size > 1 ? [...kinds].map(([k, all]) => `${all.length} ${k}`).join(", ") : kind;
  const isMixed = clusters.some((c) => pathOf(c).isMixed);
  const rtt = Math.min(...clusters.map((c) => c.rttSeconds ?? Infinity));
  const share = clusters.some((c) => c.route?.share !== undefined)
    ? sum(clusters, (c) => (c.route?.lastResort ? 0 : c.route?.share)) : undefined;
  const badge = (tone, text, test) => clusters.some(test) && html`<${Badge} tone=${tone}>${clusters.filter(test).length} ${text}<//>`;
  return html`<div class="row">
    <div class="label" ...${edge(kind, { down: clusters.every(isDown), out, into, share })}>
      <${Path} kind=${kind} isMixed=${isMixed}>
        ${text}${isMixed && ", some plaintext"}${rtt < Infinity ? ` · ${milliseconds(rtt)}` : ""}<//>
      <${Flows} out=${out} into=${into} />
    </div>
    <button class="node stack" aria-expanded="false" data-region=${name} onClick=${expand}>
      <span class="title"><${Icon} name="expand" /><b>${name}</b><${Share} share=${share} /></span>
      <span class="detail">
        <span>${count(clusters.length, "cluster")}</span>
        ${badge("bad", "unreachable", isDown)}${badge("warn", "degraded", (c) => c.state === "degraded")}
        ${badge("warn", "unconfirmed", (c) => c.state === "unconfirmed")}
        ${badge("bad", "last resort", (c) => c.route?.lastResort)}
        ${badge("off", "drained", (c) => c.drained)}${badge("warn", "ejected", (c) => c.ejected)}
      </span>
    </button>
  </div>`;
}

// byUrgency sorts a long list so that its first page has what matters. Traffic is no criterion, because rows would jump.
function byUrgency(items, clustersOf) {
  const rank = (item) => sum(clustersOf(item), (c) => (c.simulated ? 2 : c.route?.share)) * 10 + clustersOf(item).some(hasTrouble);
  return items.length <= pageSize ? items : items.map((item) => [rank(item), item]).sort((a, b) => b[0] - a[0]).map(([, item]) => item);
}

function Region({ name, clusters, expanded, toggle, view }) {
  const [shown, show] = useState(pageSize);
  if (!expanded) return html`<${RegionRow} name=${name} clusters=${clusters} expand=${toggle} />`;
  return html`<div class="region" role="group" aria-label=${name}>
    <button class="name" aria-expanded="true" data-region=${name} onClick=${toggle}><${Icon} name="expand" />${name}</button>
    <ul>${byUrgency(clusters, (c) => [c]).slice(0, shown).map((c) => html`<${ClusterRow} key=${c.name} cluster=${c} view=${view} />`)}</ul>
    <${More} left=${clusters.length - shown} what="cluster" onClick=${() => show(shown + pageSize)} />
  </div>`;
}

// Edges draws a line from the local cluster to each label, and on to its node. On a phone they form a tree.
function Edges({ canvas }) {
  const [edges, set] = useState([]);
  const measure = () => {
    const origin = canvas.current.getBoundingClientRect();
    const boxOf = (element) => {
      const { left, top, width, height } = element.getBoundingClientRect();
      return { left: left - origin.left, right: left - origin.left + width, y: top - origin.top + height / 2, bottom: top - origin.top + height };
    };
    const local = boxOf(canvas.current.querySelector(".local .node"));
    const next = [...canvas.current.querySelectorAll("[data-edge]")].map((element) => {
      const label = boxOf(element), node = boxOf(element.nextElementSibling), bend = (local.right + label.left) / 2;
      const d = label.left > local.right ? `M${local.right},${local.y}C${bend},${local.y} ${bend},${label.y} ${label.left},${label.y}H${node.left}`
        : `M12,${local.bottom}V${node.y - 10}q0,10 10,10H${node.left}`;
      return { d, ...element.dataset };
    });
    set((old) => (JSON.stringify(old) === JSON.stringify(next) ? old : next));
  };
  useLayoutEffect(() => { if (canvas.current) measure(); });
  useEffect(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(canvas.current);
    return () => observer.disconnect();
  }, []);
  return html`<svg class="edges" aria-hidden="true">${edges.map((e) => html`<g class=${e.edge} style=${e.style}><path d=${e.d} /><path class="dots" d=${e.d} /></g>`)}</svg>`;
}

const importTones = { local: "good", shared: "good", remote: "warn", unavailable: "bad" };

const Import = ({ name, service, state, text, problem, noStandby }) => html`<p class="import">
  <${Badge} tone=${importTones[state]}>${state}<//> ${noStandby && html`<${Badge} tone="warn">no standby<//> `}
  Service <a href=${linkTo({ service: service ?? name })}>${name}</a> is ${text}.
  ${(problem ?? noStandby) && html` <span class="error"><${Message} text=${problem ?? noStandby} /></span>`}</p>`;

export function TopologyMap({ clusters, local, imports = [], hasTunnel, hasRoutes, view }) {
  const canvas = useRef(), focus = useRef();
  const [search, setSearch] = useState(""), [toggled, setToggled] = useState({}), [shown, show] = useState(pageSize);
  useLayoutEffect(() => { // expanding replaces a region's button
    [...canvas.current.querySelectorAll("[data-region]")].find((button) => button.dataset.region === focus.current)?.focus();
    focus.current = undefined;
  });
  const remote = clusters.filter((c) => c !== local && (!view.service || c.route || isActive(c.in) || c.open));
  const found = remote.filter((c) => `${c.name} ${c.locality ?? ""}`.includes(search));
  const regions = [...Map.groupBy(found, regionOf)].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
  const isExpanded = (name, members) => toggled[name] ?? (found.length <= maxExpanded || members.length === 1 || regions.length === 1);
  const unused = hasRoutes ? "No remote cluster exports or uses this service." : "No data about its routes.";
  const empty = search ? "No matching cluster." : view.service ? unused : "No remote clusters yet.";
  return html`<section class="card" aria-labelledby="map">
    <div class="head">
      <h2 id="map">${view.service ? "Routing" : "Clusters"}${view.without.length > 0 && view.service ? ` if ${view.without.join(", ")} failed` : ""}</h2>
      ${(remote.length > maxExpanded || search) && html`<input type="search" aria-label="Find a cluster or region" placeholder="Find a cluster or region"
        value=${search} onInput=${(e) => setSearch(e.target.value.trim())} />`}
    </div>
    <div class="map" ref=${canvas}>
      <div class="region local" role="group" aria-label="${regionOf(local)}, this cluster">
        <span class="name">${regionOf(local)} · you are here</span>
        <${Node} cluster=${local} view=${view} />
      </div>
      <div class="remote">
        ${byUrgency(regions, ([, members]) => members).slice(0, shown).map(([name, members]) => html`<${Region} key=${name} name=${name} clusters=${members} view=${view}
          expanded=${isExpanded(name, members)} toggle=${() => { focus.current = name; setToggled({ ...toggled, [name]: !isExpanded(name, members) }); }} />`)}
        <${More} left=${regions.length - shown} what="region" onClick=${() => show(shown + pageSize)} />
        ${found.length === 0 && html`<p class="muted">${empty}</p>`}
      </div>
      <${Edges} canvas=${canvas} />
    </div>
    ${imports.map((i) => html`<${Import} key=${i.name} ...${i} />`)}
    <p class="note">As ${local.name} sees it. ${hasTunnel ? html`Rates cover its own tunnel: → from its clients, ← to its services. Traffic between other clusters,
      within ${local.name}, and from Pods straight to a gateway is not visible here.` : "Traffic from clients straight to a gateway or server is not visible here."}</p>
  </section>`;
}
