-- Tables that release 0.4.0 lacks and ignores. A database gets them when it is made or first opened.
-- Backups leave them out.

-- The ways to the one store whose blocks this database names. Empty until a writer opens it.
CREATE TABLE stores (
    -- Random. A process stops once the row by which it has opened the volume is gone.
    id       BIGINT PRIMARY KEY,
    -- As JSON.
    location TEXT   NOT NULL
) WITHOUT ROWID;

-- Exactly one row: the number of sessions and backups so far. An older copy has a smaller one.
CREATE TABLE history (step BIGINT NOT NULL);
INSERT INTO history VALUES (0);

-- Heartbeats that a process has found outdated, and when. The database was up then.
CREATE TABLE silent_sessions (
    session   BIGINT NOT NULL REFERENCES sessions ON DELETE CASCADE,
    heartbeat BIGINT NOT NULL,
    noticed   BIGINT NOT NULL,
    PRIMARY KEY (session, heartbeat)
) WITHOUT ROWID;

-- The file locks that the programs of one mount hold, as JSON. They count until `expires`.
CREATE TABLE locks (
    inode   BIGINT NOT NULL REFERENCES inodes ON DELETE CASCADE,
    client  BIGINT NOT NULL,
    expires BIGINT NOT NULL,
    ranges  TEXT   NOT NULL,
    PRIMARY KEY (inode, client)
) WITHOUT ROWID;
