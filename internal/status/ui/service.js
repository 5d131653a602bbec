// The list of services, and the details of one.
import { html, useEffect, useState } from "./vendor/htm-preact-3.1.1.js";
import { linkTo, useAPI } from "./data.js";
import { ago, Badge, colourOf, Command, count, Dot, Icon, Message, milliseconds, More, percent, sentence } from "./parts.js";

const pageSize = 10; // services, and the clusters whose ports and rules are shown
const sharesPage = 6;
const maxChips = 3; // clusters named in the list
const maxAddresses = 4; // of one cluster
const narrowRows = 2; // services that fit the list whole on a narrow screen

// troubleOf says in one word why local clients do not use an export, if they do not.
function troubleOf(e, cluster) {
  if (cluster?.state === "unreachable") return "unreachable";
  if (["refusing", "rejected", "failing"].includes(e.obstacle)) return e.obstacle;
  if (e.problem && e.total > 0) return "unreachable";
  return e.drained ? "drained" : "";
}

function Chip({ export: e, cluster }) {
  const trouble = troubleOf(e, cluster), isError = !e.ready || (trouble && trouble !== "drained");
  return html`<span class="chip"><${Dot} name=${e.cluster} />${e.cluster} <span class=${isError ? "error" : ""}>${trouble || `${e.ready}/${e.total}`}</span></span>`;
}

export function ServiceList({ clusters, view, change }) {
  const { value, current, error } = useAPI("services", { limit: pageSize, clusters: maxChips, search: view.q?.trim() ?? "", after: view.after ?? "" }, 1000);
  const [entered, setEntered] = useState(false); // Enter selects the first result, which may not have arrived yet
  useEffect(() => {
    if (!entered || !current) return;
    setEntered(false);
    const [first] = current.services;
    if (first) location.hash = linkTo({ service: `${first.name}.${first.namespace}`, q: view.q });
  }, [entered, current]);
  const [previous, setPrevious] = useState([]); // the cursors of earlier pages
  const turn = (after, earlier) => { setPrevious(earlier); change({ after }); };
  return html`<nav class="card services" aria-labelledby="services">
    <h2 id="services">Services</h2>
    <input type="search" aria-label="Find a service" placeholder="Find a name, namespace or cluster" value=${view.q ?? ""}
      onKeyDown=${(e) => setEntered(e.key === "Enter")}
      onInput=${(e) => { setPrevious([]); change({ q: e.target.value, after: "" }); }} />
    ${error && !value && html`<p class="error">${error}</p>`}
    <ul>${value?.services.map((s) => {
      const service = `${s.name}.${s.namespace}`, known = s.clusters.filter((e) => e.encrypted !== undefined);
      const path = known.every((e) => e.encrypted) ? "encrypted" : "plaintext";
      return html`<li key=${service}><a href=${linkTo({ service, q: view.q, after: view.after })} aria-current=${service === view.service ? "page" : null}>
        <span class="title"><span><b>${s.name}</b><wbr />.${s.namespace}</span>
          ${known.length > 0 && html`<span class="path ${path}" role="img" aria-label=${path} title=${path}><${Icon} name=${path} /></span>`}</span>
        <span class="chips">${s.clusters.map((e) => html`<${Chip} export=${e} cluster=${clusters.find((c) => c.name === e.cluster)} />`)}${s.more > 0 && `+${s.more}`}</span>
      </a></li>`;
    })}</ul>
    ${value?.services.length > narrowRows && html`<p class="note scroll">Scroll the list to see ${value.services.length} services.</p>`}
    ${value?.services.length === 0 && html`<p class="muted">${view.q ? "No matching service." : "No cluster exports a service yet."}</p>`}
    ${(view.after || value?.next) && html`<div class="pager">
      <button disabled=${!view.after} onClick=${() => turn(previous.at(-1) ?? "", previous.slice(0, -1))}>Previous</button>
      <button disabled=${!value?.next} onClick=${() => turn(value.next, [...previous, view.after ?? ""])}>Next</button>
    </div>`}
  </nav>`;
}

// routesOf returns each cluster's share: the planned one, or the measured one while the tunnel departs from the plan.
export function routesOf(explanation) {
  const departs = explanation.candidates.some((c) => c.departure);
  return explanation.candidates.map((c) => {
    const planned = c.state === "in" ? c.share : 0;
    return { ...c, planned, share: departs ? c.measuredShare : planned };
  });
}

