// Takes the place of page.js. Many pages, each with its own connection, watch two shapes that hold
// the time of their last move. When a page sees the end, it stores the lags of all pages.

const SHAPES = ["board/0", "board/1"];

/** @param {Function} connect @param {string} url @param {string} pages the number of pages */
export function measure(connect, url, pages) {
  const count = Number(pages);
  const views = new Map();
  const lags = [];
  let firstMove;
  let isDone = false;

  const noteLags = () => {
    for (const shapes of views.values()) {
      // A page that has not seen a shape move yet is behind since the first move.
      const moves = SHAPES.map((key) => shapes.get(key)?.at ?? firstMove);
      lags.push((Date.now() - Math.min(...moves)) / 1000);
    }
  };
  const show = (db, shapes) => {
    const isLastToLoad = !views.has(db) && views.size === count - 1;
    const { at, isLast } = shapes.get(SHAPES[0]);
    views.set(db, shapes);
    if (isLastToLoad) db.set("reports/loaded", true);
    if (at && !firstMove) {
      firstMove = at;
      setInterval(noteLags, 100);
    }
    if (isLast && !isDone) {
      isDone = true;
      db.set("reports/done", { lags });
    }
  };

  for (let page = 0; page < count; page += 1) {
    const db = connect({ url, database: "app", outbox: false });
    db.watch("board/*", (shapes) => show(db, shapes));
  }
}
