import { useFileUrl } from "nuntwist/react";
import { type ChangeEvent, useRef, useState } from "react";
import { db } from "./db";
import { IconButton, useOnline } from "./parts";

const TYPES = ["image/png", "image/jpeg", "image/gif", "image/webp"];
const MAX_BYTES = 5_000_000;

async function sendImage(room: string, file: File) {
  if (!TYPES.includes(file.type) || file.size > MAX_BYTES) throw new Error("Choose a PNG, JPEG, GIF or WebP image of up to 5 MB.");
  await db.upload(db.newKey(`messages/${room}/${db.user}/`), file, { value: { text: "" } });
}

export function ImageButton({ room }: { room: string }) {
  const input = useRef<HTMLInputElement>(null);
  const [isBusy, setIsBusy] = useState(false);
  const isOnline = useOnline();
  function onChange({ target }: ChangeEvent<HTMLInputElement>) {
    const file = target.files?.[0];
    target.value = "";
    if (!file) return;
    setIsBusy(true);
    sendImage(room, file).finally(() => setIsBusy(false));
  }
  return (
    <>
      <input ref={input} type="file" accept={TYPES.join()} hidden onChange={onChange} />
      <IconButton icon="image" label="Send an image" aria-busy={isBusy} disabled={isBusy || !isOnline} onClick={() => input.current?.click()} />
    </>
  );
}

/** The image of a message. */
export function Picture({ message }: { message: string }) {
  const { data: url, loading } = useFileUrl(db, message);
  const isOnline = useOnline();
  if (url) return <img className="picture" src={url} alt="Attachment" loading="lazy" />;
  return <small className="picture">{loading && isOnline ? "Loading…" : "This image is not available."}</small>;
}
