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
    "Source of the keys: static (the options), env, instance, anonymous (requests are not \
     signed) or auto (the first of these that has keys).",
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
        "Longest time for one call, one page of a listing or one pause within a read: a duration \
         above zero such as 10s. Changes may take three times as long.",
    ),
    plain(
        "concurrency",
        "128",
        "Most calls in flight at the store at once, 1 to 65536. The mount adapts the number to \
         what the store serves best.",
    ),
    plain(
        "ufs_bandwidth",
        "unlimited",
        "Most bytes per second that each process reads from the store and writes to it, such as \
         1GB/s, or unlimited.",
    ),
    plain(
        "ufs_requests",
        "unlimited",
        "Most requests per second that each process sends to the store: a whole number above zero, \
         or unlimited.",
    ),
    plain(
        "write_back",
        "off",
        "Acknowledges changes when cache nodes have them, and ships them to the store later: a \
         number of copies such as 3, data and parity shards such as 4+2, or off.",
    ),
    plain(
        "read_only",
        "false",
        "Refuses every change, whatever the credentials allow: true or false.",
    ),
    plain(
        "metadata",
        "the setting of each client, else ttl",
        "How long clients trust attributes and listings: strict (not at all), ttl (for \
         metadata_ttl) or immutable (until a change is announced).",
    ),
    plain(
        "metadata_ttl",
        "the setting of each client, else 1s",
        "Time for which clients trust attributes and listings in mode ttl, such as 500ms, 5m or \
         1h. They trust that a path does not exist for half of it.",
    ),
    plain(
        "stale_if_error",
        "24h",
        "Time beyond their lifetime for which the last known attributes and listings are used \
         while the store cannot be reached, so that cached files stay readable: such as 10m or \
         7d, or 0 for never. Mode strict never uses them.",
    ),
    plain(
        "cache_profile",
        "default",
        "How cache nodes treat the data: default (blocks in use stay), dataset (for data that is \
         read repeatedly and does not change: nodes keep as much as fits, and metadata is \
         immutable unless set otherwise) or pin (blocks of other mounts never evict these).",
    ),
    plain(
        "cache_writes",
        "false",
        "Stores written data in the cache nodes too before close returns, so that other hosts read \
         it from there, as for checkpoints: true or false.",
    ),
    plain(
        "copy_on_link",
        "false",
        "In a store without hard links, a link to a small file that the mount has just written \
         stores a copy, unless the name exists. Lance and zarr need that: true or false.",
    ),
    plain(
        "hedge_budget",
        "0.5%",
        "Most that a client reads from the store in place of cache nodes that are slow but make \
         progress, as a share of the bytes that nodes deliver to it: such as 5%, none (it waits \
         for them) or unlimited (it takes the faster source).",
    ),
    plain(
        "cache_ttl",
        "no limit",
        "Time after which cache nodes drop a block, counted from when they got it, such as 90s, \
         5m, 1h or 7d.",
    ),
    plain(
        "cache_quota",
        "no limit",
        "Most bytes of the mount that all cache nodes keep together, such as 500GiB or 2TB.",
    ),
    plain(
        "cache_idle",
        "no limit",
        "Time after which cache nodes drop the unpinned blocks of a file that nobody has read, such as 12h or 7d.",
    ),
    plain(
        "load_schedule",
        "none",
        "Loads the mount at once, and again after an interval such as 6h, or daily at a time in UTC such as 02:30.",
    ),
    plain(
        "load_path",
        "the whole mount",
        "Directory below the mount that `load_schedule` loads.",
    ),
    plain(
        "price_per_1000_reads",
        "none",
        "Price of 1,000 requests that read, such as 0.0004.",
    ),
    plain(
        "price_per_1000_lists",
        "none",
        "Price of 1,000 requests that list or look up names, such as 0.005.",
    ),
    plain(
        "price_per_1000_writes",
        "none",
        "Price of 1,000 requests that write, such as 0.005.",
    ),
    plain(
        "price_per_gb",
        "none",
        "Price of 10^9 bytes that are read from the store, such as 0.09.",
    ),
    plain(
        "nodes_only",
        "false",
        "Gives the credentials to the cache nodes alone, through which clients then reach the \
         store: true or false.",
    ),
    plain(
        "anonymous_read",
        "false",
        "Lets everybody who reaches a gateway read and list the mount without an access key: true \
         or false.",
    ),
];

/// Options that change the form in which any store keeps files.
pub(super) const ENCODING: &[OptionSpec] = &[
    plain(
        "encryption",
        "none",
        "Path of a keyset file from millpond keys create, with which contents are encrypted before \
         they reach the store. Every node and client that accesses the store needs the file.",
    ),
    plain(
        "encrypt_names",
        "false",
        "Encrypts names and the targets of links too, which limits a name to 175 bytes: true or \
         false.",
    ),
    plain(
        "bind_to",
        "name",
        "Part of its path at which an encrypted file is readable, so that objects cannot be swapped \
         in the store: name, path or nothing. A rename that changes this part rewrites the file.",
    ),
    plain(
        "compression",
        "none",
        "Compresses the files that get smaller by it, in the seekable format of Zstandard: zstd or \
         none. The size of each file then costs one or two small reads, also in listings.",
    ),
];

