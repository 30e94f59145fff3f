"""Reads architectures.tsv, the table of facts that differ between CPU architectures."""

from pathlib import Path


def facts_of(architecture: str) -> dict[str, str]:
    """Returns one column of the table. Raises ValueError for an unknown architecture."""
    lines = Path(__file__).with_suffix(".tsv").read_text().splitlines()
    rows = [line.split("\t") for line in lines if not line.startswith("#")]
    column = rows[0].index(architecture, 1)
    return {row[0]: row[column].removeprefix("-") for row in rows}
