// The copy buttons and the folds. Screen readers read out what is put into `announcer`.
const announcer = document.getElementById("said");

document.addEventListener("click", ({ target }) => {
  if (target.nodeName !== "BUTTON") return;
  getSelection().selectAllChildren(target.previousElementSibling);
  document.execCommand("copy"); // The newer navigator.clipboard would need HTTPS.
  announcer.textContent = target.textContent = "copied";
});

// The browser's history entry remembers the open folds, so that they survive a reload.
document.addEventListener("toggle", () => {
  history.replaceState([...document.querySelectorAll("details[open]")].map((fold) => fold.dataset.key), "");
}, true);
for (const fold of document.querySelectorAll("details")) fold.open = !!history.state?.includes(fold.dataset.key);
