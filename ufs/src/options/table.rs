//! The key, default and help text of every option.

use super::OptionSpec;

/// Describes an option whose value may be shown.
const fn plain(key: &'static str, default: &'static str, help: &'static str) -> OptionSpec {
    OptionSpec {
        key,
        help,
        default,
        secret: false,
    }
}

/// Describes an option whose value must never be shown.
const fn secret(key: &'static str, default: &'static str, help: &'static str) -> OptionSpec {
    OptionSpec {
        secret: true,
        ..plain(key, default, help)
    }
}

/// Option of all stores over the network that sign requests.
const ENV_FILE: OptionSpec = plain(
    "env_file",
    "none",
    "Path of a .env file whose variables override those of the process.",
);

/// Option of GCS and Azure, which have no profiles.
const STORE_CREDENTIALS: OptionSpec = plain(
    "credentials",
    "auto",
    "Source of the credentials: static (the options), env, instance, anonymous (requests are not \
     signed) or auto (the first of these that has credentials).",
);

/// Options of a formatted volume, beside those of its store.
pub const VOLUME_OPTIONS: &[OptionSpec] = &[
    plain(
        "database",
        "the one in volume.json",
        "URL or path of the database as this host reaches it, without a password.",
    ),
    secret(
        "database_password",
        "PGPASSWORD",
        "Password for PostgreSQL.",
    ),
    plain(
        "database_password_file",
        "none",
        "Path of a file with that password.",
    ),
];

/// Options of all schemes.
pub(super) const COMMON: &[OptionSpec] = &[
    plain(
        "timeout",
        "10s",
        "Time limit for one request to the store, for one page of a listing, and for a pause \
         within a download: a duration above zero, such as 10s. Writes and other changes may take \
         three times as long.",
    ),
    plain(
        "concurrency",
        "128 to 1024, by the memory of the process",
        "Maximum number of concurrent requests to the store, 1 to 65536. Below this limit, \
         Millpond adapts the number to what the store serves best.",
    ),
    plain(
        "ufs_bandwidth",
        "unlimited",
        "Bandwidth limit of each process for reads from the store and writes to it, such as 1GB/s, \
         or unlimited.",
    ),
    plain(
        "ufs_requests",
        "unlimited",
        "Maximum requests per second from each process to the store: a whole number above zero, or \
         unlimited.",
    ),
    plain(
        "write_back",
        "off",
        "Turns on write-back: a change succeeds once the cache nodes have it, and they upload it \
         to the store later. The value is the redundancy until then: a number of copies such as 3, \
         data and parity shards such as 4+2, or off.",
    ),
    plain(
        "read_only",
        "false",
        "Refuses every change, whatever the credentials allow: true or false.",
    ),
    plain(
        "metadata",
        "the setting of each client, else ttl",
        "Freshness of cached metadata (sizes, times and listings). With strict, clients always ask \
         the store. With ttl, they ask again after metadata_ttl. With immutable, they ask again \
         only after a change through Millpond, or after `millpond fs refresh`.",
    ),
    plain(
        "metadata_ttl",
        "the setting of each client, else 1s",
        "Time for which clients cache metadata with metadata=ttl, such as 500ms, 5m or 1h. The \
         answer that a path does not exist is cached for half of this time.",
    ),
    plain(
        "stale_if_error",
        "0",
        "Time after its expiry for which cached metadata still serves while the store is down, such \
         as 10m or 7d. Readers may then get files that were replaced or deleted. Metadata that does \
         not expire needs none. It has no effect with metadata=strict.",
    ),
    plain(
        "cache_profile",
        "default",
        "Eviction policy of the cache nodes: default, dataset or pin. With default, blocks that \
         are in use stay cached. Use dataset for data that is read in every epoch and does not \
         change: nodes keep as much of it as fits, and metadata is immutable unless you set it \
         otherwise. With pin, the data of other cluster mounts never evicts this one's.",
    ),
    plain(
        "cache_writes",
        "false",
        "Also puts written files into the cache nodes before close returns: true or false. Use it \
         for checkpoints, so that other hosts read them from the cache.",
    ),
    plain(
        "shared",
        "false",
        "Makes a cluster mount a working directory for several hosts: true or false. It then \
         keeps symbolic links and modes, as with posix_attributes=full.",
    ),
    plain(
        "copy_on_link",
        "false",
        "Imitates hard links in a store that has none, as Lance and zarr need: true or false. \
         Linking to a small file that the mount has just written then stores a copy. The link \
         fails if the new name exists.",
    ),
    plain(
        "prefetch_models",
        "true",
        "Fetches a whole model, with its next shards, once a program reads its tensors, and a \
         whole file that is read in no order: true or false. Set it to false if the store bills \
         bytes and programs read only a part of each.",
    ),
    plain(
        "hedge_budget",
        "0.5%",
        "Limits how much a client reads directly from the store when a cache node is slow but \
         still delivers. The value is a share of the bytes that the client gets from nodes, such \
         as 5%. With none, the client waits for the node. With unlimited, it uses the faster \
         source.",
    ),
    plain(
        "cache_ttl",
        "no limit",
        "Time after which cache nodes evict a block, counted from when they cached it, such as \
         90s, 5m, 1h or 7d.",
    ),
    plain(
        "cache_quota",
        "no limit",
        "Maximum cache space that this cluster mount may use on all cache nodes together, such as 500GiB \
         or 2TB.",
    ),
    plain(
        "cache_idle",
        "no limit",
        "Cache nodes evict a file that nobody has read for this time, such as 12h or 7d. Pinned \
         files stay.",
    ),
    plain(
        "cache_restore",
        "true",
        "With true, the cluster loads again what it has lost of a `millpond load --pin`. That \
         costs requests to the store. With false, it only reports the loss.",
    ),
    plain(
        "load_schedule",
        "none",
        "Warms up the cache on a schedule. A load job starts at once, and then repeats at an \
         interval such as 6h, or daily at a UTC time such as 02:30.",
    ),
    plain(
        "load_path",
        "the whole cluster mount",
        "Directory below the cluster mount that `load_schedule` loads.",
    ),
    plain(
        "price_per_1000_reads",
        "the cloud's list price",
        "Price of 1,000 read requests, such as 0.0004, for `millpond top` and `report`.",
    ),
    plain(
        "price_per_1000_lists",
        "the cloud's list price",
        "Price of 1,000 requests that list or look up metadata, such as 0.005, for \
         `millpond top` and `report`.",
    ),
    plain(
        "price_per_1000_writes",
        "the cloud's list price",
        "Price of 1,000 write requests, such as 0.005, for `millpond top` and `report`.",
    ),
    plain(
        "price_per_gb",
        "none",
        "Price of reading 1 GB (10^9 bytes) from the store, such as 0.09, for \
         `millpond top` and `report`.",
    ),
    plain(
        "nodes_only",
        "false",
        "Gives the store's credentials only to the cache nodes: true or false. Clients then access \
         the store through the nodes.",
    ),
    plain(
        "anonymous_read",
        "false",
        "Lets everybody who reaches a gateway read and list the cluster mount without an access key: true \
         or false.",
    ),
];

