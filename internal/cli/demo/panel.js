// The demo's switches. The web UI loads this module and passes in its own helpers.
export default ({ html, useEffect, useState, Dot }) => function Panel() {
  const [clusters, set] = useState([]);
  const load = (query, options) => fetch(`/switch?${new URLSearchParams(query)}`, options).then((r) => r.json()).then(set, () => {});
  useEffect(() => { load({}); }, []);
  const toggle = (c, what) => html`<input type="checkbox" role="switch" aria-label="${what} ${c.name}" checked=${c[what]}
    onChange=${(e) => load({ cluster: c.name, what, on: e.target.checked }, { method: "POST" })} />`;
  const somePercent = 30;
  const toggleSome = (c) => html`<input type="checkbox" role="switch" aria-label="some errors ${c.name}" checked=${c.percent > 0 && !c[503]}
    onChange=${(e) => load({ cluster: c.name, what: 503, percent: somePercent, on: e.target.checked }, { method: "POST" })} />`;
  return html`
    <section class="card demo" aria-labelledby="demo">
      <h2 id="demo">Demo: break something</h2>
      <table>
        <thead><tr><th scope="col">Look from</th><th scope="col">Cluster</th><th scope="col">Gateway</th><th scope="col">503</th><th scope="col">${somePercent}\u00a0%</th></tr></thead>
        <tbody>${clusters.map((c) => html`<tr key=${c.name}>
          <th scope="row"><a href="/${c.name}/ui/${location.hash}" aria-current=${location.pathname.startsWith(`/${c.name}/`) ? "page" : null}><${Dot} name=${c.name} />${c.name}</a></th>
          <td>${toggle(c, "cluster")}</td>
          <td>${"gateway" in c ? toggle(c, "gateway") : html`<span class="muted">none</span>`}</td>
          <td>${toggle(c, "503")}</td>
          <td>${toggleSome(c)}</td>
        </tr>`)}</tbody>
      </table>
    </section>`;
};
