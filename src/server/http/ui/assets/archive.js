// The archive: how far it is behind, and whether a restore from it has been proven.

/** A row of facts that is hidden without an archive. It is rebuilt only when it changes, so that an error can be selected. */
function archiveFacts() {
  const box = el("dl", { class: "facts archive", hidden: true });
  let drawn = "";
  /** @param {Frame} frame */
  function draw({ archive }) {
    box.hidden = !archive;
    if (!archive) return;
    const facts = archive.configured
      ? [
          ["last proven restore", archive.proven ? clock(archive.proven, false) : archive.oldest ? "never" : "unknown"],
          ["restorable from", archive.oldest ? clock(archive.oldest) : "unknown"],
          ...(archive.error ? [["archive error", archive.error]] : []),
        ]
      : [["archive error", "This member has no --archive, so archiving stops while it is the leader."]];
    if (JSON.stringify(facts) !== drawn) {
      put(
        box,
        fact("archive", ""),
        facts.map(([name, value]) => fact(name, value)),
      );
    }
    drawn = JSON.stringify(facts);
    say(box.children[0].children[1], archive.behind ? `${lasted(Math.max(1000, archive.behind))} behind` : "up to date");
  }
  return { box, draw };
}
