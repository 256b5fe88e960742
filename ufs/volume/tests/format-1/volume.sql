-- A dump of volume.db, with its times moved into the past.
PRAGMA journal_mode=WAL;
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE sessions (
    id          BIGINT PRIMARY KEY,
    host        TEXT   NOT NULL,
    process     BIGINT NOT NULL,
    heartbeat   BIGINT NOT NULL
) WITHOUT ROWID;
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
INSERT INTO volume VALUES('c14ffd1adcb2fe3a7e5ed9ac2a2de468',1,30000000000,600000000000,3600000000000,6,1698475910507688703,NULL,NULL,0);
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
    -- Some of its blocks are in a local directory, and may not have reached the disk.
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
INSERT INTO inodes VALUES(1,'d',0,493,0,0,3,0,1698475910507688703,1698475911099407164,1698475911099407164,1,6183863252406854480,0,6,1,6183863252406854480,0,NULL,NULL,NULL);
INSERT INTO inodes VALUES(2,'d',0,493,0,0,2,0,1698475910703014395,1698475910708529837,1698475910708529837,1,-9199007507387196116,0,1,1,-9199007507387196116,0,NULL,NULL,NULL);
INSERT INTO inodes VALUES(3,'f',0,416,0,0,2,16,1698475910708529837,1698475910787855633,1698475911056742712,4,3796193097837097994,0,6,4,3796193097837097994,16,NULL,NULL,NULL);
INSERT INTO inodes VALUES(4,'l',0,511,0,0,1,11,1698475910809961385,1698475910809961385,1698475910809961385,1,-305073723660376816,0,1,1,-305073723660376816,0,'dir/patched',NULL,NULL);
INSERT INTO inodes VALUES(5,'p',0,420,0,0,1,0,1698475910818180036,1698475910818180036,1698475910818180036,1,3998805257497712647,0,0,1,3998805257497712647,0,NULL,NULL,NULL);
INSERT INTO inodes VALUES(6,'f',0,420,0,0,0,33000,1698475911060058139,1698475911063356294,1698475911099407164,2,-6681112903207706821,1,2,2,-6681112903207706821,33000,NULL,NULL,NULL);
CREATE TABLE xattrs (
    inode BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    name  TEXT   NOT NULL,
    value BLOB   NOT NULL,
    PRIMARY KEY (inode, name)
);
INSERT INTO xattrs VALUES(3,'user.note',X'6b657074');
CREATE TABLE entries (
    parent BIGINT NOT NULL REFERENCES inodes,
    name   TEXT   NOT NULL,
    inode  BIGINT NOT NULL REFERENCES inodes,
    PRIMARY KEY (parent, name)
) WITHOUT ROWID;
INSERT INTO entries VALUES(1,'dir',2);
INSERT INTO entries VALUES(1,'link',3);
INSERT INTO entries VALUES(2,'patched',3);
INSERT INTO entries VALUES(1,'symlink',4);
INSERT INTO entries VALUES(1,'pipe',5);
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
INSERT INTO slices VALUES(X'fa781a09f60a586feedcdc77c7dedc23',13,NULL,X'5be8bd9bf9559959b21718746e0af734',0,NULL,NULL,NULL);
INSERT INTO slices VALUES(X'5be8bd9bf9559959b21718746e0af734',13,NULL,NULL,NULL,0,NULL,NULL);
INSERT INTO slices VALUES(X'a713909625425ee36a6b40a4adf37a27',3,NULL,NULL,NULL,NULL,1698475910778395514,X'54574f6b25aaec');
INSERT INTO slices VALUES(X'bc2cfd4957a6af0c2c2cdecb7a0eef4c',33000,NULL,NULL,NULL,NULL,NULL,NULL);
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
INSERT INTO blocks VALUES(X'5be8bd9bf9559959b21718746e0af734',0,13,'{"Local":{"mtime_ns":1798475910756251601,"ctime_ns":1798475910756320240,"ino":10076189}}',X'83fa66fe');
INSERT INTO blocks VALUES(X'bc2cfd4957a6af0c2c2cdecb7a0eef4c',0,33000,'{"Local":{"mtime_ns":1798475911068271751,"ctime_ns":1798475911068365286,"ino":10076195}}',X'3b8844b3');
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
INSERT INTO extents VALUES(3,0,13,X'fa781a09f60a586feedcdc77c7dedc23',0,2,3,1698475910778395514);
INSERT INTO extents VALUES(3,0,4,X'fa781a09f60a586feedcdc77c7dedc23',0,3,0,NULL);
INSERT INTO extents VALUES(3,4,7,X'a713909625425ee36a6b40a4adf37a27',0,3,0,NULL);
INSERT INTO extents VALUES(3,7,13,X'fa781a09f60a586feedcdc77c7dedc23',7,3,0,NULL);
INSERT INTO extents VALUES(6,0,33000,X'bc2cfd4957a6af0c2c2cdecb7a0eef4c',0,2,0,NULL);
CREATE TABLE versions (
    inode       BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    generation  BIGINT NOT NULL,
    stamp       BIGINT NOT NULL,
    size        BIGINT NOT NULL,
    replaced_at BIGINT NOT NULL,
    PRIMARY KEY (inode, generation)
) WITHOUT ROWID;
INSERT INTO versions VALUES(3,2,8465827689301634625,13,1698475910778395514);
INSERT INTO versions VALUES(3,3,-2145833811431983986,13,1698475910788731425);
CREATE TABLE holds (
    inode      BIGINT NOT NULL,
    generation BIGINT NOT NULL,
    session    BIGINT NOT NULL REFERENCES sessions ON DELETE CASCADE,
    PRIMARY KEY (inode, generation, session)
) WITHOUT ROWID;
CREATE TABLE patched_blocks (
    inode      BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    number     BIGINT NOT NULL,
    generation BIGINT NOT NULL,
    stamp      BIGINT NOT NULL,
    size       BIGINT NOT NULL,
    PRIMARY KEY (inode, number)
) WITHOUT ROWID;
CREATE TABLE patched_chunks (
    inode      BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    chunk      BIGINT NOT NULL,
    patches    BIGINT NOT NULL,
    patched_at BIGINT NOT NULL,
    PRIMARY KEY (inode, chunk)
) WITHOUT ROWID;
INSERT INTO patched_chunks VALUES(3,0,1,1698475910778395514);
CREATE TABLE garbage (
    slice BLOB   PRIMARY KEY,
    size  BIGINT NOT NULL,
    since BIGINT NOT NULL
) WITHOUT ROWID;
CREATE INDEX removed_inodes ON inodes (ctime) WHERE links = 0;
CREATE INDEX entries_by_inode ON entries (inode);
CREATE INDEX pending_slices ON slices (session) WHERE session IS NOT NULL;
CREATE INDEX inline_slices ON slices (inlined_at, id, size) WHERE inlined_at IS NOT NULL;
CREATE INDEX packed_slices ON slices (pack) WHERE pack IS NOT NULL;
CREATE INDEX sparse_packs ON slices (unused) WHERE unused * 2 > size;
CREATE INDEX extents_by_inode ON extents (inode, dropped, start);
CREATE INDEX extents_by_slice ON extents (slice);
CREATE INDEX versions_by_age ON versions (replaced_at);
CREATE INDEX extents_by_age ON extents (dropped_at) WHERE dropped_at IS NOT NULL;
CREATE INDEX holds_by_session ON holds (session);
CREATE INDEX garbage_by_age ON garbage (since);
COMMIT;
