// The demo's switches. The web UI loads this module and passes in its own helpers.
const pollPause = 1000; // a script or another tab may switch too
const somePercent = 30;

const columns = [
  ["Cluster", "Off: its watcher, tunnel and servers stop."],
  ["Gateway", "Off: only its plaintext gateway stops."],
  ["503", "On: its servers stay ready, but reply 503 to all requests."],
  [`${somePercent}\u00a0%`, `On: they reply 503 to ${somePercent}\u00a0% of the requests.`],
];

export default ({ html, useEffect, useState, Dot }) => {
  let pending = Promise.resolve(); // requests take turns, so that an older state cannot replace a newer one

  return function Panel() {
    const [clusters, set] = useState([]);
    const load = (query, options) => {
      pending = pending.then(() => fetch(`/switch?${new URLSearchParams(query)}`, options)).then((r) => r.json()).then(set, () => {});
      return pending;
    };
    useEffect(() => { // the panel lives as long as the page
      const poll = async () => {
        if (!document.hidden) await load({});
        setTimeout(poll, pollPause);
      };
      poll();
    }, []);

    const toggle = (c, label, checked, query) => html`<input type="checkbox" role="switch" aria-label="${label} ${c.name}" checked=${checked}
      onChange=${(e) => load({ ...query, cluster: c.name, on: e.target.checked }, { method: "POST" })} />`;
    const failsSome = (c) => c.percent > 0 && !c[503];
    return html`
      <section class="card demo" aria-labelledby="demo">
        <h2 id="demo">Demo: break something</h2>
        <table>
          <thead><tr><th scope="col">Look from</th>${columns.map(([name]) => html`<th scope="col">${name}</th>`)}</tr></thead>
          <tbody>${clusters.map((c) => html`<tr key=${c.name}>
            <th scope="row"><a href="/${c.name}/ui/${location.hash}" aria-current=${location.pathname.startsWith(`/${c.name}/`) ? "page" : null}><${Dot} name=${c.name} />${c.name}</a></th>
            <td>${toggle(c, "cluster", c.cluster, { what: "cluster" })}</td>
            <td>${"gateway" in c ? toggle(c, "gateway", c.gateway, { what: "gateway" }) : html`<span class="muted">none</span>`}</td>
            <td>${toggle(c, "503", c[503], { what: 503 })}</td>
            <td>${toggle(c, "some errors", failsSome(c), { what: 503, percent: somePercent })}
              ${failsSome(c) && c.percent !== somePercent && html`<small>${c.percent}\u00a0%</small>`}</td>
          </tr>`)}</tbody>
        </table>
        ${clusters.flatMap((c) => c.brokenManifests?.map((text) => html`<p role="alert" class="error">In ${c.name}, ${text}</p>`))}
        <dl class="note">${columns.map(([name, text]) => html`<dt>${name}</dt><dd>${text}</dd>`)}</dl>
      </section>`;
  };
};
