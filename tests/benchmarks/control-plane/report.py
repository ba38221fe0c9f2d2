"""Formats the figures of a run as text, and the comparison of the servers as Markdown."""

import os
import statistics

from measurement import Figures, Phase, Run

# A list shows only its largest entries. The JSON file has all.
LISTED_OPERATIONS = 20
LISTED_RESOURCES = 12


def number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{round(value, 2):.3g}"


def join(figures: Figures) -> str:
    return "; ".join(f"{name} {number(value)}" for name, value in figures.items())


def shares(counts: Figures, seconds: float) -> str:
    total = sum(counts.values())
    names = sorted(counts, key=lambda name: -counts[name])[:LISTED_OPERATIONS]
    listed = [f"{name} {number(counts[name])} ({100 * counts[name] / total:.1f} %)" for name in names if counts[name] > 0]
    return "; ".join([f"{number(total / seconds)} a second", *listed])


def describe_phase(title: str, phase: Phase) -> list[str]:
    heading = f"{title}, {phase.seconds:.1f} s"
    lines = ["", f"{heading:20}{'follower':>10}{'follower':>10}{'leader':>10}{'all':>10}"]
    for name in phase.total:
        lines.append(f"{name:20}" + "".join(f"{number(column[name]):>10}" for column in [*phase.members, phase.total]))
    return [
        *lines,
        f"Service: {join(phase.service)}",
        f"gRPC calls: {shares(phase.methods, phase.seconds)}",
        f"API server's operations: {shares(phase.operations, phase.seconds)}",
        f"Work: {join(phase.work)}",
        f"Other CPU seconds: {join(phase.other_cpu)}",
        *(f"Failed probe: {failure}" for failure in phase.probe_failures),
    ]


def describe_run(run: Run) -> str:
    lines = [f"Server version {run.version}", *describe_phase("Load", run.load), *describe_phase("Idle", run.idle), ""]
    resources = sorted(run.stored, key=lambda name: -run.stored[name]["keys"] * run.stored[name]["mean_bytes"])
    lines += [f"Stored {name}: {join(run.stored[name])}" for name in resources[:LISTED_RESOURCES]]
    return "\n".join(lines)


def costs(run: Run, idle_seconds: float) -> Figures:
    return {
        "CPU time under load, s": run.load.total["cpu_s"],
        f"CPU time when idle for {idle_seconds:.0f} s": run.idle.total["cpu_s"],
        "Anonymous memory after the load, MiB": run.load.total["anonymous_MiB"],
        "Anonymous memory after the idle period, MiB": run.idle.total["anonymous_MiB"],
        "Written under load, MiB": run.load.total["written_MiB"],
        "Puts under load, MiB": run.load.work["put_MiB"],
        "Mean request, as the API server sees it, ms": run.load.service["mean_ms"],
        "Duration of the load, s": run.load.seconds,
    }


def failures(runs: list[Run]) -> Figures:
    """Returns sums, because a median would hide a failure in one round."""
    phases = [phase for run in runs for phase in (run.load, run.idle)]
    return {
        "Failed requests, in all rounds": sum(phase.service["errors"] for phase in phases),
        "Failed probes, in all rounds": sum(len(phase.probe_failures) for phase in phases),
        "Leader changes, in all rounds": sum(phase.service["leader_changes"] for phase in phases),
    }


def compare(runs_by_server: list[list[Run]]) -> str:
    """Returns a table with a column for each server. All but the first also have their ratio to the first."""
    idle_seconds = runs_by_server[0][0].idle.seconds
    columns = []
    for runs in runs_by_server:
        rounds = [costs(run, idle_seconds) for run in runs]
        medians = {name: statistics.median(figures[name] for figures in rounds) for name in rounds[0]}
        columns.append(medians | failures(runs))

    names = [os.path.relpath(runs[0].binary) for runs in runs_by_server]
    header = ["", names[0]]
    for name in names[1:]:
        header += [name, "Ratio"]
    rows = [header, ["---"] * len(header)]
    for title, baseline in columns[0].items():
        row = [title, number(baseline)]
        for column in columns[1:]:
            row += [number(column[title]), f"{column[title] / baseline:.2f}" if baseline else ""]
        rows.append(row)
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
