// The watcher's web UI: the frame, and the views of the clusterset, a cluster and a service.
import { html, render, useEffect, useState } from "./vendor/htm-preact-3.1.1.js";
import { linkTo, useAPI, useFreshness, useView } from "./data.js";
import { Hosts } from "./hosts.js";
import { States, TopologyMap } from "./map.js";
import { assignColours, Badge, Chart, clock, count, Dot, duration, Icon, Message, milliseconds, number, throughput } from "./parts.js";
import { Addresses, Clients, Connect, passesTunnel, routesOf, ServiceList, Shares, UnknownName, Unserved } from "./service.js";

const smallClusterset = 30; // up to here, polling is cheap, and the status is fetched whenever the map changes
const maxProblems = 20;
const maxUnavailable = 5; // services in the banner
const maxMapPause = 3000; // ms. With the wait for its response, the page notices a watcher that hangs within 10 s

function App() {
  const [view, change] = useView();
  const { outdated, asOf } = useFreshness();
  const query = { service: view.service ?? "", cluster: view.cluster ?? "" };
  const topology = useAPI("topology", query, 500, { rest: 50, maxPause: maxMapPause });
  const t = topology.previous; // the frame uses only what is the same in all views
  const trigger = t?.clusters.length <= smallClusterset ? t.clusters.map((c) => [c.state, c.drained]).join() : undefined;
  const status = useAPI("status", t ? {} : null, trigger ? 3000 : 60_000, { trigger }).value;
  const Panel = usePanel(topology.demo?.panel);
  assignColours(t?.clusters.map((c) => c.name) ?? []);
  useEffect(() => { document.title = [view.service ?? view.cluster, t?.cluster, "Isthmus"].filter(Boolean).join(" · "); });

  return html`
    <header>
      <a class="brand" href="#"><img src="icon.svg" alt="" />Isthmus</a>
      ${t && html`<span class="place">${t.clusterset}, seen from <b><${Dot} name=${t.cluster} />${t.cluster}</b>
        ${asOf && !outdated && `, partly as of ${clock(asOf)}`}</span>`}
      <${Verdict} status=${status} isOutdated=${Boolean(outdated)} />
      <button class="theme" aria-label="Switch between light and dark" onClick=${switchTheme}><${Icon} name="theme" /></button>
    </header>
    ${outdated ? html`<${NotLive} ...${outdated} />` : html`<${Outage} status=${status} />`}
    <div class="layout ${outdated ? "outdated" : ""}">
      <aside aria-label="Controls">
        ${Panel && html`<${Panel} />`}
        ${t && html`<${ServiceList} clusters=${t.clusters} hasHosts=${status?.hosts > 0} view=${view} change=${change} />`}
      </aside>
      <${Main} topology=${topology} trigger=${trigger} status=${status} isOutdated=${Boolean(outdated)} view=${view} change=${change} />
    </div>`;
}

// NotLive is the banner that stays in sight while the page is outdated. The age is outside the alert, which would be read out again
// every second.
const NotLive = ({ reason, since, seconds }) => html`<section class="outage not-live warn" aria-label="Not live">
  <b>Not live: ${since ? `this data is ${duration(seconds)} old, from ${clock(since)}` : "there is no data"}.</b>
  ${" "}<span role="alert">Cause: ${reason}.</span>
</section>`;

// usePanel loads the module that the demo adds.
function usePanel(path) {
  const [Panel, set] = useState();
  useEffect(() => { if (path) import(path).then((module) => set(() => module.default({ html, useEffect, useState, Dot }))); }, [path]);
  return Panel;
}

const root = document.documentElement;
root.dataset.theme = localStorage.theme ?? "";

function switchTheme() {
  const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.theme = root.dataset.theme = dark ? "light" : "dark";
}

