"""Mounts of stores that others wrote."""

from servers import LakeCluster
from testkit.processes import run
from testkit.stores import start_azurite, start_seaweedfs


def mount_seaweedfs(cluster: LakeCluster) -> str:
    """Starts SeaweedFS, and returns the URL of a bucket of it."""
    options = start_seaweedfs(cluster.cleanup, cluster.dir / "weed", "test", "secret")
    url = options["endpoint"]
    run("rclone", "mkdir", f":s3,provider=Other,access_key_id=test,secret_access_key=secret,endpoint='{url}':bucket")
    return cluster.add_store("seaweedfs", "s3://bucket", **options)


def mount_azurite(cluster: LakeCluster) -> str:
    """Starts an emulator of Azure, and returns the URL of a container of it."""
    return cluster.add_store("azure", "az://blobs", **start_azurite(cluster.cleanup, cluster.dir / "azure"))
