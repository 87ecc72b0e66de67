// What an operator sees at night. Every situation is a real one, in real members.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { open, readdir, readFile, rm } from "node:fs/promises";
import { test } from "node:test";

import { cluster, look, needs, says, shot } from "../browser.js";

/** @typedef {import("../member.js").Member} Member */

const HEALTHY = "All 3 members are healthy. You can lose any one.";

/** The leader first. @param {Member[]} members */
async function byRole(members) {
  const ids = await Promise.all(members.map((member) => member.ids()));
  const leader = ids.findIndex(([id, leads]) => id === leads);
  return [members[leader], ...members.filter((_, i) => i !== leader)];
}

test(
  "a full disk is the headline on every member's page",
  needs(["unshare", "--map-root-user", "--mount", "true"]),
  async (t) => {
    const [full, other] = await cluster(t, { size: 3, disk: "400m", flags: ["--quota-backend-bytes=50000000"] });
    const ballast = `/proc/${full.pid}/root${full.directory}/ballast`;
    await look(other.url, "", async (page) => {
      await says(page, HEALTHY);
      const file = await open(ballast, "w");
      await assert.rejects(async () => {
        for (;;) await file.write(Buffer.alloc(1 << 22));
      }, /ENOSPC/);
      await file.close();
      await says(page, "n1's disk is full.");
      t.after(other.keepWriting("load"));
      await page.getByText("Free up disk space on n1.").waitFor();
      await page.locator(".lately", { hasText: "n1's disk is full" }).waitFor();
      await shot(page, "full-disk");
      await look(full.url, "#members", async (own) => {
        // The member can remove a file of its own after the disk has filled up.
        await own.getByRole("row", { name: /^n1 .*disk full.* (0 B|[\d.]+ kB|\d\d?(\.\d)? MB) free/ }).waitFor();
        await shot(own, "full-disk-members");
        assert.match(await own.title(), /^! At risk · \S+$/);
      });
      await rm(ballast);
      await says(page, HEALTHY);
    });
  },
);

test("at the quota the page offers to clear the alarm only when that helps", async (t) => {
  const [member] = await cluster(t, { flags: ["--quota-backend-bytes=4000000"] });
  await assert.rejects(async () => {
    for (let i = 0; ; i++) await member.put(`logs/${i % 20}`, "x".repeat(10_000));
  }, /database space exceeded/);
  await look(member.url, "", async (page) => {
    await says(page, "The 4.0 MB quota is used up.");
    await page.getByText(/Old revisions take up 9\d% of the space/).waitFor();
    await page.getByRole("table", { name: "Space used" }).getByText("logs/").waitFor();
    assert.equal(await page.getByRole("button", { name: "Clear the alarm" }).count(), 0);
    assert.match(await page.title(), /^✕ Writes are rejected · \S+$/);
    await shot(page, "quota");
    await page.getByRole("button", { name: "Compact old revisions…" }).click();
    await page.getByRole("button", { name: "Compact", exact: true }).click();
    await says(page, "There is space again, but the NOSPACE alarm is still active.");
    await page.getByRole("button", { name: "Clear the alarm" }).click();
    await says(page, "The only member is healthy.");
  });
  await member.put("logs/0", "x".repeat(10_000));
});

test("a corruption alarm names the member, on every view", async (t) => {
  const [one, other] = await cluster(t, { size: 3 });
  const [memberID] = await other.ids();
  await one.call("maintenance/alarm", { action: "ACTIVATE", alarm: "CORRUPT", memberID });
  await look(one.url, "#members", async (page) => {
    await page.locator(".notice.bad", { hasText: "The data on n2 differs" }).getByRole("link", { name: "Details" }).click();
    await says(page, "The data on n2 differs from the other members' data.");
    await page.getByText("Replace n2: remove the member").waitFor();
    await shot(page, "corrupt");
  });
});

