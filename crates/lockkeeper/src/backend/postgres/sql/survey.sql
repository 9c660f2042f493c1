-- Reports the versions of the schema, and whether this login can safely run its code. Clients run this before they call
-- a procedure. It reads only the system catalog, and runs nothing in the schema. The struct `SchemaFacts` describes the
-- columns.
WITH space AS (
    SELECT oid, nspowner, nspacl FROM pg_namespace WHERE nspname = '{name}'
), member AS (
    -- The objects in the schema. They are looked up in pg_depend, because only that catalog has an index by schema.
    SELECT classid, objid FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = (SELECT oid FROM space)
), relations AS (
    SELECT * FROM pg_class WHERE oid = ANY (ARRAY(SELECT objid FROM member WHERE classid = 'pg_class'::regclass))
), routines AS (
    SELECT * FROM pg_proc WHERE oid = ANY (ARRAY(SELECT objid FROM member WHERE classid = 'pg_proc'::regclass))
), types AS (
    SELECT * FROM pg_type WHERE oid = ANY (ARRAY(SELECT objid FROM member WHERE classid = 'pg_type'::regclass))
), triggers AS (
    SELECT * FROM pg_trigger WHERE tgrelid = ANY (ARRAY(SELECT oid FROM relations))
), acls (acl) AS (
    SELECT nspacl FROM space
    UNION SELECT relacl FROM relations
    UNION SELECT attacl FROM pg_attribute WHERE attrelid = ANY (ARRAY(SELECT oid FROM relations))
), authors (role, reason) AS (
    -- The roles that can have written code which a call would run. The role 0 stands for any role.
    SELECT nspowner, 'owns the schema' FROM space
    UNION SELECT relowner, 'owns a table' FROM relations
    UNION SELECT proowner, 'owns a routine' FROM routines
    UNION SELECT typowner, 'owns a type' FROM types
    UNION SELECT grantee, 'was granted ' || privilege_type FROM acls, aclexplode(acl)
        WHERE privilege_type IN ('CREATE', 'TRIGGER', 'REFERENCES')
    -- A trigger or a foreign key stays after the grant that allowed it is revoked, and does not record who created it.
    UNION SELECT proowner, 'owns the function of a trigger' FROM triggers, pg_proc p WHERE p.oid = tgfoid
    UNION SELECT 0, 'can have added a foreign key or a conditional trigger' FROM triggers
        WHERE tgconstrrelid <> 0 OR tgqual IS NOT NULL
), stranger AS (
    -- One author who is neither a superuser nor this login.
    SELECT role, coalesce('the role ' || quote_ident(rolname), 'any role') || ' ' || reason AS description
    FROM authors LEFT JOIN pg_roles ON oid = CASE role
        WHEN 'pg_database_owner'::regrole THEN (SELECT datdba FROM pg_database WHERE datname = current_database())
        ELSE role
    END
    WHERE role = 0 OR NOT (rolsuper OR rolname = session_user)
    ORDER BY role, reason LIMIT 1
), special_roles AS (
    -- The roles with special rights of which this login is a member. They all count, not only the current role, because
    -- hostile code can switch to any of them.
    SELECT rolsuper FROM pg_roles WHERE pg_has_role(session_user, oid, 'MEMBER') AND rolname <> 'pg_database_owner'
        AND (rolsuper OR rolcreaterole OR rolbypassrls OR rolreplication OR starts_with(rolname, 'pg_'))
)
SELECT ARRAY(SELECT substr(proname, 9)::integer FROM routines WHERE proname ~ '^version_[0-9]{1,4}$' ORDER BY 1) AS versions,
    EXISTS (SELECT FROM space) AS has_schema,
    EXISTS (SELECT FROM relations) AS has_tables,
    EXISTS (
        SELECT FROM space s, relations r
        WHERE relname = 'entry' AND has_schema_privilege(s.oid, 'USAGE') AND has_table_privilege(r.oid, 'UPDATE')
    ) AS may_write,
    (SELECT description FROM stranger WHERE role = 0 OR EXISTS (TABLE special_roles)) AS risk,
    (
        SELECT 'a superuser runs no code that others can change, and in the schema {name} ' || description
            || '; log in as an ordinary role, or revoke any grant of CREATE, TRIGGER and REFERENCES there'
        FROM stranger WHERE true IN (TABLE special_roles)
    ) AS distrust
