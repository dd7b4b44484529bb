// The pages work without this script. It adds the key "/", and tells of new rows.
// Rows never move by themselves, since a person may be about to press one.
const every = 10_000;
const news = document.getElementById("news");
const rows = (main) => new Set([...main.querySelectorAll("[data-row]")].map((e) => e.dataset.row));

addEventListener("keydown", (e) => {
  if (e.key === "/" && !e.ctrlKey && !e.metaKey && !e.target.closest("input, select, textarea")) {
    e.preventDefault();
    document.getElementById("search").select();
  }
});

// The button stays the same element, so it keeps the focus and is not announced twice.
function offer(text, act) {
  const button = news.firstChild ?? news.appendChild(document.createElement("button"));
  if (button.textContent !== text) button.textContent = text;
  button.className = "primary";
  button.onclick = act;
}

async function look() {
  if (document.hidden) return;
  try {
    const answer = await fetch(location.href, { redirect: "error", signal: AbortSignal.timeout(3 * every) });
    if (!answer.ok) throw new Error(answer.statusText);
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html").querySelector("main");
    const main = document.querySelector("main");
    const [before, after] = [rows(main), rows(fresh)];
    const added = [...after].filter((row) => !before.has(row)).length;
    if (added === 0 && before.size === after.size) return news.replaceChildren();
    offer(added > 0 ? `${added} new` : "Show changes", () => {
      main.replaceWith(fresh);
      news.replaceChildren();
      fresh.focus({ preventScroll: true });
    });
  } catch {
    offer("This page is out of date. Load it again", () => location.reload());
  }
}

if (document.querySelector("main[data-live]")) {
  document.addEventListener("visibilitychange", look);
  const later = () => setTimeout(() => look().then(later), every);
  later();
}
