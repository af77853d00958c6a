// The parts of the page that do not depend on its data: messages, and the pieces of a list.
import type { NuntwistError } from "nuntwist";
import { useProblem, useStatus, type Watched } from "nuntwist/react";
import { type ReactNode, useEffect, useState, useSyncExternalStore } from "react";
import { db } from "./db";

// Why the page is not online. The client keeps trying, and clears the problem when it has connected.
const PROBLEMS = {
  unreachable: "The server cannot be reached. Trying again…",
  busy: "The server is full at the moment. Trying again…",
  rate_limited: "Too many visitors have come from your network. Trying again…",
  unavailable: "The database is not available. Waiting for it…",
  no_token: "The sign-in service is not available. Trying again…",
  login_refused: "The server does not accept your login at the moment.",
};
// On a weak signal, the first attempt to connect hangs, and the lists stay empty meanwhile.
const SLOW = "Connecting… What you add now is sent as soon as the server responds.";
const SLOW_MS = 2000;

// Why a request has failed. The message of such an error is written for you, not for your users.
const FAILURES: Record<string, string> = {
  invalid: "That was not saved, because it is too long or not valid.",
  too_large: "That was not saved, because it is too long or there is no room for it.",
  forbidden: "You are not allowed to do that.",
  unauthorized: "That was not saved, because you are no longer signed in.",
  rate_limited: "That was too fast. Please try again in a moment.",
  outcome_unknown: "That may not have been saved. Please check before you try again.",
};

export function ConnectionProblem() {
  const problem = useProblem(db);
  const status = useStatus(db);
  const [isLate, setIsLate] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setIsLate(true), SLOW_MS);
    return () => clearTimeout(timer);
  }, []);
  return (
    <div id="connection" role="status">
      {problem ? PROBLEMS[problem] : isLate && status === "connecting" && SLOW}
    </div>
  );
}

function explain({ name, kind, message, data }: NuntwistError) {
  if (name === "Error") return message; // The accounts server writes its messages for users.
  // These two are your own words: the `message` of a requirement, and that of `Refused(reason)`.
  if (kind === "forbidden" && data.reason) return data.reason;
  if (kind === "invalid" && !data.template) return message;
  return FAILURES[kind] ?? "That did not work. Please try again.";
}

export function Failure({ error }: { error?: NuntwistError }) {
  // A write that stays stored has not failed. It is sent when its user is back.
  return (
    <p id="problem" role="alert">
      {error && !error.data?.stored && explain(error)}
    </p>
  );
}

export type ShowOutcome = (request: Promise<unknown>) => void;

/** Return the last failure, and a function that follows the outcome of a request. */
export function useFailure(): [NuntwistError | undefined, ShowOutcome] {
  const [failure, setFailure] = useState<NuntwistError>();
  // The event "error" has the failures of writes from before a reload.
  useEffect(() => db.on("error", setFailure), []);
  function showOutcome(request: Promise<unknown>) {
    setFailure(undefined);
    request.catch((error) => {
      console.warn(error);
      setFailure(error);
    });
  }
  return [failure, showOutcome];
}

/** With `onDelete`, the note has a button that deletes it. */
export function Note({ text, onDelete }: { text: string; onDelete?: () => void }) {
  return (
    <li>
      {text}
      {onDelete && (
        <button className="delete" aria-label="Delete" onClick={() => confirm(`Delete “${text}”?`) && onDelete()} />
      )}
    </li>
  );
}

/** Return the `limit` for the query of a `List`, which grows when the user asks for more. */
export function useLimit() {
  const [shown, setShown] = useState(20);
  // One extra key tells whether there are more. A live query has at most 1,000 keys.
  return { shown, limit: Math.min(shown + 1, 1000), showMore: () => setShown(shown + 100) };
}

const onPending = (notify: () => void) => db.on("pending", notify);

type ListProps = ReturnType<typeof useLimit> & { result: Watched<unknown>; children: ReactNode[] };

/** Show the items that were made from a result, with a button for more. */
export function List({ shown, showMore, result, children }: ListProps) {
  const pending = useSyncExternalStore(onPending, () => db.pending);
  const [hadMore, setHadMore] = useState(false);
  // Only the node can tell that the list is complete.
  const isUnconfirmed = !result.error && (result.loading || result.fromCache || pending > 0);
  const hasMore = children.length > shown || (hadMore && isUnconfirmed);
  if (hasMore !== hadMore) setHadMore(hasMore);
  return (
    <>
      <ul>{children.slice(0, shown)}</ul>
      <button className="quiet" hidden={!hasMore} onClick={showMore}>
        Show older notes
      </button>
    </>
  );
}
