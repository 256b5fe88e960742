"""`millpond fs mv`, `cp`, `rm` and `sync`. Their oracle is the shell with GNU's commands."""

import subprocess

from testkit.processes import program

from steps import Step
from ways.copying import Copying, Paths, is_pattern

# All sources must exist at first. By the manual, a target is a directory if it ends with a slash or gets several.
INTO = 'stat "$@"; if [[ ! -d $to && ($to == */ || $# -gt 1) ]]; then mkdir "$to"; fi; '
# The manual leaves open which file stays when directories are merged. After a failure, only bytes are compared.
UNLESS_MERGED = '; [ -z "$(basename -a "$@" | sort | uniq -d)" ]'
SCRIPTS = {
    "fs.mv": INTO + 'mv $flags "$@" "$to"',
    "fs.cp": INTO + 'cp $flags "$@" "$to"' + UNLESS_MERGED,
    "fs.rm": 'rm $flags "$@"',
    "fs.sync": 'cp -r "$1/." copy; mkdir -p "$to"; [ -z "$flags" ] || rm -rf "$to"/*; cp -r copy/. "$to"',
}


def error_of(*command: object, **settings: object) -> str:
    words = ["env", *(f"{name}={value}" for name, value in settings.items()), *map(str, command)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False)
    return " ".join([*done.stderr.split(), f"(status {done.returncode})"]) if done.returncode else ""


class FsCommands(Copying):
    def choose_command(self, paths: Paths) -> Step:
        choose = paths.random.choice
        source = paths.sources()
        target = paths.target(source)
        match choose(["mv", "mv", "mv", "cp", "cp", "cp", "sync", "sync", "rm"]):
            case "mv":
                return Step("tool", "fs.mv", path=source, target=target, flags=choose(["", "", "", "no-clobber"]))
            case "cp":
                return Step("tool", "fs.cp", path=source, target=target, flags=choose(["", "recursive", "recursive"]))
            case "sync":
                source, target = paths.path(("",)), paths.path(("",))
                return Step("tool", "fs.sync", path=source, target=target, flags=choose(["", "delete"]))
        return Step("tool", "fs.rm", path=source, flags=choose(["", "recursive"]))

    def call(self, step: Step, name: str) -> str:
        roots = {"r": "/r", "s": "s3://data/r", "o": "/o", "l": f"file://{self.directory}/l"}
        paths = [*step.path.split(","), *filter(None, [step.target])]
        words = [f"{roots[path[0]]}/{name}{path[1:]}" for path in paths]
        words += [f"--{step.flags}"] if step.flags else []
        is_outside = any(path[0] == "s" for path in paths)
        if is_outside:
            words += [f"--option={key}={value}" for key, value in self.cluster.store.options.items()]
        error = error_of(program("millpond"), *step.verb.split("."), *words, MILLPOND_COORDINATOR=self.cluster.address)
        if is_outside:
            self.cluster.millpond("fs", "refresh", "-r", f"/r/{name}")
        return error

    def call_oracle(self, step: Step) -> str:
        # By the manual, a slash at the end of a source of a copy has no effect.
        paths = [path.rstrip("/") if step.target and not is_pattern(path) else path for path in step.path.split(",")]
        script = f"trap 'rm -rf copy' EXIT; cd {self.oracle}; set -- {' '.join(paths)}; {SCRIPTS[step.verb]}"
        flags = step.flags and f"--{step.flags}"
        return error_of("bash", "-e", "-O", "globstar", "-c", script, to=step.target, flags=flags, LC_ALL="C")
