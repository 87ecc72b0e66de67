// States that the page must show well, as they come about in five minutes. Those other than `dev` are clusters at work.

/** @typedef {import("./play.js").Play} Play */

const MINUTE = 60_000;
/**
 * Does something once, so many minutes ago.
 * @param {number} minutes
 * @param {(play: Play) => void} change
 */
function ago(minutes, change) {
  const at = Date.now() - minutes * MINUTE;
  let done = false;
  return (/** @type {Play} */ play) => {
    if (done || play.t < at) return;
    done = true;
    change(play);
  };
}
/**
 * @param {Play} play
 * @param {number[]} which
 */
function silence(play, which) {
  const gone = which.map((i) => play.of[i]);
  for (const player of gone) Object.assign(player, { role: "silent", silent: play.t });
  const names = gone.map(({ name }) => name).join(", ");
  play.tell("lost", `${names} silent`, "Nothing answers.", `${names} silent`);
}

/**
 * @param {Play} play
 * @param {string} status
 * @param {{kind: string, headline: string, next: string, steps?: string[], commands?: string[]}[]} found
 */
function diagnose(play, status, found) {
  const findings = found.map((one, i) => ({
    severity: i ? "degraded" : "critical",
    evidence: "",
    steps: [],
    commands: [],
    ...one,
  }));
  play.verdict = { status, headline: found[0].headline, detail: "", findings, unhealthy: {} };
}

/** Each gives what follows a step. @type {Record<string, (play: Play) => (play: Play) => void>} */
export const SCENES = {
  dev: () => () => {},
  healthy: () => () => {},
  idle: () => ago(4, (play) => void (play.load = 0)),
  night() {
    const lost = ago(4, (play) => silence(play, [3]));
    const full = ago(1.7, (play) => {
      play.alarms = [{ id: play.of[1].id, alarm: "NOSPACE" }];
      Object.assign(play, { size: play.quota, load: 20 });
      diagnose(play, "Writes are rejected", [
        { kind: "quota-exceeded", headline: "The 8.0 GB quota is used up.", next: "Compact old revisions." },
        { kind: "member-down", headline: "etcd-d has been unreachable for 4 minutes.", next: "Check that etcd-d is running." },
      ]);
      play.tell("alarm", "Out of space: writes are refused", "8.0 of 8.0 GB are in use.", "out of space");
    });
    return (play) => {
      lost(play);
      full(play);
    };
  },
  "no-majority": () =>
    ago(4, (play) => {
      silence(play, [2, 3, 4]);
      const [steps, commands] = [["Save a snapshot of <b>etcd-a</b>."], ["snapshot save backup.db"]];
      diagnose(play, "Writes are blocked", [
        { kind: "no-quorum", headline: "No quorum.", next: "Bring back a member.", steps, commands },
      ]);
    }),
};
