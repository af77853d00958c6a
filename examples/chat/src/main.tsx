import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import "./style.css";

if (import.meta.env.PROD) navigator.serviceWorker?.register("worker.js").catch(console.warn);

// The page shows a write at once, so the second click of a double click would hit whatever has
// taken the button's place, such as "Demote" after "Promote".
function ignoreSecondClick(event: MouseEvent) {
  const isOnButton = event.target instanceof Element && event.target.closest("button");
  if (event.detail < 2 || !isOnButton) return;
  event.preventDefault();
  event.stopPropagation();
}
addEventListener("click", ignoreSecondClick, { capture: true });

const root = document.getElementById("root");
if (!root) throw new Error("index.html has no element with the id root.");

createRoot(root).render(
  <StrictMode>
    <App />
  </StrictMode>,
);
