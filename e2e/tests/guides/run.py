"""Follows guides on a lab's host. Usage: run.py CORTEN [GUIDE.md...]; the default is all of docs/guides.

A page's code blocks run in order, each in a new `bash -e -o pipefail`:

    indented     commands, which must succeed at the first attempt
    ```yaml      a manifest for `kubectl apply -f -`
    ```console   `$ command`, then what it prints; `...` stands for any text within a line. The command is
                 repeated until it prints that, whatever its exit code, so it must change nothing
    ```toml      settings; only the syntax is checked

Any other block is an error, unless it follows a line `<!-- not run: REASON -->`.

After each page, all images and the objects that kubectl reported as created are deleted. So no page can rely on another.
"""

import os
import re
import subprocess
import sys
import tempfile
import textwrap
import time
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# Above the guides' own timeouts, whose messages say more.
TIMEOUT_SECONDS = 180
BLOCK = re.compile(
    r"(?:^ *<!-- not run: (?P<reason>.+) -->\n+)?"
    r"(?:^ *```(?P<language>.*)\n(?P<fenced>(?:.*\n)*?) *```$|(?<=\n\n)(?P<indented>(?: {4}.*\n+)+))",
    re.MULTILINE,
)
CREATED = re.compile(r"^(\S+)/(\S+) (?:created|exposed|autoscaled|serverside-applied)$", re.MULTILINE)


class Failure(Exception):
    """A block did not do what its page says."""


def bash(script, stdin="", check=True):
    # Unlike Python's timeout, this one also ends the shell's children.
    command = ["timeout", "-v", str(TIMEOUT_SECONDS), "bash", "-e", "-o", "pipefail", "-c", script]
    done = subprocess.run(command, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if check and done.returncode:
        raise Failure(f"{script}\nexit code {done.returncode}:\n{done.stdout}")
    return done.stdout


def expect(command, promised):
    lines = [" ".join(line.split()) for line in promised.strip().splitlines()]
    if not lines:
        raise Failure(f"{command}\nshows no output: move it to an indented block")
    pattern = ".*".join(map(re.escape, "\n".join(lines).split("...")))
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        output = bash(command, check=False)
        if re.search(f"(?m)^{pattern}$", "\n".join(" ".join(line.split()) for line in output.splitlines())):
            return
        if time.monotonic() > deadline:
            raise Failure(f"{command}\nshould print:\n{promised}but prints:\n{output}")
        time.sleep(0.5)


def run_block(language, code):
    """Returns the output of the commands that may have created objects."""
    if language is None:
        return bash(code)
    if language == "yaml":
        return bash("kubectl apply -f -", code)
    if language == "console" and code.startswith("$ "):
        for step in re.split(r"(?m)^\$ ", code)[1:]:
            expect(*re.split(r"(?<!\\)\n", step, maxsplit=1))
    elif language == "toml":
        tomllib.loads(code)
    else:
        raise Failure(f"cannot run this block: see {__file__}")
    return ""


def clean_up(output):
    created = CREATED.findall(output)
    # A custom resource goes with its definition, which the page may have deleted already.
    groups = {name.partition(".")[2] for kind, name in created if kind.startswith("customresourcedefinition.")}
    objects = " ".join(f"{kind}/{name}" for kind, name in created if kind.partition(".")[2] not in groups)
    if objects:
        # kubectl does not print an object's namespace.
        for namespace in ["default", "kube-system"]:
            bash(f"kubectl -n {namespace} delete --ignore-not-found {objects}")
        bash("kubectl delete persistentvolumes -l local.corten.dev/node")
        expect("kubectl get pods,persistentvolumes -A", "No resources found")
    for line in bash("corten image list").splitlines()[1:]:
        expect(f"corten image remove {line.split()[-1]}", "removed ...")


def follow(guide):
    text, output = guide.read_text() + "\n", ""
    for block in BLOCK.finditer(text):
        line = text.count("\n", 0, block.start()) + 1
        if block["reason"]:
            print(f"{guide.name}:{line}: not run: {block['reason']}", flush=True)
            continue
        try:
            output += run_block(block["language"], textwrap.dedent(block["indented"] or block["fenced"]))
        except (Failure, tomllib.TOMLDecodeError) as error:
            sys.exit(f"{guide}:{line}: {error}\n{bash('kubectl get pods,events -A', check=False)}")
    clean_up(output)


def main():
    corten, *guides = (Path(argument).absolute() for argument in sys.argv[1:])
    os.environ.update(PATH=f"{corten.parent}:{os.environ['PATH']}", no_proxy="*", NO_PROXY="*")
    os.environ["KUBECONFIG"] = bash("corten kubeconfig").strip()
    bash("kubectl wait --for=create serviceaccount/default --timeout=2m")
    for guide in guides or sorted((ROOT / "docs/guides").iterdir()):
        began = time.monotonic()
        # It looks like the repository's root, and takes the files that the page writes.
        with tempfile.TemporaryDirectory() as directory:
            os.chdir(directory)
            for name in ["examples", "xtask", "e2e", "Cargo.lock"]:
                Path(name).symlink_to(ROOT / name)
            os.environ["KUBECACHEDIR"] = f"{directory}/kubectl-cache"
            follow(guide)
            os.chdir(ROOT)
        print(f"{guide.name}: passed in {time.monotonic() - began:.1f} s", flush=True)


if __name__ == "__main__":
    main()