// A virtual IP points to the tunnel only if a cluster needs that, or requests are routed. Otherwise it forwards to gateways.
export function passesTunnel(route, routes) {
  const isTunnelled = (r) => r.way === "tunnel" || r.measuredShare !== undefined;
  return route.way === "tunnel" || (Boolean(route.virtualIP) && routes.some(isTunnelled));
}

// Addresses shows what clients get for the clusters that they reach without the tunnel.
export function Addresses({ routes, view }) {
  const [shown, show] = useState(sharesPage);
  const rows = routes.filter((r) => r.addresses).map((r) => ({ cluster: r.cluster, addresses: r.addresses.split(",") }));
  if (rows.length === 0) return null;

  return html`<section class="card" aria-labelledby="addresses">
    <h2 id="addresses">Addresses that clients ${view.from || view.without.length > 0 ? "would get" : "get"}</h2>
    <ul>${rows.slice(0, shown).map((r) => html`<li key=${r.cluster}>
      <b><${Dot} name=${r.cluster} />${r.cluster}</b>: ${r.addresses.slice(0, maxAddresses).join(", ")}
      ${r.addresses.length > maxAddresses && ` and ${r.addresses.length - maxAddresses} more`}
    </li>`)}</ul>
    <${More} left=${rows.length - shown} what="cluster" onClick=${() => show(shown + sharesPage)} />
    <p class="note">Clients connect to them directly, so Isthmus cannot count that traffic or its errors.</p>
  </section>`;
}

// Rule names the VirtualService that the shares follow, and the subsets and other services that it sends requests to.
function Rule({ request, service }) {
  if (!request?.by) return null;
  const others = request.destinations.filter((d) => (d.service !== service || d.subset) && d.share > 0);
  return html`<p class="note">For <code>GET /</code>, by rule <b>${request.rule}</b> of ${request.by}.
    ${others.map((d) => html` ${percent(d.share)} go to <a href=${linkTo({ service: d.service })}>${d.service}</a>${d.subset && ` (${d.subset})`} in ${d.cluster}.`)}</p>`;
}

// Connect shows a service's name and ports, and who may use it. resolver has dig's arguments where the system's resolver lacks the zone.
export function Connect({ name, zone, resolver }) {
  const exports = useAPI("services", { name, clusters: pageSize }, 2000).current?.services[0];
  if (!exports) return null;
  const host = `${name}.${zone}`, dig = ["dig +short", resolver, host].filter(Boolean).join(" ");
  const ports = [...new Map(exports.clusters.flatMap((e) => e.ports ?? []).map((p) => [`${p.port}/${p.protocol}`, p])).values()];
  const tcp = ports.filter((p) => p.protocol.toUpperCase() === "TCP"), web = tcp.find((p) => p.name?.startsWith("http")) ?? tcp[0];
  const rules = Map.groupBy(exports.clusters, (e) => JSON.stringify([e.clients, e.audit, Boolean(e.clients) && e.encrypted === false]));
  return html`<section class="card" aria-labelledby="connect">
    <h2 id="connect">Connect</h2>
    <dl>
      <dt>Name</dt><dd>${host}</dd>
      <dt>Ports</dt><dd>${ports.map((p) => `${p.port}/${p.protocol}${p.name ? ` (${p.name})` : ""}`).join(", ") || "none"}</dd>
      <dt>Allowed</dt><dd>${[...rules.values()].map((all) => html`<div>
        ${all[0].clients?.map((rule) => html`<code>${rule}</code> `) ?? "all clients"}
        ${all[0].audit && html`<${Badge} tone="warn">audit mode<//>`}
        ${all[0].clients && all[0].encrypted === false && html`<${Badge} tone="warn">not enforced at the gateway<//>`}
        ${(rules.size > 1 || exports.more) && html` <span class="muted">in ${all.map((e) => e.cluster).join(", ")}</span>`}
      </div>`)}${exports.more && html`<span class="muted">Not shown: ${exports.more} more clusters.</span>`}</dd>
    </dl>
    <p class="note">${resolver ? "From your terminal:" : "From a Pod:"}</p>
    <${Command} name="dig" text=${dig} />
    ${web && html`<${Command} name="curl" text="curl ${web.port === 443 || web.name === "https" ? "https" : "http"}://${resolver ? `$(${dig})` : host}:${web.port}" />`}
  </section>`;
}

