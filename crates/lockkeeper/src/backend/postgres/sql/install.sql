-- Creates or upgrades Lockkeeper's schema. The database's owner may then use it. To lock, any other role needs:
-- {grants}
-- Only to list and inspect locks, it needs:
-- {reading_grants}
-- Only to fence transactions, it needs:
-- GRANT USAGE ON SCHEMA {quoted} TO app; GRANT EXECUTE ON FUNCTION {quoted}.fence TO app;
DO $install$
DECLARE
    old_path pg_catalog.text := pg_catalog.current_setting('search_path');
    old_timeout pg_catalog.text := pg_catalog.current_setting('lock_timeout');
    state pg_catalog.record;
    installed pg_catalog.int4;
    publication pg_catalog.text;
BEGIN
PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);

-- Several processes may run this at once, so let only one install at a time.
PERFORM pg_advisory_xact_lock(hashtextextended('lockkeeper: installing {name}', 0));

-- An upgrade may have to wait for a table, for example during a dump. The requests of all keepers would then queue
-- behind it, so it gives up soon.
PERFORM set_config('lock_timeout', '1500ms', true);

SELECT * INTO state FROM (
{survey}) survey;
installed := coalesce(state.versions[cardinality(state.versions)], 0);

IF installed < {version} THEN
    IF state.distrust IS NOT NULL THEN
        RAISE USING ERRCODE = 'LK003', MESSAGE = state.distrust;
    ELSIF installed = 0 AND state.has_tables THEN
        RAISE duplicate_table USING MESSAGE = 'the schema {name} has the tables of another application';
    END IF;

    -- Logical replication stops if a subscriber lacks a published table. So look for a publication that would include
    -- the new tables.
    publication := (SELECT min(pubname::text) FROM pg_publication WHERE puballtables);
    publication := coalesce(publication, (SELECT min(pubname::text) FROM pg_publication_tables WHERE schemaname = '{name}'));
    IF publication IS NULL AND to_regclass('pg_publication_namespace') IS NOT NULL THEN
        SELECT pubname INTO publication FROM pg_publication p, pg_publication_namespace, pg_namespace n
        WHERE p.oid = pnpubid AND n.oid = pnnspid AND nspname = '{name}';
    END IF;
    IF publication IS NOT NULL AND current_setting('lockkeeper.subscribers_ready', true) IS DISTINCT FROM 'on' THEN
        RAISE USING ERRCODE = 'LK004', MESSAGE = format(
            'the publication %I would send the new tables of the schema {name} to subscribers that lack them, which stops '
            'their replication; follow "Logical replication" in the Maintenance chapter of the guide', publication);
    END IF;

    -- IF NOT EXISTS would need the right to create a schema even if it exists.
    IF NOT state.has_schema THEN
        CREATE SCHEMA {quoted};
    END IF;
END IF;
{migrations}
IF installed < {version} THEN
    {owner_grants}
END IF;
PERFORM set_config('lock_timeout', old_timeout, true), set_config('search_path', old_path, true);
END $install$;
