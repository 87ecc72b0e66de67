// The Members view: add and remove members, move the leader, and take a backup.

/** @type {ViewOf} */
function membersView(box) {
  const tally = el("dl", { class: "tally" });
  const body = el("tbody");
  const saving = el("div");
  const backup = feed.token ? null : el("a", { class: "button", href: "api/backup", download: "backup.db" }, "Download");
  put(
    box,
    heading(
      "Members",
      "Every write needs a majority of the voters. Use an odd number: four tolerate only one failure, the same as three. " +
        "Replicas serve clients without voting, and take the vote of a member that fails.",
      feed.hello?.dev && machineButton({ class: "first" }),
      button("Add a member…", () => attempt(add), feed.hello?.dev ? {} : { class: "first" }),
    ),
    tally,
    el("div", { class: "roster" }, table(["member", "role", "Raft log", "space used", "disk", "running since", ""], body)),
    el(
      "div",
      { class: "parts apart" },
      el(
        "section",
        heading(
          "Backup",
          "A backup is a snapshot: one file with all keys, history and leases. Clients are not interrupted.",
          backup,
        ),
        saving,
      ),
      el(
        "section",
        el("h2", "Defragment"),
        el(
          "p",
          { class: "lead" },
          "Quorate needs no defragmentation. Space is reclaimed in the background after a compaction.",
        ),
      ),
    ),
  );

  let drawn = "";
  function slowly() {
    const frame = latest();
    if (!frame) return;
    const { margin } = frame;
    const leader = serves(frame) ? leaderOf(frame) : undefined;
    const rows = feed.members.map((member) => {
      const state = frame.of.find(({ id }) => id === member.id);
      return {
        member,
        state,
        role: roleOf(state),
        lag: state && !gone() ? lag(frame, state) : ["", ""],
        part: state && frame.head ? Math.floor((100 * state.same) / frame.head) : 0,
      };
    });
    // These change all the time, so they are updated in place: a button must not vanish under the pointer.
    const numbers = rows.map(({ member, state, lag: [main, small], part }) => [
      member.learner && member.name ? `${part}% copied` : main,
      voteNote(member) || small,
      state?.size === undefined ? "–" : bytes(state.size),
      state?.free === undefined ? "–" : `${bytes(state.free)} free`,
      state?.disk ? `sync p99 ${lasted(state.disk)}` : "",
      state?.started && runs(state) ? clock(state.started) : "–",
      state?.version ? `version ${state.version}${state.commit ? ` (${state.commit})` : ""}` : "",
    ]);
    const update = () => {
      const texts = numbers.flat();
      body.querySelectorAll(".live").forEach((cell, i) => say(cell, texts[i]));
    };
    const state = JSON.stringify([
      rows.map(({ member, state, role, part }) => [member, role, part < 90, state ? troubleOf(frame, state) : "new"]),
      margin,
      frame.in_turn,
      leader?.id,
      frame.term,
      program(),
    ]);
    if (state === drawn) return update();
    drawn = state;
    put(saving, command(`${program()} snapshot save backup.db`));
    const figure = (/** @type {Child} */ value, /** @type {string} */ small, /** @type {string} */ name) =>
      el("div", el("dt", name), el("dd", value, " ", el("small", small)));
    const replicas = rows.filter(({ member }) => member.replica);
    put(
      tally,
      figure(margin.healthy, `of ${margin.voters}`, "Healthy"),
      figure(margin.needed, "", "Quorum"),
      figure(margin.spare ?? 0, replicas.length ? "at once" : "", "Can still lose"),
      replicas.length > 0 && [
        figure(frame.in_turn ?? 0, "one after another", "Or can lose"),
        figure(
          replicas.filter(({ state }) => state && !troubleOf(frame, state)).length,
          `of ${replicas.length}`,
          "Healthy replicas",
        ),
      ],
      figure(leader ? nameOf(leader.id) : "none", leader ? `term ${frame.term}` : "", "Leader"),
    );
    put(
      body,
      rows.map(({ member, state, role, part }) => {
        const live = (/** @type {"span" | "small"} */ name) => el(name, { class: "live" });
        const leads = leader !== undefined && state === leader;
        const unwell = !state || troubleOf(frame, state) !== null;
        return el(
          "tr",
          el("th", { scope: "row" }, member.name || "not started yet", el("small", el("code", member.id))),
          el(
            "td",
            el(
              "span",
              { class: "role" },
              swatch(member.learner ? "learner" : role),
              member.learner ? "learner" : (ROLES[role] ?? role),
            ),
            el("small", member.client.join(", ") || member.peer.join(", ")),
          ),
          el("td", { "data-label": "Raft log" }, live("span"), live("small")),
          el("td", { "data-label": "space used" }, live("span")),
          el("td", { "data-label": "disk" }, live("span"), live("small")),
          el("td", { "data-label": "running since" }, live("span"), live("small")),
          el(
            "td",
            { class: "end" },
            el(
              "span",
              { class: "tools end" },
              member.learner || member.replica
                ? changing(
                    "Promote to voter",
                    () => `${program()} member promote ${member.id}`,
                    () => promote(member),
                    { disabled: unwell || part < 90 },
                  )
                : changing(
                    "Make leader",
                    () => `${program()} move-leader ${member.id}`,
                    () => lead(member),
                    { disabled: leads || unwell || !leader },
                  ),
              button("Remove…", () => attempt(() => removeMember(member)), { class: "grave", disabled: !state }),
            ),
          ),
        );
      }),
    );
    update();
  }

  /** @param {Member} member */
  async function promote(member) {
    await call("cluster/member/promote", { ID: unsigned(member.id) });
    told(`${member.name} is now a voter.`);
  }
  /** @param {Member} member */
  async function lead(member) {
    try {
      // With this header a follower passes the request on to the leader.
      const headers = { "Grpc-Metadata-Quorate-Relay": "leader" };
      await call("maintenance/transfer-leadership", { targetID: unsigned(member.id) }, { headers });
      told(`${member.name} is now the leader.`);
    } catch (error) {
      // 503: the leader is unreachable, or too old to take relayed calls.
      if (!(error instanceof Refused) || (error.status !== 503 && !/not leader/.test(error.message))) throw error;
      const how = el(
        "p",
        { class: "lead" },
        "The request couldn't be forwarded to the leader. Run this where you can reach the leader:",
      );
      await ask("Leadership was not moved", [how, command(`${program()} move-leader ${member.id}`)], null);
    }
  }
  async function add() {
    const [model] = feed.members;
    const secure = (/** @type {string[]} */ urls) => urls.some((url) => url.startsWith("https:"));
    const field = (/** @type {string} */ id, /** @type {string} */ value) =>
      el("input", { type: "text", class: "mono", id, value });
    /** In `quorate dev`, each member's ports are ten above the previous one's. @type {(kind: "peer" | "client", port: number) => string} */
    const example = (kind, port) => {
      if (!feed.hello?.dev) return `${secure(model[kind]) ? "https" : "http"}://HOST:${port}`;
      const ports = feed.members.flatMap((member) => member[kind].map((url) => Number(/:(\d+)$/.exec(url)?.[1] ?? 0)));
      return `http://${location.hostname}:${Math.max(...ports) + 10}`;
    };
    const numbers = feed.members.map((member) => Number(/^n(\d{1,9})$/.exec(member.name)?.[1] ?? 0));
    const name = field("member-name", `n${Math.max(feed.members.length, ...numbers) + 1}`);
    const [peer, client] = [field("member-peer", example("peer", 2380)), field("member-client", example("client", 2379))];
    /** A member can listen only on an IP address. @param {string} url */
    const listening = (url) => url.replace(/:\/\/(?![\d.]+:|\[|localhost:)[^/:]+/, "://0.0.0.0");
    const files = (/** @type {string} */ kind) =>
      `--${kind}cert-file CERT_FILE --${kind}key-file KEY_FILE --${kind}trusted-ca-file CA_FILE --${kind}client-cert-auth`;
    const line = () => {
      const known = feed.members.flatMap((member) => member.peer.map((url) => `${member.name || member.id}=${url}`));
      return [
        `quorate serve --name ${shellWord(name.value)} --data-dir ${shellWord(`${name.value}.data`)}`,
        `--listen-peer-urls ${shellWord(listening(peer.value))} --initial-advertise-peer-urls ${shellWord(peer.value)}`,
        `--listen-client-urls ${shellWord(listening(client.value))} --advertise-client-urls ${shellWord(client.value)}`,
        secure([peer.value]) && files("peer-"),
        secure([client.value]) && files(""),
        feed.hello?.flags?.map(shellWord).join(" "),
        "--initial-cluster-state existing",
        `--initial-cluster ${shellWord([...known, `${name.value}=${peer.value}`].join(","))}`,
      ]
        .filter(Boolean)
        .join(" \\\n  ");
    };
    const code = el("div");
    const draw = () =>
      put(
        code,
        !writes() && instead(`${program()} member add --learner --peer-urls ${shellWord(peer.value)} ${shellWord(name.value)}`),
        el(
          "p",
          { class: "lead apart" },
          "After you add the member, start it with this command, plus any other flags that your members use:",
        ),
        command(line()),
      );
    const row = (/** @type {string} */ label, /** @type {HTMLInputElement} */ input) => [
      el("label", { for: input.id }, label),
      input,
    ];
    const form = el(
      "div",
      el(
        "p",
        { class: "lead" },
        "The new member joins as a learner, so it doesn't count toward the quorum until you promote it.",
      ),
      el("div", { class: "fields", oninput: draw }, row("Name", name), row("Peer URL", peer), row("Client URL", client)),
      code,
    );
    draw();
    const submit = async () => {
      // An earlier attempt may have succeeded, although its response was lost.
      if (feed.members.some((one) => one.learner && !one.name && one.peer.includes(peer.value))) return;
      await call("cluster/member/add", { peerURLs: [peer.value], isLearner: true }, CHANGE);
    };
    if (!(await ask("Add a member", form, writes() ? "Add as a learner" : null, false, submit))) return;
    await ask(`${name.value} was added`, [el("p", { class: "lead" }, "Start it on its machine:"), command(line())], null);
  }
  slowly();
  return { slowly };
}

/** In `quorate dev`, starts an empty machine. @param {Attributes} attributes */
function machineButton(attributes) {
  const add = async () => {
    const { name } = await (await request("../dev/machine", { method: "POST" })).json();
    told(`${name} was started, and joins as a replica.`);
  };
  return button("Add a machine", () => attempt(add), {
    ...hover("Start an empty member that joins as a replica"),
    ...attributes,
  });
}

/** @param {Member} member */
async function removeMember(member) {
  const name = member.name || member.id;
  const left = latest()?.of.find(({ id }) => id === member.id)?.without;
  if (!left) return;
  const { voters, healthy, spare } = left;
  const leaves = `That would leave ${healthy} of ${counted(voters, "voter", "voters")} healthy`;
  if (spare === null)
    return ask(`${name} can't be removed`, el("p", voters ? `${leaves} and stop all writes.` : "It is the only voter."), null);
  const effects = el(
    "div",
    el("p", `${leaves}. ${spare ? `You could still lose ${spare}.` : "One more failure would stop writes."}`),
    voters < (latest()?.margin.voters ?? 0) &&
      feed.members.some(({ replica }) => replica) &&
      el("p", "Its vote is removed with it. No replica takes it over."),
    el(
      "p",
      { class: "lead" },
      prose(
        member.id === latest()?.leader && `${name} hands over leadership first.`,
        "The member shuts down, and its data directory can't be used again.",
      ),
    ),
  );
  const submit = async () => {
    try {
      await call("cluster/member/remove", { ID: unsigned(member.id) }, CHANGE);
      told(`${name} was removed.`);
    } catch (error) {
      if (!(error instanceof Refused && /member not found/.test(error.message))) throw error;
      told(`${name} has already been removed.`);
    }
  };
  await confirmChange(`Remove ${name}?`, effects, `Remove ${name}`, `${program()} member remove ${member.id}`, true, submit);
}
