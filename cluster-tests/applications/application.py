"""What the story asks of every application."""

from abc import ABC, abstractmethod

from machine import Machine
from members import Members


class Application(ABC):
    def __init__(self, machine: Machine, members: Members) -> None:
        self.machine, self.members = machine, members

    @abstractmethod
    def start(self) -> None:
        """Starts the application. It is never restarted."""

    @abstractmethod
    def work(self, step: int) -> None:
        """Makes a change that goes through the cluster, and checks its effect. Each call has the next `step`, from 1."""

    def check_without_quorum(self) -> None:
        """Checks what the application still does while the cluster has no quorum."""
        self.machine.check_running()

    def finish(self) -> None:
        """Runs last, when all members are back."""
        self.machine.check_running()
