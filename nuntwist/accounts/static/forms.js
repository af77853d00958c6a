// Lets a page submit only one form at a time. A second submission, as by a double click, would make
// the browser discard the first response with its new session cookie, although the server has
// already used up the code or replaced the session.
{
  // Not every browser reports that a navigation was stopped, so the forms are released after a time.
  const RELEASE_MS = 10_000;
  let timer;

  const release = () => {
    clearTimeout(timer);
    document.querySelector("form[aria-busy]")?.removeAttribute("aria-busy");
  };

  addEventListener("submit", (event) => {
    if (event.defaultPrevented) return;
    if (document.querySelector("form[aria-busy]")) return event.preventDefault();
    event.target.setAttribute("aria-busy", "true");
    timer = setTimeout(release, RELEASE_MS);
  });
  // The back/forward cache restores a page in the state in which it was left.
  addEventListener("pageshow", (event) => event.persisted && release());
  addEventListener("keydown", (event) => event.key === "Escape" && release());
  window.navigation?.addEventListener("navigateerror", release);
}
