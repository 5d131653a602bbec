// The published hosts, and the clusters that get their visitors.
import { html, useState } from "./vendor/htm-preact-3.1.1.js";
import { useAPI } from "./data.js";
import { Badge, Dot, percent } from "./parts.js";

const maxHosts = 20;
const tones = { ok: "good", failed_over: "warn", unavailable: "bad" };

export function Hosts({ trigger }) {
  const [search, setSearch] = useState("");
  const { value, previous, isLoading } = useAPI("hosts", { limit: maxHosts, search: search.trim() }, 1000, { trigger });
  const page = isLoading ? previous : value;
  return html`<section class="card" aria-labelledby="hosts">
    <div class="head">
      <h2 id="hosts">Published hosts</h2>
      <input type="search" aria-label="Find a host" placeholder="Find a host" value=${search} onInput=${(e) => setSearch(e.target.value)} />
    </div>
    ${!page && !isLoading && html`<p class="muted">No data.</p>`}
    ${page?.hosts.length === 0 && html`<p class="muted">No host matches the search.</p>`}
    <ul class="hosts">${page?.hosts.map((h) => html`<li key=${h.name}>
      <b>${h.name}</b><${Badge} tone=${tones[h.state] ?? "off"}>${h.state.replace("_", " ")}<//>
      ${h.state !== "static" && h.clusters.map((c) => html`<span class="reason" key=${c.cluster}>
        <${Dot} name=${c.cluster} />${c.cluster}: ${c.state === "in" ? `${percent(c.share)} of visitors` : c.state}${c.problem && `, ${c.problem}`}</span>`)}
    </li>`)}</ul>
    ${page?.next && html`<p class="muted">Search for the others, or run <code>isthmus list --hosts</code>.</p>`}
  </section>`;
}
