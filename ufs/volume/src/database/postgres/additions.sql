-- What PostgreSQL has beside the common additions.

-- Fails unless the database has that row of `stores`, or else that volume.
CREATE FUNCTION check_binding(volume_id TEXT, store_id BIGINT) RETURNS BOOLEAN LANGUAGE plpgsql AS $$
BEGIN
    IF store_id IS NOT NULL THEN
        PERFORM FROM stores WHERE id = store_id;
    ELSIF volume_id IS NOT NULL THEN
        PERFORM FROM volume WHERE id = volume_id;
    ELSE
        RETURN TRUE;
    END IF;
    IF NOT FOUND THEN
        RAISE SQLSTATE 'MP001' USING MESSAGE = 'the volume was restored or moved';
    END IF;
    RETURN TRUE;
END $$;

-- Each role gets the same rights to the tables of this transaction as it has to the older ones.
DO $$
DECLARE
    command TEXT;
BEGIN
    FOR command IN
        SELECT format('GRANT %s ON %s TO %s', privilege_type, added.oid::regclass,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::TEXT END)
        FROM pg_class AS added, pg_class AS older,
            aclexplode(coalesce(older.relacl, acldefault('r', older.relowner)))
        WHERE older.oid = 'volume'::regclass AND grantee <> added.relowner
            AND added.relnamespace = older.relnamespace AND added.relkind = 'r'
            AND added.xmin = (SELECT xmin FROM pg_class WHERE oid = 'stores'::regclass)
    LOOP
        EXECUTE command;
    END LOOP;
END $$;
