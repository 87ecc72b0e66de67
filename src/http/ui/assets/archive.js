// The archive: how far it is behind, and whether a restore from it has been proven.

const ARCHIVE_BEHIND = 60_000;
const UNPROVEN = 2 * 86_400_000;

/**
 * @param {Frame} frame
 * @returns {Omit<Finding, "level" | "word">[]}
 */
function archiveWarnings({ archive, t }) {
  if (!archive) return [];
  const found = [];
  const tools = () => command("quorate archive verify");
  if (archive.behind > ARCHIVE_BEHIND) {
    found.push({
      headline: `The archive is ${lasted(archive.behind)} behind.`,
      detail: "Newer writes can't be restored from it yet. Clients aren't affected.",
      next: archive.error
        ? "Fix the archive error at the bottom of this page."
        : "Check the leader's log, and that every member has --archive.",
    });
  }
  if (archive.failed) {
    found.push({
      headline: "The last test restore from the archive failed.",
      detail: "Part of the archive is damaged or missing.",
      next: "Save a snapshot now. Then run this command with the archive's URL to see what is wrong.",
      tools,
    });
  } else if (archive.oldest && t - (archive.proven ?? archive.started ?? t) > UNPROVEN) {
    // `oldest` shows that this member has read the bucket. Until then it knows of no proof.
    found.push({
      headline: archive.proven
        ? `No restore from the archive has been proven for ${lasted(t - archive.proven)}.`
        : "No restore from the archive has been proven yet.",
      next: "Check the nightly job that runs this command with the archive's URL.",
      tools,
    });
  }
  return found;
}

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
