# Shows the mount of compose.yaml on the host, as HOST_MOUNT/data:
#
#   HOST_MOUNT=/srv/millpond docker compose -f deploy/compose.yaml -f deploy/compose/host-mount.yaml up --detach --wait
#
# It needs a Linux host on which HOST_MOUNT is on a shared mount, as everything is under systemd.
services:
  mount:
    volumes:
      - type: bind
        source: ${HOST_MOUNT:?name a directory of the host, such as /srv/millpond}
        target: /mnt
        bind: {propagation: rshared, create_host_path: true}
