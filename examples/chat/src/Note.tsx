import { standardKeymap } from "@codemirror/commands";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { NuntwistProvider } from "nuntwist/yjs";
import { useEffect, useRef, useState } from "react";
import { yCollab, yUndoManagerKeymap } from "y-codemirror.next";
import * as Y from "yjs";
import { db } from "./db";
import { explain, hueOf, useMe, useName } from "./parts";

const CARET_COLOURS = ["#d6336c", "#d9480f", "#2b8a3e", "#0c8599", "#3b5bdb", "#9c36b5"];

/** The note of a room, which all its members edit at the same time. */
export function Note({ room }: { room: string }) {
  const me = useMe();
  const name = useName(me);
  const parent = useRef<HTMLDivElement>(null);
  const [error, setError] = useState<Error>();
  const providerRef = useRef<NuntwistProvider>(null);
  // This is true while the server lacks edits that the page shows, as after a restore.
  const [diverged, setDiverged] = useState(false);
  // A change of this number loads the server's version into a new document.
  const [loads, setLoads] = useState(0);
  useEffect(() => {
    if (!parent.current) return;
    const doc = new Y.Doc();
    const provider = new NuntwistProvider(db, `notes/${room}`, doc);
    provider.on("error", (error) => (error.kind === "updates_lost" ? setDiverged(true) : setError(error)));
    provider.on("sync", (synced) => synced && setDiverged(false));
    providerRef.current = provider;
    // Any member can put an object or a "\r" into the text. The first makes the editor hang, and the
    // second shifts its positions, so this observer replaces both before the editor gets the change.
    doc.getText("text").observe(({ delta }) => {
      for (const part of delta) if ("insert" in part) part.insert = typeof part.insert === "string" ? part.insert.replaceAll("\r", " ") : " ";
    });
    const editor = new EditorView({
      parent: parent.current,
      extensions: [
        yCollab(doc.getText("text"), provider.awareness),
        keymap.of([...yUndoManagerKeymap, ...standardKeymap]),
        placeholder("Write something. All members can edit this note."),
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({ "aria-label": "Text of the note" }),
      ],
    });
    return () => {
      setDiverged(false);
      editor.destroy();
      doc.destroy(); // This also ends the provider, which sends the last edits.
    };
  }, [room, loads]);
  useEffect(() => {
    providerRef.current?.awareness.setLocalStateField("user", { name, color: CARET_COLOURS[Math.floor(hueOf(me) / 60)] });
  }, [room, loads, name, me]);
  function keepMine() {
    providerRef.current?.resend();
    setDiverged(false);
  }
  return (
    <>
      {error && <p className="hint danger">{explain(error)}</p>}
      <div aria-live="assertive">
        {diverged && (
          <div className="choice">
            <b>This note was reset to an earlier version</b>
            <small>You still see the newer text. Keep it for everyone, or discard it. Your edits are not saved until you choose.</small>
            <button onClick={keepMine}>Keep this text</button>
            <button onClick={() => setLoads(loads + 1)}>Use the earlier version</button>
          </div>
        )}
      </div>
      <div className="note" ref={parent} />
    </>
  );
}
