#!/usr/bin/env python3
"""Compares our allocator and our TLS records with the libraries: `bench/trial.py BIN [ROUNDS]`.

Each variant gets a new node and mount in each round. CPU time and memory are those of the two together.
"""
import os, random, shutil, statistics, subprocess as sp, sys, tempfile, time
from concurrent.futures import ThreadPoolExecutor

JEMALLOC = "/usr/lib/x86_64-linux-gnu/libjemalloc.so.2"
VARIANTS = {
    "ours": {},
    "glibc": {"TRIAL_ALLOCATOR": "untuned"},
    "jemalloc": {"TRIAL_ALLOCATOR": "untuned", "LD_PRELOAD": JEMALLOC},
    "rustls": {"TRIAL_RUSTLS": "131072"},
    "rustls+glibc": {"TRIAL_RUSTLS": "131072", "TRIAL_ALLOCATOR": "untuned"},
}
if not os.environ.get("IN_OWN_NET"):
    os.execvpe("unshare", ["unshare", "-nm", sys.executable, *sys.argv], {**os.environ, "IN_OWN_NET": "1"})
sp.run(["ip", "link", "set", "lo", "up", "mtu", "1500"], check=True)
BIN, ROUNDS, WORK = os.path.abspath(sys.argv[1]), int((sys.argv[2:] or [5])[0]), tempfile.mkdtemp()
os.environ.update(HOME=WORK, AWS_EC2_METADATA_DISABLED="true")
started = []


def start(*command, env={}, **more):
    started.append(sp.Popen(command, env={**os.environ, **env}, stderr=open(f"{WORK}/log", "a"), **{"stdout": sp.DEVNULL, **more}))
    return started[-1]


def stop(count):
    while len(started) > count:
        process = started.pop()
        process.kill()
        process.wait()


def millpond(*args):
    return sp.run([f"{BIN}/millpond", *args], capture_output=True)


def until(test):
    for _ in range(600):
        if test():
            return
        time.sleep(0.05)
    sys.exit(open(f"{WORK}/log").read()[-2000:])


def cpu(pids):
    return sum(sum(map(int, open(f"/proc/{pid}/stat").read().rsplit(")")[1].split()[11:13])) for pid in pids) / 100


def peak_mib(pid):
    return next(int(line.split()[1]) for line in open(f"/proc/{pid}/status") if "VmHWM" in line) / 1024


def read(path):
    with open(path, "rb", 0) as file:
        buffer = bytearray(1 << 20)
        total = sum(iter(lambda: file.readinto(buffer), 0))
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return total


def one_run(env, uri, options):
    run = f"{WORK}/run"
    os.makedirs(f"{run}/m")
    start(f"{BIN}/coordinator", "--data-dir", f"{run}/c", "--admin", "none")
    until(lambda: millpond("mounts", "add", "/d", uri, *options).returncode == 0)
    node = start(f"{BIN}/cache-node", "--join", "127.0.0.1:7000", "--data-dir", f"{run}/n", "--admin", "none", "--memory", "256MiB",
                 "--disk-capacity", "4GiB", "--local-socket", "off", env=env)
    until(lambda: b'"active"' in millpond("status", "--json").stdout.lower())
    mount = start(f"{BIN}/millpond", "mount", "127.0.0.1:7000/d", f"{run}/m", "--state-dir", f"{run}/s", "--memory-limit", "256MiB",
                  "--local-socket", "off", "--transport", "tcp", env=env)
    until(lambda: os.path.exists(f"{run}/m/long"))
    pids = [node.pid, mount.pid, *(child for task in os.listdir(f"/proc/{mount.pid}/task")
                                   for child in open(f"/proc/{mount.pid}/task/{task}/children").read().split())]

    def cost(directory, passes):
        paths = [entry.path for entry in os.scandir(f"{run}/m/{directory}")]
        before, total = cpu(pids), 0
        for _ in range(passes):
            with ThreadPoolExecutor(4) as pool:
                total += sum(pool.map(read, paths))
        return (cpu(pids) - before) / total * 1e9

    figures = {"cold": cost("long", 1), "warm": cost("long", 2)}
    cost("short", 1)
    figures["short"] = cost("short", 1)
    before = cpu(pids)
    sp.run(["dd", "if=/dev/zero", f"of={run}/m/saved", "bs=1M", "count=512", "status=none"], check=True)
    figures["save"] = (cpu(pids) - before) / (512 << 20) * 1e9
    os.remove(f"{run}/m/saved")
    figures["MiB"] = sum(map(peak_mib, pids))
    sp.run(["umount", "-l", f"{run}/m"])
    stop(1)
    shutil.rmtree(run)
    return figures


try:
    _, uri, *pairs = start(f"{BIN}/millpond-s3-fixture", stdout=sp.PIPE, text=True).stdout.readline().split()
    options = [word for pair in pairs for word in ("--option", pair)]
    dice, data = random.Random(1), os.urandom(1 << 20)
    for directory, sizes in {"long": [256 << 20] * 4, "short": [dice.randrange(20 << 10, 900 << 10) for _ in range(1200)]}.items():
        os.makedirs(f"{WORK}/data/{directory}")
        for number, size in enumerate(sizes):
            open(f"{WORK}/data/{directory}/{number}", "wb").write((data * (size // len(data) + 1))[:size])
    start(f"{BIN}/coordinator", "--data-dir", f"{WORK}/c", "--admin", "none")
    until(lambda: millpond("mounts", "add", "/d", uri, *options).returncode == 0)
    for directory in ("long", "short"):
        copied = millpond("fs", "cp", "-r", f"file://{WORK}/data/{directory}", f"/d/{directory}")
        assert copied.returncode == 0, copied
    stop(1)
    shutil.rmtree(f"{WORK}/data")
    seen = {name: [] for name in VARIANTS}
    for _ in range(ROUNDS):
        for name, env in VARIANTS.items():
            seen[name].append(one_run(env, uri, options))
    print("CPU seconds per GB, and peak memory: median (least to most)")
    for name, runs in seen.items():
        cells = {key: sorted(run[key] for run in runs) for key in runs[0]}
        print(f"{name:16}", *(f"{key} {statistics.median(it):.2f} ({it[0]:.2f} to {it[-1]:.2f}) " for key, it in cells.items()))
finally:
    stop(0)
    sp.run(["umount", "-l", f"{WORK}/run/m"], capture_output=True)
    shutil.rmtree(WORK)
