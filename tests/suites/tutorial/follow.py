"""Follows the tutorial as a reader does, and compares what it prints with what the page shows.

usage: follow.py PAGE [HEADING TO SKIP]...

Each terminal is an interactive bash on a pseudo-terminal. The commands of a `sh` block are typed
one at a time, and each must succeed. The lines of a `text` block must then appear in that order.
Numbers, roles, spacing and the outcomes of a benchmark may differ, and `…` stands for any text.
Comments in the page tell where things happen:

    <!-- terminal 2 -->               the blocks that follow belong to this terminal
    <!-- keeps running -->            the last command of the next block does not return
    <!-- Ctrl-C -->                   interrupts that command, and waits for the prompt
    <!-- Enter -->                    presses that key
    <!-- copied from terminal 1 -->   the next command is typed as that terminal has printed it
"""

import os
import pty
import re
import select
import signal
import sys
import time
from pathlib import Path

PATIENCE_SECONDS = 180
PROMPT = re.compile(r"<exit status (\d+)>")
BASHRC = "PS1='<exit status $?>\\n'; bind 'set enable-bracketed-paste off'\n"
ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")
STEP = re.compile(r"^## (?P<heading>.*?)$|^<!-- (?P<comment>.*?) -->$|"
                  r"^```(?P<language>\w+)\n(?P<block>.*?)^```$", re.MULTILINE | re.DOTALL)
UNIT = r"(?: ?(?:[mµu]?s|[kMG]?B)\b)?"
# What may differ from the page, and what it may be instead.
VARYING = {
    r"within the noise|[\d.]+ times (?:lower|higher)(?: \([^)]*\))?":
        "(?:within the noise|about the same.*|.* times .*)",
    "[▁-█][▁-█ ]*[▁-█]": "[▁-█][▁-█ ]*",
    r"^\|\d.*": r"\|\d.*",
    rf"\d[\d.]*{UNIT}": rf"\d[\d.]*{UNIT}",
    "leader|follower": "(?:leader|follower)",
    r"\s+": r"\s+",
    "…": ".*",
    "-{3,}|={3,}|─{3,}|═{3,}": "[-=─═]+",
}


class Terminal:
    def __init__(self):
        self.output = b""
        self.pid, self.descriptor = pty.fork()
        if self.pid == 0:
            os.execvp("bash", ["bash"])
        self.wait_for(PROMPT)

    def text(self):
        return ESCAPE.sub("", self.output.decode(errors="replace"))

    def wait_for(self, pattern, start=0):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (found := pattern.search(self.text(), start)):
            if time.monotonic() > deadline:
                self.fail(f"nothing matches {pattern.pattern}")
            if select.select([self.descriptor], [], [], 1)[0]:
                self.output += os.read(self.descriptor, 65536)
        return found

    def type(self, keys):
        """Returns the position in the output at which the response begins."""
        start = len(self.text())
        os.write(self.descriptor, keys.encode())
        return start

    def run(self, block, keeps_running):
        self.output = b""
        commands = re.split(r"(?<!\\)\n", block.strip())
        for number, command in enumerate(commands, 1):
            start = self.type(command + "\n")
            if keeps_running and number == len(commands):
                return
            if (status := self.wait_for(PROMPT, start)[1]) != "0":
                self.fail(f"this has ended with {status}: {command}")

    def expect(self, block):
        position = 0
        for line in filter(str.strip, block.splitlines()):
            # The text of an erased progress bar may stand before the line.
            pattern = re.compile(rf"{pattern_of(line)} *$", re.MULTILINE)
            position = self.wait_for(pattern, position).end()

    def fail(self, problem):
        sys.exit(f"{self.text()[-3000:]}\nFAILED: {problem}")


def pattern_of(line):
    def of_part(part):
        alternatives = (other for shown, other in VARYING.items() if re.fullmatch(shown, part))
        return next(alternatives, re.escape(part))

    return "".join(map(of_part, re.split(f"({'|'.join(VARYING)})", line.strip())))


def follow(page, skipped, terminals):
    heading, terminal, instruction, count = None, None, "", 0
    for step in STEP.finditer(page):
        heading = step["heading"] or heading
        if heading in skipped or step["heading"]:
            continue
        comment, block = step["comment"] or "", step["block"]
        if step["language"] == "sh":
            if instruction.startswith("copied from "):
                source = terminals[instruction.removeprefix("copied from ")]
                block = source.wait_for(re.compile(pattern_of(block)))[0]
            terminal.run(block, keeps_running=instruction == "keeps running")
            instruction, count = "", count + 1
        elif step["language"] == "text":
            terminal.expect(block)
        elif comment == "keeps running" or comment.startswith("copied from "):
            instruction = comment
        elif comment == "Ctrl-C":
            terminal.wait_for(PROMPT, terminal.type("\x03"))
        elif comment == "Enter":
            terminal.type("\n")
        elif comment.startswith("terminal "):
            terminal = terminals[comment] = terminals.get(comment) or Terminal()
        else:
            sys.exit(f"FAILED: this test does not know what to do with: {step[0]}")
    return count


def main():
    (Path.home() / ".bashrc").write_text(BASHRC)
    terminals = {}
    try:
        count = follow(Path(sys.argv[1]).read_text(), sys.argv[2:], terminals)
    finally:
        for terminal in terminals.values():
            os.kill(terminal.pid, signal.SIGHUP)
    if count == 0:
        sys.exit("FAILED: the page has no commands")
    print(f"the tutorial's {count} blocks of commands print what it shows")


main()