// Shares lists each cluster's share with its reason, and the switches that simulate a failure.
export function Shares({ routes, request, error, problems, clusters, local, view, change }) {
  const [shown, show] = useState(sharesPage);
  const [draft, setDraft] = useState(); // what is being typed, which a poll must not overwrite
  const toggle = (name) => change({ without: view.without.includes(name) ? view.without.filter((c) => c !== name) : [...view.without, name] });
  const places = [...new Set(clusters.flatMap((c) => [c.name, c.locality?.split("/")[0]]).filter(Boolean))];
  const rank = (r) => (view.without.includes(r.cluster) ? 2 : r.share);
  const rows = routes.toSorted((a, b) => (routes.length > sharesPage && rank(b) - rank(a)) || a.cluster.localeCompare(b.cluster));
  return html`<section class="card" aria-labelledby="shares">
    <div class="head">
      <h2 id="shares">Shares</h2>
      <label>Clients in <input list="places" value=${draft ?? view.from ?? ""} placeholder=${local} size="12"
        onInput=${(e) => setDraft(e.target.value)} onChange=${(e) => { setDraft(undefined); change({ from: e.target.value.trim() }); }} /></label>
      <datalist id="places">${places.map((place) => html`<option value=${place} />`)}</datalist>
    </div>
    ${[error, ...problems].filter(Boolean).map((text) => html`<p role="alert" class="error"><${Message} text=${text} /></p>`)}
    <${Rule} request=${request} service=${view.service} />
    ${routes.length > 0 && [...routes, ...(request?.destinations ?? [])].every((r) => !r.share) && html`<p role="alert" class="error">No cluster ${view.without.length ? "would be left to" : "can"} serve these clients.</p>`}
    <ul class="shares">${rows.slice(0, shown).map((r) => html`<li key=${r.cluster} style="${colourOf(r.cluster)};--share:${r.share}">
      <b><${Dot} name=${r.cluster} />${percent(r.share)} to ${r.cluster}</b>
      <label class="muted">what if it fails <input type="checkbox" role="switch" aria-label="what if it fails: ${r.cluster}"
        checked=${view.without.includes(r.cluster)} onChange=${() => toggle(r.cluster)} /></label>
      <span class="bar"></span>
      <span class="reason">${sentence(r.rule)}. ${r.ready} of ${r.total} ready${r.rttSeconds ? `, ${milliseconds(r.rttSeconds)} away` : ""}.
        ${r.virtualIP && r.addresses && ` Virtual IP ${r.addresses.replaceAll(",", ", ")}.`}
        ${r.measuredShare !== undefined && html`<br />Planned ${percent(r.planned)}, measured ${percent(r.measuredShare)}, failure rate ${percent(r.failureRate ?? 0)}.`}
        ${r.departure && ` ${sentence(r.departure)}.`}
        ${r.problem && html`<br /><span class="error"><${Message} text=${r.problem} /></span>`}</span>
    </li>`)}</ul>
    <${More} left=${rows.length - shown} what="cluster" onClick=${() => show(shown + sharesPage)} />
  </section>`;
}

const tones = { allowed: "good", audited: "warn", denied: "bad", closed: "bad" };

const unidentified = {
  disabled: "its cluster does not identify Pods", unknown: "no running Pod has its address", node: "it has a node's address",
  ambiguous: "its address may have changed Pods", stale: "the list of Pods is out of date",
};

// Clients lists who has connected, or was refused.
export function Clients({ rows = [], isHidden, view }) {
  return html`<section class="card" aria-labelledby="clients">
    <h2 id="clients">Recent clients</h2>
    ${isHidden && html`<p class="muted">Only port-forwards may read this list. Open the page with <code>isthmus ui --context CONTEXT</code>.</p>`}
    ${!isHidden && rows.length === 0 && html`<p class="muted">${view.cluster ? "None has lately used the tunnel to or from this cluster." : "None has used the tunnel since it started."}</p>`}
    <ul class="clients">${rows.map((c) => html`<li>
      <span><${Dot} name=${c.cluster} /><b>${[c.cluster, c.namespace, c.serviceAccount].filter(Boolean).join("/")}</b>
        ${!c.namespace && html` <span class="muted">(unidentified: ${unidentified[c.unidentified] ?? c.unidentified})</span>`}
        ${!view.service && html` → <a href=${linkTo({ service: c.service })}>${c.service}</a>`}</span>
      <${Badge} tone=${tones[c.verdict] ?? "warn"}>${c.verdict}<//>
      <span class="reason">${count(c.connections, c.direction === "in" ? "inbound connection" : "outbound connection")}, the last ${ago(c.lastSeen)}. ${sentence(c.reason)}.</span>
    </li>`)}</ul>
  </section>`;
}