/// Options that change the form in which any store keeps files.
pub(super) const ENCODING: &[OptionSpec] = &[
    plain(
        "encryption",
        "none",
        "Encrypts file contents before they reach the store. The value is the path of a keyset \
         file from `millpond keys create`. Every node and client that accesses the store needs \
         that file.",
    ),
    plain(
        "encrypt_names",
        "false",
        "With encryption, also encrypts file names and the targets of symbolic links: true or \
         false. A name may then have at most 175 bytes.",
    ),
    plain(
        "bind_to",
        "name",
        "Prevents encrypted objects from being swapped in the store: name, path or nothing. With \
         name, a file can only be decrypted under its own file name. With path, it also needs its \
         own directory. With nothing, it can be decrypted anywhere. A rename that changes the \
         bound name or path rewrites the file.",
    ),
    plain(
        "compression",
        "none",
        "Compresses files in the seekable format of Zstandard, if that makes them smaller: zstd or \
         none. Finding a file's size then takes one or two small reads, also for each file of a \
         listing.",
    ),
];

/// Options that slow down any store, for measurements.
pub(super) const SHAPE: &[OptionSpec] = &[
    plain(
        "shape",
        "none",
        "Simulates a slower store, for benchmarks: none, s3-same-region, s3-cross-region or \
         s3-express. The options shape.* change single values of this preset.",
    ),
    plain(
        "shape.latency",
        "the value of the preset",
        "Median time to the first byte of a request, such as 30ms.",
    ),
    plain(
        "shape.latency_p99",
        "the value of the preset, scaled with shape.latency",
        "Time to the first byte that 99 % of the requests do not exceed, such as 200ms; at least \
         shape.latency.",
    ),
    plain(
        "shape.stream_bandwidth",
        "the value of the preset",
        "Bandwidth limit of each single read or write, such as 85MB/s, or unlimited.",
    ),
    plain(
        "shape.total_bandwidth",
        "the value of the preset",
        "Bandwidth limit of all reads and writes of a process together, such as 1GB/s, or \
         unlimited.",
    ),
    plain(
        "shape.request_rate",
        "the value of the preset",
        "Maximum requests per second of a process: a whole number above zero, or unlimited. \
         Requests beyond it fail as throttled.",
    ),
    plain(
        "shape.error_rate",
        "the value of the preset",
        "Share of requests that fail, 0 to 1.",
    ),
    plain(
        "shape.seed",
        "1",
        "Seed of the latencies and failures: a whole number. Equal seeds give equal sequences.",
    ),
];

