"""Writes the results of `scripts/bench` into the tables of the README and the manual.

A page marks a table with `<!-- table: NAME -->`, and tables.toml lists that table's rows.
"""

import re
import sys
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGES = [HERE.parents[2] / name for name in ("README.md", "docs/performance.md")]
TABLE = re.compile(r"^<!-- table: (\S+) -->\n(?:\|.*\n)*", re.MULTILINE)
# The benchmark runs the etcd release that go.mod names.
ETCD = re.findall(r"go\.etcd\.io/etcd/server/v3 v(\S+)", (HERE.parents[1] / "go.mod").read_text())[0]
COLUMNS = {"etcd": f"etcd {ETCD}", "quorate": "Quorate", "ratio": "Quorate ÷ etcd"}

type Figures = dict[str, dict[str, str]]


def read_figures(reports: list[str]) -> Figures:
    """Returns each figure's cells by column. A figure from two runs is an error, because either choice would hide the other."""
    figures: Figures = {}
    for report in reports:
        summary, _, listing = Path(report).read_text().partition("## All figures\n")
        # Otherwise a failed store would get a dash, or the median of fewer rounds.
        if "\nNot measured: " in summary:
            sys.exit(f"tables: a scenario failed in {report}; run the benchmark again")
        lines = listing.strip().splitlines()
        for line in lines[2:]:
            name, *cells = line.strip("| ").split(" | ")
            if name in figures:
                sys.exit(f"tables: {report} repeats the figure {name!r}")
            figures[name] = dict(zip(COLUMNS, cells, strict=False))
    return figures


def shown(cell: str) -> str:
    """Turns `47.2k/s` into `47,200/s`, and `2.00x` into `2.00`."""
    cell = re.sub(r"([\d.]+)k/s", lambda found: f"{float(found[1]) * 1000:.0f}/s", cell)
    cell = re.sub(r"^\d{4,}", lambda found: f"{int(found[0]):,}", cell)
    return cell.replace(" us", " µs").removesuffix("x")


def table(columns: list[str], rows: dict[str, str | list[str]], figures: Figures) -> str:
    lines = ["| | " + " | ".join(COLUMNS[it] for it in columns) + " |", "|---|" + "--:|" * len(columns)]
    for label, wanted in rows.items():
        names = [wanted] if isinstance(wanted, str) else wanted
        if missing := [it for it in names if it not in figures]:
            sys.exit(f"tables: the results lack {missing}; docs/performance.md has the commands that measure everything")
        cells = (" / ".join(shown(figures[name][column]) for name in names) for column in columns)
        lines.append(f"| {label} | " + " | ".join(cells) + " |")
    return "\n".join(lines) + "\n"


def main() -> None:
    figures = read_figures(sys.argv[1:])
    tables = tomllib.loads((HERE / "tables.toml").read_text())

    def replacement(found: re.Match[str]) -> str:
        layout = tables[found[1]]
        return f"<!-- table: {found[1]} -->\n" + table(layout["columns"], layout["rows"], figures)

    # Nothing is written unless every table is complete, so that no page mixes two runs.
    texts = {page: TABLE.sub(replacement, page.read_text()) for page in PAGES}
    for page, text in texts.items():
        page.write_text(text)


if __name__ == "__main__":
    main()
