-- What the catalog says about the schema and this role. It runs nothing in the schema.
WITH space AS (
    SELECT oid, nspowner, nspacl FROM pg_namespace WHERE nspname = '{name}'
), member AS (
    SELECT classid, objid FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = (SELECT oid FROM space)
), relation AS (
    SELECT oid, relname, relowner, relacl FROM pg_class
    WHERE oid = ANY (ARRAY(SELECT objid FROM member WHERE classid = 'pg_class'::regclass))
), routine AS (
    SELECT proname, proowner FROM pg_proc WHERE oid = ANY (ARRAY(SELECT objid FROM member WHERE classid = 'pg_proc'::regclass))
), author (role) AS (
    -- The roles that can decide which code a call runs. 0 is PUBLIC.
    SELECT nspowner FROM space
    UNION SELECT grantee FROM space, aclexplode(nspacl) WHERE privilege_type = 'CREATE'
    UNION SELECT proowner FROM routine
    UNION SELECT relowner FROM relation
    UNION SELECT grantee FROM relation, aclexplode(relacl) WHERE privilege_type IN ('TRIGGER', 'REFERENCES')
    UNION SELECT typowner FROM pg_type WHERE oid = ANY (ARRAY(SELECT objid FROM member WHERE classid = 'pg_type'::regclass))
    UNION SELECT coalesce((SELECT relowner FROM pg_class WHERE oid = tgconstrrelid), (SELECT proowner FROM pg_proc WHERE oid = tgfoid))
    FROM pg_trigger WHERE tgrelid = ANY (ARRAY(SELECT oid FROM relation))
), power AS (
    -- Superusers have rank 3, other administrators 2, and roles that may read or watch beyond their grants 1.
    SELECT oid, CASE WHEN rolsuper THEN 3 WHEN rolcreaterole OR rolname ~ '^pg_.*_server_' THEN 2 ELSE 1 END AS rank
    FROM pg_roles WHERE rolsuper OR rolcreaterole OR rolbypassrls OR rolreplication
        OR (rolname ~ '^pg_' AND rolname <> 'pg_database_owner')
), caller AS (
    SELECT coalesce(max(rank), 0) AS rank FROM power WHERE pg_has_role(session_user, oid, 'MEMBER')
), lesser AS (
    -- An author who would gain special rights if this role ran the schema's code.
    SELECT min(pg_get_userbyid(role)::text) AS name FROM caller, (
        SELECT CASE role WHEN 'pg_database_owner'::regrole
            THEN (SELECT datdba FROM pg_database WHERE datname = current_database()) ELSE role END AS role
        FROM author WHERE role <> 0
    ) resolved
    WHERE caller.rank > 0 AND NOT pg_has_role(role, session_user, 'MEMBER')
        AND NOT EXISTS (SELECT FROM power WHERE rank >= greatest(caller.rank, 2) AND pg_has_role(role, oid, 'MEMBER'))
)
SELECT ARRAY(SELECT substr(proname, 9)::integer FROM routine WHERE proname ~ '^version_[0-9]{1,4}$' ORDER BY 1) AS versions,
    EXISTS (SELECT FROM space) AS has_schema,
    EXISTS (SELECT FROM relation) AS has_tables,
    CASE WHEN 0 IN (TABLE author) THEN
        'every role may add code to the schema {name}; revoke CREATE, TRIGGER and REFERENCES there from PUBLIC'
    WHEN rank > 1 THEN
        'the role ' || quote_ident(name) || ' can change the code in the schema {name}, which would run with your rights '
        || 'as an administrator; connect as that role, or as the application'
    END AS distrust,
    name IS NOT NULL AS is_privileged,
    EXISTS (
        SELECT FROM space s, relation r
        WHERE relname = 'entry' AND has_schema_privilege(s.oid, 'USAGE') AND has_table_privilege(r.oid, 'UPDATE')
    ) AS may_write
FROM caller, lesser