/// Options of all stores over the network.
pub(super) const NETWORK: &[OptionSpec] = &[
    plain(
        "max_retries",
        "3, and no limit for changes",
        "Maximum number of retries of a failed request, 0 to 100. Retries of a read also stop \
         after half of the option timeout. Retries of a write or another change stop after nearly \
         three times that timeout.",
    ),
    plain(
        "connect_timeout",
        "3s",
        "Time limit for one attempt to connect: a duration above zero, such as 3s. It is capped at \
         a third of the option timeout.",
    ),
    plain(
        "allow_http",
        "true if the endpoint or URI begins with http://",
        "Allows connections without TLS: true or false.",
    ),
];

/// Options of all object stores, the memory store included.
pub(super) const KEYED: &[OptionSpec] = &[
    plain(
        "page_size",
        "1000",
        "Number of entries that each listing request asks for, 1 to 1000.",
    ),
    plain(
        "flat_listing",
        "true",
        "Speeds up listing a tree of many small directories, by listing all its keys without a \
         delimiter: true or false. Set it to false for an S3 server on top of a file system, if \
         that has empty directories.",
    ),
    plain(
        "list_from_any_key",
        "true for AWS, Google and Azure",
        "Lets a listing begin at any key, so that the parts of a large tree are listed side by \
         side: true or false. Set it only for a server that sorts keys and treats start-after \
         exactly as S3 does. MinIO and SeaweedFS do not, and would hide files.",
    ),
    plain(
        "posix_attributes",
        "off, or full with shared=true",
        "Keeps permissions, owners, times, extended attributes and symbolic links in the objects' \
         user metadata, as s3fs does: off, read or full. With read, they are shown, which costs \
         one more request for each stat and each listed file. With full, they can also be changed, \
         which copies the object onto itself.",
    ),
    plain(
        "directories",
        "markers",
        "Decides whether a directory remains after its last file is deleted: markers or implicit. \
         With markers, it remains as an empty marker object, which costs one more listing for each \
         deletion. With implicit, it disappears, unless it was explicitly created as a directory.",
    ),
    plain(
        "content_type",
        "extension",
        "Content-Type of new objects: extension (guessed from the name) or none (the store \
         chooses). Changed objects keep theirs.",
    ),
];

pub(super) const S3: &[OptionSpec] = &[
    plain(
        "endpoint",
        "AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, that of the profile, else AWS",
        "URL of an S3-compatible store, such as http://host:9000.",
    ),
    plain(
        "region",
        "AWS_REGION, AWS_DEFAULT_REGION, that of the profile, else us-east-1",
        "Region of the bucket, such as eu-west-1. Without this option, Millpond switches to the \
         right region if the store reports another one.",
    ),
    plain(
        "path_style",
        "s3.addressing_style of the profile, else true if an endpoint is set or the name of the bucket cannot be part of a host name",
        "Uses path-style URLs, which have the bucket in the path instead of the host name: true or \
         false.",
    ),
    plain(
        "virtual_hosted_style_request",
        "the opposite of path_style",
        "Opposite of path_style, under the name that other tools use: true or false. path_style \
         overrides it.",
    ),
    plain(
        "credentials",
        "auto",
        "Source of the credentials: static (the options), env, profile, instance, anonymous \
         (requests are not signed) or auto (the first of these that has credentials).",
    ),
    plain(
        "access_key_id",
        "none",
        "Access key id, together with secret_access_key.",
    ),
    secret(
        "secret_access_key",
        "none",
        "Secret access key, together with access_key_id.",
    ),
    secret("session_token", "none", "Session token of temporary keys."),
    plain(
        "profile",
        "AWS_PROFILE, else default",
        "AWS profile in ~/.aws/credentials and ~/.aws/config. It may hold keys, or get them from a \
         credential process, an SSO login or a role.",
    ),
    plain(
        "checksum",
        "crc32c",
        "Checksum that the store verifies for all written data: crc32c, or none for a store that \
         refuses it.",
    ),
    plain(
        "unsigned_payload",
        "auto",
        "Leaves uploaded data out of the request signature, which saves computing its SHA-256: \
         auto, true or false. With auto, this happens over HTTPS if a checksum is sent with the \
         data. With true, it also happens over HTTP. If the store refuses such requests, Millpond \
         signs the data.",
    ),
    plain(
        "request_payer",
        "false",
        "Agrees to pay for requests to a Requester Pays bucket: true or false.",
    ),
    plain(
        "server_side_encryption",
        "aws:kms with kms_key_id, else the default of the bucket",
        "Server-side encryption (SSE) to request for new objects: AES256, aws:kms or aws:kms:dsse. \
         An object that is changed or renamed keeps its KMS key.",
    ),
    plain(
        "kms_key_id",
        "the default of the bucket",
        "Id, ARN or alias of the KMS key for new objects.",
    ),
    ENV_FILE,
];

