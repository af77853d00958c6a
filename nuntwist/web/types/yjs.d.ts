// This file is written by hand. `npm run types` does not cover the bindings.

import type { Awareness } from "y-protocols/awareness";
import type { Doc } from "yjs";
import type { NuntwistError } from "./nuntwist.js";
import type { AnyDatabase } from "./typed.js";

export interface ProviderOptions {
  /** The awareness to share. By default the provider makes one, and `destroy` destroys it. */
  awareness?: Awareness;
  /** The edits of this many milliseconds become one write, and so do the moves of the caret; 200 by
   * default. Offline, a batch covers at least a second. */
  batchMs?: number;
  /** The size limit of one stored value; 65,536 by default. Set it to the `max_bytes` of the access
   * rule for updates. A longer update is split over several keys. */
  maxBytes?: number;
  /** With false, this client never merges stored updates, which needs the right to delete them. */
  fold?: boolean;
  /** With false, the provider waits for `connect`. */
  connect?: boolean;
}

export type ProviderStatus = "connecting" | "connected" | "disconnected";

export interface ProviderEvents {
  status: (event: { status: ProviderStatus }) => void;
  sync: (synced: boolean) => void;
  /** Another name of `sync`. */
  synced: (synced: boolean) => void;
  /**
   * A refused watch or edit, a malformed update, or `updates_lost` (see `resend`). Without a
   * listener it goes to the console.
   */
  error: (error: NuntwistError) => void;
}

/** Keeps a Yjs document and its awareness in sync with the keys below a prefix. */
export class NuntwistProvider {
  /**
   * @param prefix A key such as `notes/1`. The provider uses `notes/1/updates/*` and
   *   `notes/1/awareness/*`.
   * @throws NuntwistError of the kind `invalid` for a wrong argument or an unknown option.
   */
  constructor(db: AnyDatabase, prefix: string, doc: Doc, options?: ProviderOptions);
  readonly prefix: string;
  readonly doc: Doc;
  /** The names and carets of the clients. They are not replicated to linked sites. */
  readonly awareness: Awareness;
  /**
   * It is also `disconnected` while the node refuses the watch, or the rules allow no anonymous
   * user. The provider recovers by itself when the user gains the right.
   */
  readonly status: ProviderStatus;
  /**
   * Whether the provider is connected, the document has the updates that the node has, and the node
   * has lost none that it had confirmed.
   */
  readonly synced: boolean;
  on<Name extends keyof ProviderEvents>(event: Name, listener: ProviderEvents[Name]): void;
  once<Name extends keyof ProviderEvents>(event: Name, listener: ProviderEvents[Name]): void;
  off<Name extends keyof ProviderEvents>(event: Name, listener: ProviderEvents[Name]): void;
  /** Resume after `disconnect`, and send the edits that were made meanwhile. */
  connect(): void;
  /** Send the last edits, and stop. Later edits wait in memory. The database stays connected. */
  disconnect(): void;
  /**
   * After the error `updates_lost`, send the lost updates of all authors again, with the edits that
   * have waited since. This undoes a restore of the document. Without a loss it does nothing.
   *
   * Offline edits are sent before the provider learns of a loss. Their deletions apply, but
   * insertions that build on lost updates appear only after this call. A page that was reloaded
   * without `persist` cannot resend, and reports such an insertion as `invalid`.
   */
  resend(): void;
  /**
   * Disconnect for good. Edits that wait after `disconnect` or `updates_lost` are not sent.
   * Destroying the document does this too, and so does a change of user.
   */
  destroy(): void;
}
