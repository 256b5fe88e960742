"""The file systems that fsspec finds for ``millpond://`` and ``millpond+s3://``, ``+gs://`` and ``+az://``.

>>> import fsspec
>>> with fsspec.open(f"{url}/table.csv", "w") as file:
...     print("a,b", file=file)
>>> fs, path = fsspec.url_to_fs(f"{url}/table.csv")
>>> fs.cat(path), fs.size(path)
(b'a,b\\n', 4)
"""

from millpond.fsspec._async_file import AsyncFile
from millpond.fsspec._protocols import AzureFileSystem, GcsFileSystem, MillpondFileSystem, S3FileSystem

__all__ = ["AsyncFile", "AzureFileSystem", "GcsFileSystem", "MillpondFileSystem", "S3FileSystem"]
