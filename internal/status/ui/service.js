// The list of services, and the details of one.
import { html, useEffect, useState } from "./vendor/htm-preact-3.1.1.js";
import { linkTo, useAPI } from "./data.js";
import { ago, Badge, clock, colourOf, Command, count, Dot, Icon, Message, milliseconds, More, percent, sentence } from "./parts.js";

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

const nameOf = (service) => `${service.name}.${service.namespace}`;

// Padlock says whether all paths to a service are encrypted. That is not known if the list omits some of its clusters.
function Padlock({ service }) {
  const hasPlaintext = service.clusters.some((e) => e.encrypted === false);
  const isEncrypted = !service.more && service.clusters.some((e) => e.encrypted);
  const path = hasPlaintext ? "plaintext" : isEncrypted && "encrypted";
  return path && html`<span class="path ${path}" role="img" aria-label=${path} title=${path}><${Icon} name=${path} /></span>`;
}

export function ServiceList({ clusters, hasHosts, view, change }) {
  const query = { limit: pageSize, clusters: maxChips, search: view.q?.trim() ?? "", after: view.after.at(-1) ?? "" };
  const { value, previous, isLoading, refusal } = useAPI("services", view.unserved ? { ...query, unserved: true } : query, 1000);
  const page = isLoading ? previous : value;
  const linkToService = (s) => linkTo({ service: nameOf(s), q: view.q, unserved: view.unserved, after: view.after });

  const [entered, setEntered] = useState(false); // Enter selects the first result, which may not have arrived yet
  useEffect(() => {
    if (!entered || !value) return;
    setEntered(false);
    if (value.services.length > 0) location.hash = linkToService(value.services[0]);
  }, [entered, value]);

  const noMatch = `No matching service.${hasHosts ? " Published hosts have their own search on the overview." : ""}`;
  const empty = view.q ? noMatch : view.unserved ? "A cluster serves each name." : "No cluster exports a service yet.";
  return html`<nav class="card services" aria-labelledby="services">
    <div class="head">
      <h2 id="services" tabindex="-1">${view.unserved ? "Unserved names" : "Services"}</h2>
      ${view.unserved && html`<button class="more" onClick=${() => change({ unserved: "", after: [] })}>Show all</button>`}
    </div>
    <input type="search" aria-label="Find a service" placeholder="Name, namespace or cluster" value=${view.q ?? ""}
      onKeyDown=${(e) => setEntered(e.key === "Enter")} onInput=${(e) => change({ q: e.target.value, after: [] })} />
    ${!page && !isLoading && html`<p class="muted">${refusal?.text ?? "No data."}</p>`}
    <ul>${page?.services.map((s) => html`<li key=${nameOf(s)}>
      <a href=${linkToService(s)} aria-current=${nameOf(s) === view.service ? "page" : null}>
        <span class="title"><span><b>${s.name}</b><wbr />.${s.namespace}</span><${Padlock} service=${s} /></span>
        <span class="chips">
          ${s.clusters.map((e) => html`<${Chip} export=${e} cluster=${clusters.find((c) => c.name === e.cluster)} />`)}
          ${s.more > 0 && `+${s.more}`}
        </span>
      </a>
    </li>`)}</ul>
    ${page?.services.length > narrowRows && html`<p class="note scroll">Scroll the list to see ${page.services.length} services.</p>`}
    ${page?.services.length === 0 && html`<p class="muted">${empty}</p>`}
    ${(view.after.length > 0 || page?.next) && html`<div class="pager">
      <button disabled=${view.after.length === 0} onClick=${() => change({ after: view.after.slice(0, -1) })}>Previous</button>
      <button disabled=${!page?.next} onClick=${() => value && change({ after: [...view.after, value.next] })}>Next</button>
    </div>`}
  </nav>`;
}

