#!/usr/bin/env bash
# The first process of a test host, which has namespaces of its own: runs containerd and the kubelet, with the
# settings in the working directory.
#
#   host.sh NAME IMAGES
set -euo pipefail

hostname "$1"
mount -t tmpfs run /run
for place in var/lib var/log mnt; do
    mkdir -p "$place"
    mount --bind "$place" "/$place"
done

# Mounted again, each hierarchy begins at the control group of this host.
umount -R /sys/fs/cgroup
mount -t tmpfs cgroup /sys/fs/cgroup
for controller in cpu cpuacct cpuset memory devices freezer pids blkio; do
    hierarchy=$(grep -E "[:,]${controller}[:,]" /proc/self/cgroup | cut -d: -f2)
    mkdir "/sys/fs/cgroup/$controller"
    mount -t cgroup -o "$hierarchy" cgroup "/sys/fs/cgroup/$controller"
done

# The kubelet sets these, and they hold for the whole machine. Here it changes copies.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_max{keys,bytes}; do
    copy=/run/${setting//\//.}
    cat "/proc/sys/$setting" >"$copy"
    mount --bind "$copy" "/proc/sys/$setting"
done
mount --make-rshared /

echo "waiting for the network"
until ip route | grep -q ^default; do sleep 0.1; done

containerd --config containerd.toml &>containerd.log &
until ctr version &>/dev/null; do sleep 0.1; done
ctr --namespace k8s.io images import "$2"
kubelet --config kubelet.json --kubeconfig kubeconfig &>kubelet.log &
wait
