// The page's inputs: the watcher's API, and the view in the URL.
import { useEffect, useRef, useState } from "./vendor/htm-preact-3.1.1.js";

// restFactor times the watcher's response time is the least pause, so that each poll costs it at most 1 % of a core.
const restFactor = 100;

// All times are in milliseconds.
const overdueAfter = 5000; // a response that takes longer makes the page outdated
const slowPoll = 15_000; // from one response until the next is overdue. Beyond it, data is shown with its time
const requestTimeout = 30_000; // the watcher's own limit, so that a slow one can still be used
const loadingTime = 1000; // how long a part may show its previous query, so that it does not flicker or lose the focus

const noResponse = "no response from the watcher";

// polls has an entry for each useAPI with a query: when the data that it shows was received (receivedAt), by when the next
// response should be here (dueAt), and why the last request has failed (failure).
const polls = new Set();

// request returns the watcher's response. It throws if there is none, but a refusal such as 404 is one.
async function request(url, signal) {
  const response = await fetch(url, { signal: AbortSignal.any([signal, AbortSignal.timeout(requestTimeout)]) });
  return {
    status: response.status,
    text: (await response.text()).trim() || response.statusText,
    took: Number(response.headers.get("Server-Timing")?.split("dur=")[1] ?? 0),
    demo: response.headers.get("Isthmus-Demo"),
  };
}

// useAPI polls a path while the page is visible and the query is not null. A change of trigger polls at once. It returns:
//   value      the last response to this query, which stays while the watcher is unreachable
//   refusal    the status and text with which the watcher has rejected this query instead
//   previous   the last value, even if it was for another query, which is previousQuery
//   isLoading  whether the query has only just changed
export function useAPI(path, query, pause, { trigger, rest = restFactor, maxPause = 120_000 } = {}) {
  const key = query && String(new URLSearchParams(query));
  const [last, setLast] = useState({}), [demo, setDemo] = useState(null), [waitedFor, setWaitedFor] = useState();
  const entry = useRef({ dueAt: Infinity }).current;
  entry.isShown = last.key === key;

  useEffect(() => {
    const timer = setTimeout(setWaitedFor, loadingTime, key);
    return () => { clearTimeout(timer); setWaitedFor(undefined); };
  }, [key]);

  useEffect(() => {
    if (key === null) {
      Object.assign(entry, { dueAt: Infinity, failure: undefined });
      return setLast({});
    }

    const stop = new AbortController();
    let timer, lastText, lastTook = 0;
    const load = async () => {
      const { status, text, took, demo } = await request(`../api/v1/${path}?${key}`, stop.signal);
      stop.signal.throwIfAborted();
      setDemo(demo);
      if (status >= 500) throw new Error(text);

      if (text !== lastText) setLast(status < 400 ? { key, query, value: JSON.parse(text) } : { key, refusal: { status, text } });
      lastText = text;

      const busy = Math.min(took, lastTook); // a single slow response may only have waited for a core
      lastTook = took || lastTook;
      return Math.max(pause, Math.min(rest * busy, maxPause));
    };

    const poll = async () => {
      if (document.hidden) return document.addEventListener("visibilitychange", poll, { once: true, signal: stop.signal });

      let wait = Math.min(pause, overdueAfter); // until the next attempt after a failure
      try {
        entry.dueAt = Math.min(entry.dueAt, Date.now() + overdueAfter);
        wait = await load();
        Object.assign(entry, { receivedAt: Date.now(), dueAt: Date.now() + wait + overdueAfter, failure: undefined });
      } catch (error) {
        if (stop.signal.aborted) return;
        entry.failure = error.name === "Error" ? error.message : noResponse; // the browser's own texts say no more
      }
      timer = setTimeout(poll, wait);
    };

    polls.add(entry);
    poll();
    return () => { stop.abort(); clearTimeout(timer); polls.delete(entry); };
  }, [path, key, trigger]);

  const { value, refusal } = entry.isShown ? last : {};
  const isLoading = !entry.isShown && waitedFor !== key && !entry.failure;
  const { value: previous, query: previousQuery } = last;
  return { value, refusal, previous, previousQuery, isLoading, demo: JSON.parse(demo) };
}

// useFreshness says how current the page is. While a poll gets no response in time, outdated has the reason, and the time and age
// in seconds of the oldest data, if there is any. asOf is the time of data that is too costly to poll often.
export function useFreshness() {
  const [outdated, setOutdated] = useState(), [asOf, setAsOf] = useState();
  useEffect(() => {
    const check = () => {
      const all = [...polls], shown = all.filter((p) => p.isShown && p.receivedAt).sort((a, b) => a.receivedAt - b.receivedAt);
      setAsOf(shown.find((p) => p.dueAt - p.receivedAt > slowPoll)?.receivedAt);

      const late = all.find((p) => p.failure) ?? all.find((p) => Date.now() > p.dueAt), since = shown[0]?.receivedAt;
      setOutdated(late && { reason: late.failure ?? noResponse, since, seconds: (Date.now() - since) / 1000 });
    };
    setInterval(check, 500); // the caller lives as long as the page
    document.addEventListener("visibilitychange", check);
  }, []);
  return { outdated, asOf };
}

// A view has a service or a cluster, the clusters that are assumed to fail (without), and the clients' location (from). For the
// list it has the search (q), a filter (unserved), and the cursors of all pages up to the current one (after).
function readView() {
  const params = new URLSearchParams(location.hash.slice(1));
  return { ...Object.fromEntries(params), without: params.getAll("without"), after: params.getAll("after") };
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
      const next = readView(), isAboutList = next.unserved && !next.service && !next.cluster;
      set(next);
      // On a phone the heading is out of sight, and screen readers announce it. Preact renders the view first.
      queueMicrotask(() => document.querySelector(isAboutList ? "#services" : "h1")?.focus());
    });
  }, []);
  return [view, (change) => {
    history.replaceState(null, "", linkTo({ ...readView(), ...change }));
    set(readView());
  }];
}