function Verdict({ status, isOutdated }) {
  if (isOutdated) return html`<p class="verdict" role="status"><${Badge} tone="off">Status unknown<//></p>`;
  if (!status) return html`<p class="verdict" role="status"></p>`;
  const problems = groupProblems(status), findings = [...problems, ...(status.notes ?? [])];
  const isAnyImpaired = status.clusters?.some((c) => c.reason) || status.dns?.agents === 0 || status.dns?.unserved > 0;
  const badge = html`<${Badge} tone=${problems.length ? "bad" : isAnyImpaired ? "warn" : "good"}>
    ${problems.length ? count(problems.length, "problem") : status.summary}${status.notes ? `, ${count(status.notes.length, "note")}` : ""}<//>`;
  if (findings.length === 0) return html`<p class="verdict" role="status">${badge}</p>`;
  const closeOnEscape = ({ key, currentTarget }) => { if (key === "Escape") currentTarget.open = false; };
  return html`<details class="verdict" onKeyDown=${closeOnEscape}>
    <summary><span role="status">${badge}</span> <span class="first"><${Message} text=${problems[0]?.text ?? "Details"} /></span></summary>
    <ul>${findings.slice(0, maxProblems).map((p) => html`<li><b><${Message} text=${p.text} /></b><br />
      ${p.consequences?.map((c) => html`<span class="muted">so <${Message} text=${c.text} /></span><br />`)}<${Message} text=${p.remedy} /></li>`)}
      ${findings.length > maxProblems && html`<li><code>isthmus status</code> lists ${findings.length - maxProblems} more.</li>`}</ul>
  </details>`;
}

// groupProblems returns the causes, each with its consequences.
function groupProblems(status) {
  const causes = [];
  for (const p of status.problems) {
    if (p.consequence) causes.at(-1).consequences.push(p);
    else causes.push({ ...p, consequences: [] });
  }
  return causes;
}

// partOf says which name or route of a service is unavailable, unless that is its .global name as a whole.
function partOf(unavailable) {
  if (unavailable.import) return " (ordinary name)";
  if (unavailable.route) return ` (${unavailable.route})`;
  return unavailable.globalOnly ? " (.global name only)" : "";
}

// Outage is the banner for the services that no cluster can serve. Their cause is the first problem.
function Outage({ status }) {
  if (!status?.unavailable) return null;
  const shown = status.unavailable.slice(0, maxUnavailable), more = status.unavailable.length - shown.length + (status.moreUnavailable ?? 0);
  const otherCauses = status.problems.filter((p) => p.code === "ServiceUnavailable").length - 1;
  const [cause] = status.problems[0].text.split(", so no cluster can serve "); // the banner begins with that
  return html`<section class="outage bad" role="alert" aria-label="Outage">
    <b>No cluster can serve ${shown.map((s, i) => html`${i > 0 && ", "}<a href=${linkTo({ service: s.service })}>${s.service}</a>${partOf(s)}`)}${more > 0 && ` and ${more} more`}.</b>
    ${" "}Cause: <${Message} text=${cause} />${otherCauses > 0 && `, and ${count(otherCauses, "other cause")}`}.
  </section>`;
}

// useExplanation returns the explanation of the view's service, or why its name is unknown. It replaces any other form of the name
// in the URL by NAME.NAMESPACE, which the other queries need.
function useExplanation(view, change, trigger) {
  const isPlain = /^[a-z0-9-]+\.[a-z0-9-]+$/.test(view.service ?? "");
  const simulation = isPlain ? [["from", view.from ?? ""], ...view.without.map((c) => ["without", c])] : [];
  const question = view.service ? [["name", view.service], ...simulation] : null;
  const { value, previous, isLoading, refusal } = useAPI("explain", question, 500, { trigger });
  useEffect(() => { if (value?.service && value.service !== view.service) change({ service: value.service }); }, [value, view.service]);

  const shown = isLoading ? previous : value;
  const isUnknown = Boolean(refusal) && (refusal.status === 404 || !isPlain);
  return { explanation: view.service && shown?.service === view.service ? shown : undefined, error: refusal?.text, isPlain, isUnknown };
}

// Main has the heading, and the view if there is data for it.
function Main(props) {
  const { topology, trigger, isOutdated, view, change } = props;
  const explained = useExplanation(view, change, trigger), zone = topology.previous?.zone;

  // Selecting a cluster does not change the map, which keeps its expanded regions meanwhile.
  const isSameMap = topology.isLoading && topology.previousQuery?.service === (view.service ?? "");
  const t = isSameMap ? topology.previous : topology.value;
  let content = html`<${View} ...${props} ...${explained} t=${t} hasTotals=${Boolean(topology.value)} />`;
  if (view.service && !explained.isPlain && explained.isUnknown) {
    content = null;
  } else if (!t || (view.service && !explained.isPlain)) {
    content = html`<p class="muted">${isOutdated ? "No data for this view." : topology.refusal?.text ?? "Loading …"}</p>`;
  } else if (!t.clusters.some((c) => c.name === t.cluster)) {
    content = html`<p>The watcher has not read its cluster yet.</p>`;
  }

  const isOverview = !view.service && !view.cluster;
  const host = explained.isPlain && !explained.isUnknown && zone ? `${view.service}.${zone}` : view.service;
  return html`<main class=${isOverview ? "" : "selection"}>
    <div class="head">
      <h1 tabindex="-1">${host || (view.cluster ? html`<${Dot} name=${view.cluster} />${view.cluster}` : "Overview")}</h1>
      ${!isOverview && html`<a href=${linkTo({ q: view.q })}>Back to the overview</a>`}
    </div>
    ${explained.isUnknown && html`<${UnknownName} name=${view.service} zone=${zone} reason=${explained.error} change=${change} />`}
    ${content}
  </main>`;
}