pub(super) const GCS: &[OptionSpec] = &[
    plain(
        "endpoint",
        "https://storage.googleapis.com",
        "URL of the store or of an emulator, such as http://host:4443.",
    ),
    STORE_CREDENTIALS,
    plain(
        "service_account_file",
        "GOOGLE_SERVICE_ACCOUNT or GOOGLE_APPLICATION_CREDENTIALS",
        "Path of a Google key file: for a service account, a gcloud login, or workload identity \
         federation.",
    ),
    secret(
        "service_account_key",
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        "Content of a key file (JSON), in place of service_account_file.",
    ),
    plain(
        "user_project",
        "none",
        "Project that is billed for requests to a Requester Pays bucket.",
    ),
    ENV_FILE,
];

pub(super) const AZURE: &[OptionSpec] = &[
    plain(
        "endpoint",
        "https://ACCOUNT.blob.core.windows.net",
        "URL of the blob service or of an emulator, such as http://host:10000/ACCOUNT.",
    ),
    plain(
        "account",
        "that of the URI, else AZURE_STORAGE_ACCOUNT_NAME",
        "Name of the storage account.",
    ),
    STORE_CREDENTIALS,
    secret(
        "access_key",
        "AZURE_STORAGE_ACCOUNT_KEY",
        "Access key of the account (Base64).",
    ),
    secret(
        "sas_token",
        "AZURE_STORAGE_SAS_TOKEN",
        "Shared access signature, in the form of a URL query.",
    ),
    plain(
        "tenant_id",
        "AZURE_TENANT_ID",
        "Tenant of a service principal.",
    ),
    plain(
        "client_id",
        "AZURE_CLIENT_ID",
        "Client id of a service principal, or of a user-assigned managed identity.",
    ),
    secret(
        "client_secret",
        "AZURE_CLIENT_SECRET",
        "Secret of a service principal.",
    ),
    plain(
        "federated_token_file",
        "AZURE_FEDERATED_TOKEN_FILE",
        "Path of the token file of a workload identity.",
    ),
    plain(
        "use_emulator",
        "false",
        "Connects to the Azurite emulator: true or false.",
    ),
    ENV_FILE,
];

pub(super) const LOCAL: &[OptionSpec] = &[plain(
    "gateway_sync",
    "true",
    "Makes gateways flush each change to the disk before they acknowledge it: true or false. Use \
     false only for scratch data.",
)];

pub(super) const ERASURE: &[OptionSpec] = &[
    plain(
        "disks",
        "those that this user gave to millpond format",
        "Absolute paths of the store's directories, separated by commas, in any order.",
    ),
    plain(
        "heal",
        "true",
        "Repairs damaged data, rebuilds disks and verifies all data (a scrub) in the background: \
         true or false.",
    ),
    plain(
        "scrub_interval",
        "30d",
        "Time from the end of a scrub, which verifies all shards, to the start of the next.",
    ),
    plain(
        "scrub_bandwidth",
        "50MB/s",
        "Maximum rate at which a scrub verifies objects, in bytes per second, or unlimited.",
    ),
];

pub(super) const HTTP: &[OptionSpec] = &[
    plain("username", "none", "User name of basic authentication."),
    secret(
        "password",
        "none",
        "Password of basic authentication, together with username.",
    ),
    secret(
        "bearer_token",
        "none",
        "Token to send in the header Authorization: Bearer, instead of username and password.",
    ),
];

pub(super) const HUB: &[OptionSpec] = &[
    plain(
        "endpoint",
        "https://huggingface.co",
        "URL of the Hugging Face Hub, or of a mirror.",
    ),
    secret(
        "bearer_token",
        "HF_TOKEN",
        "Hugging Face access token with which the cache is filled. Gated and private models need \
         one.",
    ),
    plain(
        "credentials",
        "auto",
        "Source of the token: static (only bearer_token), anonymous (no token) or auto \
         (bearer_token, else HF_TOKEN).",
    ),
    plain(
        "hub_rights",
        "false",
        "Lets the hub decide who may read what through a gateway: true or false. With true, users \
         need no access key, and get what the hub allows their own Hugging Face token. Without a \
         token, they get public repositories.",
    ),
];
