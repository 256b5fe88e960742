-- The tables of format 1. Times and durations are nanoseconds, times since the Unix epoch.
-- PostgreSQL gets them with its own names of types.

-- Processes that have the volume open.
CREATE TABLE sessions (
    id          BIGINT PRIMARY KEY,
    host        TEXT   NOT NULL,
    process     BIGINT NOT NULL,
    heartbeat   BIGINT NOT NULL
) WITHOUT ROWID;

-- Exactly one row.
CREATE TABLE volume (
    id              TEXT   NOT NULL,
    format          BIGINT NOT NULL,
    lease           BIGINT NOT NULL,
    retention       BIGINT NOT NULL,
    -- Zero if the worker makes no backups.
    backup_interval BIGINT NOT NULL,
    last_inode      BIGINT NOT NULL,
    created         BIGINT NOT NULL,
    -- The beginning of the last backup, which may need the garbage since then. Zero while the
    -- first one is being made.
    backed_up       BIGINT,
    worker          BIGINT REFERENCES sessions ON DELETE SET NULL,
    -- As the worker last counted them.
    inline_bytes    BIGINT NOT NULL DEFAULT 0
);

-- An inode without links stays until nobody can have it open. Its ctime is that of its removal.
CREATE TABLE inodes (
    number     BIGINT  PRIMARY KEY,
    kind       TEXT    NOT NULL CHECK (kind IN ('f', 'd', 'l', 'p', 's', 'b', 'c')),
    device     BIGINT  NOT NULL,
    mode       BIGINT  NOT NULL,
    uid        BIGINT  NOT NULL,
    gid        BIGINT  NOT NULL,
    links      BIGINT  NOT NULL CHECK (links >= 0),
    size       BIGINT  NOT NULL CHECK (size >= 0),
    atime      BIGINT  NOT NULL,
    mtime      BIGINT  NOT NULL,
    ctime      BIGINT  NOT NULL,
    generation BIGINT  NOT NULL,
    stamp      BIGINT  NOT NULL,
    -- Only releases up to 0.5.0 use it, for a file whose blocks may not have reached the disk.
    unsynced   BIGINT  NOT NULL,
    -- Counts the changes of the row, and of the inode's entries, extents and extended attributes.
    revision   BIGINT  NOT NULL,
    -- The version since which the file has only grown, and changed in `patched_blocks`.
    base_generation BIGINT NOT NULL,
    base_stamp      BIGINT NOT NULL,
    base_size       BIGINT NOT NULL,
    -- The target of a symbolic link.
    target     TEXT,
    -- The headers, user metadata and tags of an object, as JSON, and the stamp when they were set.
    headers       TEXT,
    headers_stamp BIGINT
) WITHOUT ROWID;
CREATE INDEX removed_inodes ON inodes (ctime) WHERE links = 0;

CREATE TABLE xattrs (
    inode BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    name  TEXT   NOT NULL,
    value BLOB   NOT NULL,
    PRIMARY KEY (inode, name)
);

CREATE TABLE entries (
    parent BIGINT NOT NULL REFERENCES inodes,
    name   TEXT   NOT NULL,
    inode  BIGINT NOT NULL REFERENCES inodes,
    PRIMARY KEY (parent, name)
) WITHOUT ROWID;
CREATE INDEX entries_by_inode ON entries (inode);

-- A slice is pending while it has a session, and committed after that. Its bytes are in its own
-- blocks, inline, or in a pack: a slice of one block that short slices share.
CREATE TABLE slices (
    id          BLOB   PRIMARY KEY,
    size        BIGINT NOT NULL,
    session     BIGINT REFERENCES sessions,
    pack        BLOB   REFERENCES slices,
    pack_offset BIGINT,
    -- Of a pack: the bytes that no slice has any more.
    unused      BIGINT,
    -- Of an inline slice: its time, and its bytes followed by their little-endian CRC32C.
    inlined_at  BIGINT,
    inline      BLOB
);
CREATE INDEX pending_slices ON slices (session) WHERE session IS NOT NULL;
CREATE INDEX inline_slices ON slices (inlined_at, id, size) WHERE inlined_at IS NOT NULL;
CREATE INDEX packed_slices ON slices (pack) WHERE pack IS NOT NULL;
CREATE INDEX sparse_packs ON slices (unused) WHERE unused * 2 > size;

CREATE TABLE blocks (
    slice     BLOB   NOT NULL REFERENCES slices ON DELETE CASCADE,
    number    BIGINT NOT NULL,
    size      BIGINT NOT NULL,
    -- The last known version of the object, as JSON. It saves a request before each read.
    version   TEXT   NOT NULL,
    -- A little-endian CRC32C for each 64 KiB.
    checksums BLOB   NOT NULL,
    PRIMARY KEY (slice, number)
) WITHOUT ROWID;

-- The bytes start..stop of a file are those of a slice from `skip` on, in the generations
-- added..dropped. Extents of one generation do not overlap, and bytes without one are zeros.
CREATE TABLE extents (
    inode      BIGINT NOT NULL REFERENCES inodes,
    start      BIGINT NOT NULL,
    stop       BIGINT NOT NULL CHECK (stop > start),
    slice      BLOB   NOT NULL REFERENCES slices,
    skip       BIGINT NOT NULL,
    added      BIGINT NOT NULL,
    -- Zero for those of the present generation. Generations begin at 1.
    dropped    BIGINT NOT NULL,
    dropped_at BIGINT
);
CREATE INDEX extents_by_inode ON extents (inode, dropped, start);
CREATE INDEX extents_by_slice ON extents (slice);

-- Replaced generations that can still be read.
CREATE TABLE versions (
    inode       BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    generation  BIGINT NOT NULL,
    stamp       BIGINT NOT NULL,
    size        BIGINT NOT NULL,
    replaced_at BIGINT NOT NULL,
    PRIMARY KEY (inode, generation)
) WITHOUT ROWID;
CREATE INDEX versions_by_age ON versions (replaced_at);
CREATE INDEX extents_by_age ON extents (dropped_at) WHERE dropped_at IS NOT NULL;

-- The generations that each session had open at its last heartbeat.
CREATE TABLE holds (
    inode      BIGINT NOT NULL,
    generation BIGINT NOT NULL,
    session    BIGINT NOT NULL REFERENCES sessions ON DELETE CASCADE,
    PRIMARY KEY (inode, generation, session)
) WITHOUT ROWID;
CREATE INDEX holds_by_session ON holds (session);

-- The version that last wrote each 4 MiB of a file since its base. Caches name bytes by it.
CREATE TABLE patched_blocks (
    inode      BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    number     BIGINT NOT NULL,
    generation BIGINT NOT NULL,
    stamp      BIGINT NOT NULL,
    size       BIGINT NOT NULL,
    PRIMARY KEY (inode, number)
) WITHOUT ROWID;

-- Chunks that were patched since compaction last looked at them.
CREATE TABLE patched_chunks (
    inode      BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    chunk      BIGINT NOT NULL,
    patches    BIGINT NOT NULL,
    patched_at BIGINT NOT NULL,
    PRIMARY KEY (inode, chunk)
) WITHOUT ROWID;

-- Slices whose blocks are to be deleted.
CREATE TABLE garbage (
    slice BLOB   PRIMARY KEY,
    size  BIGINT NOT NULL,
    since BIGINT NOT NULL
) WITHOUT ROWID;
CREATE INDEX garbage_by_age ON garbage (since);
