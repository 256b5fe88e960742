#!/usr/bin/env bash
# Writes dashboard.png beside this script: starts a cluster with three nodes, reads sample data, and has Chromium take a picture.
# The programs are in MILLPOND_BIN_DIR, by default target/debug. It needs root, because it runs in a network namespace of its own.
set -euo pipefail
[ "${1:-}" = --inside ] || exec unshare --net "$0" --inside
ip link set lo up

images=$(cd "$(dirname "$0")" && pwd)
export PATH=${MILLPOND_BIN_DIR:-$images/../../target/debug}:$PATH
work=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -rf "$work"' EXIT

# Starts a server, and waits for its line `ready`.
start() {
    local name=$1
    shift
    "$@" --data-dir "$work/$name" >"$work/$name.out" 2>"$work/$name.log" &
    until grep -qs ^ready "$work/$name.out"; do
        kill -0 $! || { cat "$work/$name.log"; exit 1; }
        sleep 0.2
    done
}

start coordinator coordinator
for n in 1 2 3; do
    start "node-$n" cache-node --join localhost --listen "127.0.0.1:71${n}0" --admin none --zone "rack-$n" \
        --memory 192MiB --disk-capacity 256MiB
done

mkdir "$work"/{images,models}
for n in {1..24}; do head -c 8M /dev/urandom >"$work/images/$n.tar"; done
head -c 64M /dev/urandom >"$work/models/model.pt"
millpond mounts add /images "file://$work/images" --option cache_profile=dataset
millpond mounts add /models "file://$work/models" --option cache_profile=pin
millpond load /models --wait
# Each round reads one more file, so that the graphs show misses too.
files=(/models/model.pt)
while [ "$SECONDS" -lt 115 ]; do
    [ "${#files[@]}" -gt 24 ] || files+=("/images/${#files[@]}.tar")
    millpond fs cat "${files[@]}" >/dev/null
    sleep 1
done
for _ in {1..9}; do again+=("${files[@]}"); done
millpond fs cat "${again[@]}" >/dev/null &
sleep 1

chromium --headless --no-sandbox --disable-gpu --disable-background-networking --no-first-run --hide-scrollbars \
    --user-data-dir="$work/chromium" --window-size=1200,1410 --virtual-time-budget=3000 \
    --screenshot="$images/dashboard.png" http://127.0.0.1:7001/