// useMapRoutes returns the routes by cluster. The map's edges start here, so while the shares are for clients elsewhere, it shows
// only the paths of local ones.
function useMapRoutes(explanation, routes) {
  const isElsewhere = explanation?.viewer.elsewhere;
  const local = useAPI("explain", isElsewhere ? { name: explanation.service } : null, 2000).value;
  return new Map(routes.map((r) => {
    if (!isElsewhere) return [r.cluster, r];
    const { way, encrypted } = local?.candidates.find((c) => c.cluster === r.cluster) ?? {};
    return [r.cluster, { way, encrypted, rule: "exports it" }];
  }));
}

// View shows the topology t. Its totals and clients are for the selected cluster only if hasTotals.
function View({ t, hasTotals, topology, explanation, error, isUnknown, trigger, status, isOutdated, view, change }) {
  const isOut = status?.unavailable?.some((s) => !view.service || s.service === view.service);
  const routes = explanation ? routesOf(explanation) : [];
  const byCluster = useMapRoutes(explanation, routes);
  const clusters = t.clusters.map((c) => ({ ...c, viaLocal: c.via === t.cluster, route: byCluster.get(c.name), simulated: Boolean(view.service) && view.without.includes(c.name) }));
  const selected = clusters.find((c) => c.name === view.cluster);

  // Zeros would claim that there is no traffic and no error, so the tiles need traffic that the tunnel has seen, or would see.
  const serving = routes.filter((r) => r.state === "in");
  const hasTraffic = t.open > 0 || [t.total, ...t.history].some((rates) => Object.values(rates).some((n) => n > 0));
  const peers = selected && selected.name !== t.cluster ? [selected] : clusters;
  const usesTunnel = view.service ? (serving.length > 0 ? serving : routes).some((r) => passesTunnel(r, routes)) : peers.some((c) => c.encrypted);

  // A tunnel that has no peer and has never reported anything has nothing to show, so it counts as none.
  const hasTunnel = hasTraffic || clusters.some((c) => c.encrypted) || Boolean(t.clients || t.unasked);
  const isOverview = !view.service && !view.cluster;
  return html`
    ${explanation && html`<${Unserved} explanation=${explanation} routes=${routes} view=${view} />`}
    ${Object.entries(t.unasked ?? {}).map(([pod, why]) => html`<p role="alert" class="error">The traffic of the tunnel Pod ${pod} is missing: ${why}</p>`)}
    ${isOverview && status?.dns && html`<${DNSTotals} dns=${status.dns} problems=${status.problems} />`}
    ${hasTotals && (hasTraffic || usesTunnel) && html`<${Totals} topology=${t} isOut=${isOut} />`}
    <${Addresses} routes=${serving.filter((r) => !r.lastResort && !passesTunnel(r, routes))} view=${view} />
    ${view.cluster && html`<${ClusterFacts} cluster=${selected} />`}
    <${TopologyMap} key=${view.service ?? ""} clusters=${clusters} local=${clusters.find((c) => c.name === t.cluster)}
      imports=${t.imports} hasTunnel=${hasTunnel} hasRoutes=${Boolean(explanation) || isUnknown} view=${view} />
    <div class="columns">
      ${view.service && !isUnknown && html`
        <${Shares} explanation=${explanation} routes=${routes} error=${error} clusters=${clusters} local=${t.cluster}
          view=${view} change=${change} />
        <${Connect} name=${view.service} zone=${t.zone} resolver=${topology.demo?.resolver} />`}
      ${hasTotals && hasTunnel && !view.service && html`<${Busiest} services=${t.busiest} />`}
      ${hasTotals && hasTunnel && html`<${Clients} rows=${t.clients} isHidden=${t.clientsHidden} isOutdated=${isOutdated} view=${view} />`}
      ${isOverview && status?.hosts > 0 && html`<${Hosts} trigger=${trigger} />`}
    </div>`;
}