/// Options that slow down any store, for measurements.
pub(super) const SHAPE: &[OptionSpec] = &[
    plain(
        "shape",
        "none",
        "Makes the store as slow as another one, for measurements: none, s3-same-region, \
         s3-cross-region or s3-express. The options shape.* change single values of this preset.",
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
        "Most bytes per second of each read or write, such as 85MB/s, or unlimited.",
    ),
    plain(
        "shape.total_bandwidth",
        "the value of the preset",
        "Most bytes per second of all reads and writes of a process together, such as 1GB/s, or \
         unlimited.",
    ),
    plain(
        "shape.request_rate",
        "the value of the preset",
        "Most requests per second of a process: a whole number above zero, or unlimited. Requests \
         beyond it fail as busy.",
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
        "Most times that a failed request is sent again, 0 to 100. Reads are repeated for half of \
         the timeout, changes for nearly three times the timeout.",
    ),
    plain(
        "connect_timeout",
        "3s",
        "Longest time for one attempt to connect: a duration above zero such as 3s, of which at \
         most a third of timeout is used.",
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
        "Names that one request of a listing asks for, 1 to 1000.",
    ),
    plain(
        "flat_listing",
        "true",
        "Lists a tree of many small directories without a delimiter: true or false. Turn it off for \
         a server whose directories are real, if it has empty ones or sorts directory by directory.",
    ),
    plain(
        "posix_attributes",
        "off",
        "Modes, owners, times, extended attributes and symbolic links, kept in user metadata as \
         s3fs does: off, read (one more request for each stat and each listed name) or full (they \
         can be changed too, which copies the object onto itself).",
    ),
    plain(
        "directories",
        "markers",
        "Fate of a directory whose last file is removed: markers (it stays as an empty object, for \
         one more listing at each removal) or implicit (it goes too, unless it was created as a \
         directory).",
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
        "Region of the bucket, such as eu-west-1. Without this option, Millpond goes to the \
         region that the store names.",
    ),
    plain(
        "path_style",
        "s3.addressing_style of the profile, else true if an endpoint is set or the name of the bucket cannot be part of a host name",
        "Puts the bucket into the path of URLs and not into the host name: true or false.",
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
        "Source of the keys: static (the options), env, profile, instance, anonymous (requests are \
         not signed) or auto (the first of these that has keys).",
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
        "Profile in ~/.aws/credentials and ~/.aws/config that has keys, or names a program, an SSO \
         login or a role that gives them.",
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
        "Leaves written data out of the signature, which saves a SHA-256 of all bytes: auto (over \
         HTTPS, if a checksum is sent with the data), true (also over HTTP) or false. A store that \
         refuses this gets signed data.",
    ),
    plain(
        "request_payer",
        "false",
        "Accepts the costs of requests to a bucket whose requesters pay: true or false.",
    ),
    plain(
        "server_side_encryption",
        "aws:kms with kms_key_id, else the default of the bucket",
        "Encryption by the store that new objects ask for: AES256, aws:kms or aws:kms:dsse. An \
         object that is changed or renamed keeps its KMS key.",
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
        "Path of a key file: that of a service account, of a gcloud login, or of an identity of \
         another provider.",
    ),
    secret(
        "service_account_key",
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        "Content of a key file (JSON), in place of service_account_file.",
    ),
    plain(
        "user_project",
        "none",
        "Project that pays for requests to a bucket whose requesters pay.",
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
        "Client id of a service principal, or of a managed identity that the user assigned.",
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
    "Gateways flush each change to the disk before they answer: true, or false for scratch data.",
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
        "Repairs shards, rebuilds disks and scrubs in the background: true or false.",
    ),
    plain(
        "scrub_interval",
        "30d",
        "Time from the end of a scrub, which verifies all shards, to the start of the next.",
    ),
    plain(
        "scrub_bandwidth",
        "50MB/s",
        "Most bytes of objects per second that the scrub verifies, or unlimited.",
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
        "Token of the header Authorization: Bearer, in place of username and password.",
    ),
];

pub(super) const HUB: &[OptionSpec] = &[
    plain("endpoint", "https://huggingface.co", "URL of the hub."),
    secret("bearer_token", "HF_TOKEN", "Access token."),
    plain(
        "credentials",
        "auto",
        "Source of the token: static (the option), anonymous or auto.",
    ),
    plain(
        "hub_rights",
        "false",
        "Gateways serve everybody what the hub allows them: true or false.",
    ),
];
