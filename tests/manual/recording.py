"""Draws a terminal session as an SVG file in which the lines appear one after another, as when somebody types them."""

from xml.sax.saxutils import escape

LINE_PIXELS = 18
WIDTH_PIXELS = 620
# Seconds that a reader needs for a command before its output appears, and for a line of output.
COMMAND_SECONDS = 1.2
OUTPUT_SECONDS = 0.3


def picture_of(steps: list[tuple[str, str]]) -> str:
    """Returns the picture of a session: pairs of a command and its output. Viewers without animations show all lines."""
    lines, seconds = [], 0.5
    for command, output in steps:
        lines.append((seconds, f'<tspan class="prompt">$</tspan> {escape(command)}'))
        seconds += COMMAND_SECONDS
        for line in output.splitlines():
            lines.append((seconds, escape(line)))
            seconds += OUTPUT_SECONDS
    height = LINE_PIXELS * (len(lines) + 1)
    texts = [
        f'<text x="14" y="{LINE_PIXELS * number + 4}">{text}'
        f'<set attributeName="visibility" to="hidden" begin="0s" end="{begin:.1f}s"/></text>'
        for number, (begin, text) in enumerate(lines, 1)
    ]
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH_PIXELS}" height="{height}">',
            "<style>text { font: 13px monospace; fill: #e6e6e6; white-space: pre } .prompt { fill: #7ec699 }</style>",
            '<rect width="100%" height="100%" rx="6" fill="#1e1e1e"/>',
            *texts,
            "</svg>\n",
        ]
    )