test("a member whose disk hangs counts as failed, although it responds", needs(["strace", "-V"]), async (t) => {
  const [leader, stalled] = await byRole(await cluster(t, { size: 3 }));
  const threads = await readdir(`/proc/${stalled.pid}/task`);
  const names = await Promise.all(threads.map((id) => readFile(`/proc/${stalled.pid}/task/${id}/comm`, "utf8")));
  const writer = threads[names.indexOf("raft-log\n")];
  const hang = spawn("strace", ["-p", writer, "-e", "inject=pwrite64,fdatasync:delay_enter=600s"], { stdio: "ignore" });
  t.after(leader.keepWriting("load"));
  // The member can't be killed while strace holds one of its threads, so strace must end first.
  try {
    await look(leader.url, "", async (page) => {
      await says(page, `${stalled.name}'s disk is not responding.`);
      await page.getByText("2 of 3 members are healthy. If one more fails, writes can stop.").waitFor();
      await shot(page, "stalled");
      hang.kill("SIGKILL");
      await says(page, /^All 3 members are healthy|disk is slow/);
    });
  } finally {
    hang.kill("SIGKILL");
  }
});

test("without a quorum no view shows numbers that it can't know", async (t) => {
  const [survivor, ...lost] = await cluster(t, { size: 3 });
  t.after(survivor.keepWriting("load"));
  await look(
    survivor.url,
    "",
    async (page) => {
      await says(page, HEALTHY);
      await shot(page, "healthy");
      await lost[0].close();
      await says(page, "2 of 3 members are healthy. If one more fails, writes stop.");
      await shot(page, "one-down");
      await lost[1].close();
      await says(page, "No quorum: only 1 of 3 members is reachable, and 2 are needed.");
      await page.locator(".facts div", { hasText: /^leases\s*unknown$/ }).waitFor();
      await page.locator(".figure span", { hasText: /^–median write latency$/ }).waitFor();
      await shot(page, "no-quorum");
      await page.getByRole("link", { name: "Leases" }).click();
      await page.getByText("Leases can't be shown because the cluster has no leader.").waitFor();
    },
    { expected: /status of 50[034]/ },
  );
});

test("without a quorum the login says why it fails, and what works instead", async (t) => {
  const [survivor, ...lost] = await cluster(t, { size: 3 });
  await Promise.all(lost.map((member) => member.close()));
  await look(
    survivor.url,
    "",
    async (page) => {
      await page.getByText(/no quorum.*quorate doctor/).waitFor();
    },
    { expected: /status of (401|50[034])/ },
  );
});

test("a follower's page can move leadership", async (t) => {
  const [, asked, chosen] = await byRole(await cluster(t, { size: 3 }));
  await look(asked.url, "#members", async (page) => {
    const row = page.getByRole("row", { name: new RegExp(`^${chosen.name} `) });
    await row.getByRole("button", { name: "Make leader" }).click();
    await page.getByText(`${chosen.name} is now the leader.`).waitFor();
  });
  const [id, leader] = await chosen.ids();
  assert.equal(leader, id);
});

test("when its member is gone, the page shows no member as alive and links to the others", async (t) => {
  const [member, other] = await cluster(t, { size: 3 });
  await look(
    member.url,
    "",
    async (page) => {
      await says(page, HEALTHY);
      await member.close();
      await says(page, "This page can't reach n1.");
      await page.getByRole("img", { name: "Log of n1: unknown" }).waitFor();
      assert.equal(await page.locator(".dot[visibility=visible], .ring[visibility=visible]").count(), 0);
      assert.equal(await page.getByRole("link", { name: "Open n2" }).getAttribute("href"), `${other.url}/ui/`);
      await shot(page, "connection-lost");
    },
    // Playwright presents the client certificate through a SOCKS proxy of its own.
    { expected: /ERR_(SOCKS_CONNECTION|CONNECTION|INCOMPLETE|EMPTY)/ },
  );
});
