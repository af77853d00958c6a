// Watches a value that holds the time of its write, and measures how old the shown one is. It also
// writes a key of its own now and then. When the value says so, it uploads a long value, or stores
// its measurements.

/** @param {Function} connect @param {string} url @param {string} watch the kind of watch */
export function measure(connect, url, watch) {
  const db = connect({ url, database: "app", outbox: false });
  const began = Date.now();
  const report = { ages: [], writes: [], shown: [] };
  let latest;

  const writeAndWait = async () => {
    const sentAt = Date.now();
    await db.set("board/mine", sentAt);
    report.writes.push((Date.now() - sentAt) / 1000);
    setTimeout(writeAndWait, 1000);
  };
  const upload = async (length) => {
    const randomCharacter = () => String.fromCharCode(Math.random() * 256);
    const text = btoa(Array.from({ length }, randomCharacter).join("")).slice(0, length);
    await db.set("reports/uploading", true);
    const sentAt = Date.now();
    await db.set("board/upload", text);
    report.upload = (Date.now() - sentAt) / 1000;
  };
  const show = (value) => {
    if (!latest) {
      report.load = (Date.now() - began) / 1000;
      db.set("reports/loaded", true);
      writeAndWait();
      setInterval(() => latest.at && report.ages.push([Date.now(), latest.at]), 100);
    }
    if (value.at && value.at !== latest?.at) report.shown.push(value.at);
    if (value.upload && !latest?.upload) upload(value.upload);
    if (value.isLast && !latest?.isLast) db.set("reports/done", report);
    latest = value;
  };
  const showRows = (rows) => show(rows.get("board/0"));

  if (watch === "key") db.watch("board/0", show);
  if (watch === "pattern") db.watch("board/*", showRows);
  if (watch === "query") db.watch("board/*", { limit: 50 }, showRows);
  if (watch === "function") db.watchCall("canvas", {}, show);
}