// UnknownName says why a link's name is no service, and offers what the search finds. A name without its namespace leads on to
// the only service that has it.
export function UnknownName({ name, zone, reason, change }) {
  const found = useAPI("services", { search: name, limit: pageSize, clusters: 1 }, 2000).value;
  const text = name.trim().toLowerCase();
  const namesakes = found?.services.filter((s) => text === s.name || text === `${s.name}.${zone}`) ?? [];
  useEffect(() => { if (namesakes.length === 1 && !found.next) change({ service: nameOf(namesakes[0]) }); }, [found]);

  return html`<section class="card" aria-labelledby="unknown">
    <h2 id="unknown">Unknown service</h2>
    <p role="alert" class="error"><${Message} text=${sentence(reason)} /></p>
    <ul>${found?.services.map((s) => html`<li><a href=${linkTo({ service: nameOf(s) })}>${nameOf(s)}</a></li>`)}</ul>
  </section>`;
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

function listAddresses(all) {
  const more = all.length - maxAddresses;
  return all.slice(0, maxAddresses).join(", ") + (more > 0 ? ` and ${more} more` : "");
}

// Unserved says that no cluster can serve the clients, and what DNS gives them then.
export function Unserved({ explanation: e, routes, view }) {
  const isServed = routes.some((r) => r.share > 0 && !r.lastResort);
  const isDiverted = e.request?.destinations.some((d) => d.share > 0 && d.service !== e.service); // by a rule
  if (routes.length === 0 || isServed || isDiverted) return null;

  const addresses = [...new Set(routes.flatMap((r) => (r.lastResort && r.addresses?.split(",")) || []))];
  const get = view.from || view.without.length > 0 ? "would get" : "get";
  return html`<p role="alert" class="card error unserved">
    No cluster ${view.without.length > 0 ? "would be left to" : "can"} serve these clients.
    ${addresses.length > 0 && ` As a last resort, they ${get} ${listAddresses(addresses)} from DNS.`}
    ${e.noAddress && " The name has no address."}</p>`;
}

// Addresses shows what clients get for the clusters that they reach without the tunnel.
export function Addresses({ routes, view }) {
  const [shown, show] = useState(sharesPage);
  const rows = routes.filter((r) => r.addresses).map((r) => ({ cluster: r.cluster, addresses: r.addresses.split(",") }));
  if (rows.length === 0) return null;

  return html`<section class="card" aria-labelledby="addresses">
    <h2 id="addresses">Addresses that clients ${view.from || view.without.length > 0 ? "would get" : "get"}</h2>
    <ul>${rows.slice(0, shown).map((r) => html`<li key=${r.cluster}>
      <b><${Dot} name=${r.cluster} />${r.cluster}</b>: ${listAddresses(r.addresses)}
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
  const exports = useAPI("services", { name, clusters: pageSize }, 2000).value?.services[0];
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

// describeVirtualIP returns a sentence with the addresses of a route's virtual IP that its rule does not name.
function describeVirtualIP(route) {
  const named = route.rule.split(/[\s;,]+/);
  const others = (route.virtualIP && route.addresses?.split(",").filter((a) => !named.includes(a))) || [];
  return others.length > 0 && ` Virtual IP ${others.join(", ")}.`;
}

// Shares lists each cluster's share with its reason, and the switches that simulate a failure.
export function Shares({ explanation, routes, error, clusters, local, view, change }) {
  const { request, problems = [], viewer } = explanation ?? {};
  const [shown, show] = useState(sharesPage);
  const [draft, setDraft] = useState(); // what is being typed, which a poll must not overwrite
  const toggle = (name) => change({ without: view.without.includes(name) ? view.without.filter((c) => c !== name) : [...view.without, name] });
  const places = [...new Set(clusters.flatMap((c) => [c.name, c.locality?.split("/")[0]]).filter(Boolean))];
  const isNowhere = viewer?.elsewhere && !viewer.cluster && !clusters.some((c) => `${c.locality}/`.startsWith(`${viewer.locality}/`));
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
    ${isNowhere && html`<p role="alert"><${Badge} tone="warn">unknown place<//> No cluster is named ${viewer.locality} or is located there.
      ${" "}These shares are for clients in such a locality.</p>`}
    ${!explanation && !error && html`<p class="muted">No data.</p>`}
    <ul class="shares">${rows.slice(0, shown).map((r) => html`<li key=${r.cluster}
        style="${colourOf(r.cluster)};--share:${r.lastResort ? 0 : r.share}">
      <b><${Dot} name=${r.cluster} />${r.lastResort ? "Last resort:" : `${percent(r.share)} to`} ${r.cluster}</b>
      <label class="muted">what if it fails <input type="checkbox" role="switch" aria-label="what if it fails: ${r.cluster}"
        checked=${view.without.includes(r.cluster)} onChange=${() => toggle(r.cluster)} /></label>
      <span class="bar"></span>
      <span class="reason">${sentence(r.rule)}. ${r.ready} of ${r.total} ready${r.rttSeconds ? `, ${milliseconds(r.rttSeconds)} away` : ""}.
        ${describeVirtualIP(r)}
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
export function Clients({ rows = [], isHidden, isOutdated, view }) {
  return html`<section class="card" aria-labelledby="clients">
    <h2 id="clients">Recent clients</h2>
    ${isHidden && html`<p class="muted">Only port-forwards may read this list. Open the page with <code>isthmus ui --context CONTEXT</code>.</p>`}
    ${!isHidden && rows.length === 0 && html`<p class="muted">${view.cluster ? "None has lately used the tunnel to or from this cluster." : "None has used the tunnel since it started."}</p>`}
    <ul class="clients">${rows.map((c) => html`<li>
      <span><${Dot} name=${c.cluster} /><b>${[c.cluster, c.namespace, c.serviceAccount].filter(Boolean).join("/")}</b>
        ${!c.namespace && html` <span class="muted">(unidentified: ${unidentified[c.unidentified] ?? c.unidentified})</span>`}
        ${!view.service && html` → <a href=${linkTo({ service: c.service })}>${c.service}</a>`}</span>
      <${Badge} tone=${tones[c.verdict] ?? "warn"}>${c.verdict}<//>
      <span class="reason">${count(c.connections, c.direction === "in" ? "inbound connection" : "outbound connection")},
        ${" "}the last ${isOutdated ? `at ${clock(c.lastSeen)}` : ago(c.lastSeen)}. ${sentence(c.reason)}.</span>
    </li>`)}</ul>
  </section>`;
}