// DNSTotals says whether lookups work. The watcher decides whether having no agent is a problem: a site may only export.
function DNSTotals({ dns, problems }) {
  const tile = (title, value, note, tone = "") => html`<div class="card tile ${tone}">
    <span class="muted">${title}</span>
    <b>${value.toLocaleString("en")}</b>
    <small class="muted">${note}</small>
  </div>`;
  const hasAgents = dns.agents > 0, needsAgents = problems.some((p) => p.code === "NoAgents");
  const noAgents = needsAgents ? ["None is ready, so lookups fail", "bad"] : ["No DNS server uses this watcher", "warn"];
  const agents = hasAgents ? ["CoreDNS with the plugin"] : noAgents;
  const link = html`<a href=${linkTo({ unserved: true })}>List the unserved names</a>`;
  const unserved = dns.unserved > 0 ? [link, "bad"] : ["For clients in this cluster"];
  return html`<section class="tiles dns" aria-label="DNS">
    ${tile("DNS agents", dns.agents, ...agents)}
    ${tile("Names that a cluster serves", dns.served, hasAgents ? "For clients in this cluster" : "They resolve only with an agent")}
    ${tile("Names that no cluster serves", dns.unserved, ...unserved)}
  </section>`;
}

// In an outage the kernel refuses the connections, so the tunnel cannot count them.
function Totals({ topology: t, isOut }) {
  const perSecond = (n) => `${number(n)}/s`, seconds = Math.max(t.history.length - 1, 12) * t.stepSeconds;
  const tile = (name, title, format, extra) => {
    const values = t.history.map((r) => r[name]), peak = `peak ${format(Math.max(...values, 0))} in ${Math.round(seconds / 60)} min`;
    return html`<div class="card tile ${name}">
      <span class="muted">${title}</span>
      <span><b>${format(t.total[name])}</b> <span class="muted">${extra}</span></span>
      <${Chart} values=${values} label="${title}: ${peak}" />
      <small class="muted" aria-hidden="true">${peak}</small>
    </div>`;
  };
  return html`<section class="tiles" aria-label="Traffic through the tunnel">
    ${tile("connections", "Tunnel connections", perSecond, `${number(t.open)} open`)}${tile("bytes", "Tunnel throughput", throughput)}
    ${tile("errors", "Tunnel errors", perSecond, isOut && html`<span class="error">plus uncounted refusals</span>`)}${tile("denied", "Denied by the tunnel", perSecond)}
  </section>`;
}

function ClusterFacts({ cluster: c }) {
  if (!c) return html`<p role="alert" class="error">There is no such cluster.</p>`;
  const facts = {
    State: html`<${States} cluster=${c} /> ${c.reason ?? (c.state === "local" ? "this cluster" : "reachable")}`,
    Locality: c.locality, Exports: count(c.services, "service"), "Round trip": c.rttSeconds && milliseconds(c.rttSeconds),
    Relay: c.viaLocal ? "this cluster" : c.via, "Ejected for": c.ejected?.join(", "), Version: c.version,
  };
  return html`<section class="card" aria-label="Details"><dl>
    ${Object.entries(facts).map(([name, value]) => value && html`<dt>${name}</dt><dd>${value}</dd>`)}
  </dl></section>`;
}

function Busiest({ services = [] }) {
  return html`<section class="card" aria-labelledby="busiest">
    <h2 id="busiest">Busiest services</h2>
    ${services.length === 0 && html`<p class="muted">No traffic in the tunnel now.</p>`}
    <ul class="busiest">${services.toSorted((a, b) => a.service.localeCompare(b.service)).map((s) => html`<li key=${s.service}>
      <a href=${linkTo({ service: s.service })}>${s.service}</a>
      <${Chart} values=${s.history} label="Connections to ${s.service}" />
      <span class="reason">${s.requests > 0 && `${number(s.requests)} req/s · `}${number(s.connections)} conn/s · ${throughput(s.bytes)}${s.errors > 0 && html` · <b class="error">${number(s.errors)} err/s</b>`}</span>
    </li>`)}</ul>
  </section>`;
}

render(html`<${App} />`, document.body);
