"""Traefik, which watches the cluster for its routes."""

from application import Application

PORT = 24080
ROUTER = "traefik/http/routers/story"


class Traefik(Application):
    def start(self) -> None:
        self.path = "/0"
        self.members.etcdctl("put", f"{ROUTER}/rule", f"Path(`{self.path}`)")
        # Traefik's own ping service stands in for a backend.
        self.members.etcdctl("put", f"{ROUTER}/service", "ping@internal")
        flags = f"""--global.checknewversion=false --global.sendanonymoususage=false --log.level=INFO --log.nocolor
            --entrypoints.web.address={self.machine.ip}:{PORT} --ping.manualrouting --providers.providersthrottleduration=100ms
            --providers.etcd.endpoints={",".join(self.members.endpoints)}"""
        self.machine.spawn("traefik", "traefik", *flags.split())
        self.wait_for_route()

    def wait_for_route(self) -> None:
        self.machine.wait_for(f"the route {self.path}", lambda: self.machine.http_status(PORT, self.path) == 200)

    def work(self, step: int) -> None:
        old, self.path = self.path, f"/{step}"
        self.members.etcdctl("put", f"{ROUTER}/rule", f"Path(`{self.path}`)")
        self.wait_for_route()
        status = self.machine.http_status(PORT, old)
        assert status == 404, f"the removed route {old} responds with {status}"

    def check_without_quorum(self) -> None:
        status = self.machine.http_status(PORT, self.path)
        assert status == 200, f"the route {self.path} responds with {status}"
