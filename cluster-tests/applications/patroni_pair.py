"""Two Patroni nodes, each with a PostgreSQL server. Patroni uses the JSON gateway, and holds its leader key with a lease."""

import json
import os
import secrets
from dataclasses import dataclass

from application import Application

# Patroni's default.
TTL_SECONDS = 30
SCOPE = "story"
# PostgreSQL refuses to run as root. In a user namespace it has another ID, and can still reach root's files.
NOT_ROOT = ["unshare", "--map-user=nobody"] if os.geteuid() == 0 else []


@dataclass(frozen=True)
class Node:
    name: str
    api_port: int
    sql_port: int


FIRST, SECOND = Node("first", 24008, 24432), Node("second", 24009, 24433)


class Patroni(Application):
    def start(self) -> None:
        self.password = secrets.token_hex()
        self.machine.environment["PGPASSWORD"] = self.password
        self.rows = 0
        self.spawn(FIRST)
        self.wait_for_role(FIRST, "primary")
        self.spawn(SECOND)
        self.wait_for_role(SECOND, "replica")
        self.sql(FIRST, "create table story (id integer)")
        self.tenure = self.current_tenure()

    def spawn(self, node: Node) -> None:
        api, sql = f"{self.machine.ip}:{node.api_port}", f"{self.machine.ip}:{node.sql_port}"
        data = self.machine.directory / node.name
        postgresql = {
            "pg_hba": [f"host {database} all 127.0.0.0/8 scram-sha-256" for database in ("all", "replication")],
            "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off"},
        }
        # Without failsafe mode, a primary steps down whenever the store has no quorum.
        shared = {"ttl": TTL_SECONDS, "loop_wait": 1, "retry_timeout": 10, "failsafe_mode": True, "postgresql": postgresql}
        settings = {
            "scope": SCOPE,
            "name": node.name,
            "etcd3": {"hosts": self.members.endpoints},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": shared, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "data_dir": str(data),
                "pgpass": f"{data}.pgpass",
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "authentication": {
                    role: {"username": role, "password": self.password} for role in ("superuser", "replication")
                },
            },
        }
        # JSON is valid YAML.
        (self.machine.directory / f"{node.name}.yml").write_text(json.dumps(settings))
        # PostgreSQL has its own session, so it would outlive a Patroni that crashed or had to be killed.
        self.machine.cleanup.callback(self.machine.attempt, *NOT_ROOT, "pg_ctl", "stop", "-m", "immediate", "-D", str(data))
        self.machine.spawn(node.name, *NOT_ROOT, "patroni", f"{node.name}.yml")

    def wait_for_role(self, node: Node, role: str) -> None:
        self.machine.wait_for(
            f"{node.name} to be the {role}", lambda: self.machine.http_status(node.api_port, f"/{role}") == 200
        )

    def psql(self, node: Node, statement: str) -> list[str]:
        return ["psql", "-XAt", f"postgresql://superuser@{self.machine.ip}:{node.sql_port}/postgres", "-c", statement]

    def sql(self, node: Node, statement: str) -> str:
        return self.machine.run(*self.psql(node, statement)).strip()

    def wait_for_result(self, node: Node, statement: str, result: str) -> None:
        command = self.psql(node, statement)
        self.machine.wait_for(
            f"`{statement}` to return {result} on {node.name}", lambda: self.machine.attempt(*command).stdout.strip() == result
        )

    def insert_and_replicate(self, primary: Node, replica: Node) -> None:
        self.rows += 1
        self.sql(primary, f"insert into story values ({self.rows})")
        self.wait_for_result(replica, "select count(*) from story", str(self.rows))

    def current_tenure(self) -> dict[str, object]:
        """Values that change if the primary loses its role, however briefly.

        Patroni often wins a lost leader key back, so the key's creation is the only reliable sign that its lease expired.
        """
        keys = self.members.etcdctl("get", f"/service/{SCOPE}/leader").get("kvs", [])
        assert keys, "there is no leader key"
        return {
            "leader key created at": [key["create_revision"] for key in keys],
            "server started at": self.sql(FIRST, "select pg_postmaster_start_time()"),
            "in recovery": [self.sql(node, "select pg_is_in_recovery()") for node in (FIRST, SECOND)],
        }

    def work(self, step: int) -> None:
        # Each node has to read this setting from the cluster.
        work_mem = f"{10 + step}MB"
        self.machine.repeat("patronictl", "-c", "first.yml", "edit-config", "--force", "--pg", f"work_mem={work_mem}")
        for node in (FIRST, SECOND):
            self.wait_for_result(node, "show work_mem", work_mem)
        tenure = self.current_tenure()
        assert tenure == self.tenure, f"the primary lost its lease or its role:\n  before: {self.tenure}\n  after:  {tenure}"
        self.insert_and_replicate(FIRST, SECOND)

    def check_without_quorum(self) -> None:
        self.insert_and_replicate(FIRST, SECOND)

    def is_in_failsafe_mode(self, node: Node) -> bool:
        status = self.machine.run("curl", "-fsS", f"http://{self.machine.ip}:{node.api_port}/patroni")
        return bool(json.loads(status).get("failsafe_mode_is_active"))

    def finish(self) -> None:
        # For one TTL after the outage, the replica follows the primary even without a leader key. A switchover waits only 20 s.
        self.machine.wait_for("the replica to leave failsafe mode", lambda: not self.is_in_failsafe_mode(SECOND))
        output = self.machine.run(
            "patronictl", "-c", "first.yml", "switchover", "--force", "--leader", FIRST.name, "--candidate", SECOND.name
        )
        # patronictl exits with 0 after a refusal too.
        assert "Switchover failed" not in output, output
        self.wait_for_role(SECOND, "primary")
        self.wait_for_role(FIRST, "replica")
        self.insert_and_replicate(SECOND, FIRST)
