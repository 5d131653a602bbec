// The page's inputs: the watcher's API, and the view in the URL.
import { useEffect, useState } from "./vendor/htm-preact-3.1.1.js";

// restFactor times the watcher's response time is the least pause, so that each of the four polls costs it at most 1 % of a core.
const restFactor = 100;
const maxPause = 120_000;

// useAPI polls a path while the page is visible and the query is not null. It keeps the last value while the watcher is unreachable.
// A change of trigger polls at once.
export function useAPI(path, query, pause, { trigger, rest = restFactor } = {}) {
  const key = query && String(new URLSearchParams(query));
  const [state, set] = useState({});
  useEffect(() => {
    if (key === null) return set({});
    let timer, last, lastBusy = 0;
    const stop = new AbortController();
    const poll = async () => {
      let busy = 0;
      if (!document.hidden) {
        let demo;
        try {
          const response = await fetch(`../api/v1/${path}?${key}`, { signal: AbortSignal.any([stop.signal, AbortSignal.timeout(30_000)]) });
          const text = await response.text();
          const took = Number(response.headers.get("Server-Timing")?.split("dur=")[1] ?? 0);
          [busy, lastBusy] = [Math.min(took, lastBusy), took || lastBusy]; // a single slow response may only have waited for a core
          demo = JSON.parse(response.headers.get("Isthmus-Demo"));
          if (!response.ok) throw new Error(text.trim() || response.statusText);
          if (text !== last) set({ key, demo, value: JSON.parse(text) });
          last = text;
        } catch (error) {
          if (stop.signal.aborted) return;
          last = undefined;
          set((old) => ({ ...old, demo: demo ?? old.demo, error: error.message }));
        }
      }
      if (!stop.signal.aborted) timer = setTimeout(poll, Math.max(pause, Math.min(rest * busy, maxPause)));
    };
    poll();
    return () => { stop.abort(); clearTimeout(timer); };
  }, [path, key, trigger]);
  return { ...state, current: state.key === key ? state.value : undefined };
}

// A view has a service or a cluster, the clusters that are assumed to fail (without), the clients' location (from), and the
// search (q) and cursor (after) of the list.
function readView() {
  const params = new URLSearchParams(location.hash.slice(1));
  return { ...Object.fromEntries(params), without: params.getAll("without") };
}

export function linkTo(view) {
  const pairs = Object.entries(view).flatMap(([name, value]) => [value].flat().filter(Boolean).map((v) => [name, v]));
  return `#${new URLSearchParams(pairs)}`;
}

// useView returns the view, and a function that changes it without an entry in the browser's history.
export function useView() {
  const [view, set] = useState(readView);
  useEffect(() => {
    addEventListener("hashchange", () => {
      set(readView());
      document.querySelector("h1")?.focus(); // on a phone it is out of sight, and screen readers announce it
    });
  }, []);
  return [view, (change) => {
    history.replaceState(null, "", linkTo({ ...readView(), ...change }));
    set(readView());
  }];
}
