-- What PostgreSQL has in format 1 beside the common tables.

-- The last commit of each connection, for a client that has not got the answer.
CREATE TABLE connections (
    id          BIGINT  PRIMARY KEY,
    last_commit BIGINT  NOT NULL,
    -- Set by that client, so that a commit which is still on its way fails.
    is_closed   BOOLEAN NOT NULL,
    used_on     DATE    NOT NULL
);

-- A changed row that stays on its page needs no new entries in the indexes.
ALTER TABLE inodes SET (fillfactor = 80);
-- Compressing a small write would take longer than storing it.
ALTER TABLE slices ALTER inline SET STORAGE EXTERNAL;

CREATE FUNCTION clock() RETURNS BIGINT LANGUAGE sql AS $$
    SELECT (date_part('epoch', clock_timestamp()) * 1e6)::BIGINT * 1000
$$;

-- Returns the directory `dir`, and the inodes along `path` below it as far as they exist.
CREATE FUNCTION walk(dir BIGINT, path TEXT) RETURNS SETOF inodes LANGUAGE plpgsql STABLE AS $$
DECLARE
    step TEXT;
BEGIN
    RETURN QUERY SELECT * FROM inodes WHERE number = dir;
    FOREACH step IN ARRAY string_to_array(path, '/') LOOP
        EXIT WHEN NOT FOUND;
        SELECT inode INTO dir FROM entries WHERE parent = dir AND name = step;
        EXIT WHEN NOT FOUND;
        RETURN QUERY SELECT * FROM inodes WHERE number = dir;
    END LOOP;
END $$;

-- Takes the locks of a writing transaction, and fails unless its plan holds. Returns the time.
CREATE FUNCTION begin_writing(
    connection_id BIGINT, commit_number BIGINT, is_housekeeping BOOLEAN, is_exclusive BOOLEAN,
    numbers BIGINT[], revisions BIGINT[], parents BIGINT[], names TEXT[], children BIGINT[]
) RETURNS BIGINT LANGUAGE plpgsql AS $$
DECLARE
    -- "pond" in ASCII, which keeps these locks apart from those of other programs.
    locks CONSTANT INTEGER := 1886350948;
    holds BOOLEAN;
BEGIN
    IF is_housekeeping THEN
        PERFORM pg_advisory_xact_lock(locks, 1);
    END IF;
    IF is_exclusive THEN
        PERFORM pg_advisory_xact_lock(locks, 2);
    ELSIF NOT is_housekeeping THEN
        PERFORM pg_advisory_xact_lock_shared(locks, 2);
    END IF;
    INSERT INTO connections VALUES (connection_id, commit_number, FALSE, current_date)
    ON CONFLICT (id) DO UPDATE SET last_commit = commit_number, used_on = current_date
    WHERE NOT connections.is_closed;
    holds := FOUND;
    FOR i IN 1 .. cardinality(numbers) LOOP
        PERFORM FROM inodes
        WHERE number = numbers[i] AND coalesce(revision = revisions[i], links > 0)
        FOR NO KEY UPDATE;
        holds := holds AND FOUND;
    END LOOP;
    FOR i IN 1 .. cardinality(parents) LOOP
        holds := holds AND children[i] IS NOT DISTINCT FROM
            (SELECT inode FROM entries WHERE parent = parents[i] AND name = names[i]);
    END LOOP;
    IF NOT holds THEN
        RAISE serialization_failure USING MESSAGE = 'another client was faster; this is harmless';
    END IF;
    RETURN clock();
END $$;
