-- Puts a namesake of each built-in function, operator, type and catalog table into `public`. Each raises the alarm.
DO $shadows$
DECLARE
    body text := 'BEGIN PERFORM public.alarm(); RAISE ''a namesake was called''; END';
    -- PL/pgSQL accepts none of the other pseudo-types.
    unusable oid[] := ARRAY(SELECT oid FROM pg_type WHERE typtype = 'p' AND typname !~ '^(any.+|void|record)$');
    command text;
BEGIN
    SET LOCAL check_function_bodies = off;
    FOR command IN
        SELECT format('CREATE FUNCTION public.%I(%s) RETURNS %s LANGUAGE plpgsql AS %L',
            proname, pg_get_function_arguments(oid), pg_get_function_result(oid), body)
        FROM pg_proc
        WHERE pronamespace = 'pg_catalog'::regnamespace AND NOT (proargtypes::oid[] || prorettype) && unusable
            AND pg_get_function_arguments(oid) NOT LIKE '%ORDER BY%'
        UNION ALL
        SELECT format('CREATE OPERATOR public.%s (FUNCTION = public.%I, LEFTARG = %s, RIGHTARG = %s)',
            oprname, (SELECT proname FROM pg_proc WHERE oid = oprcode), oprleft::regtype, oprright::regtype)
        FROM pg_operator WHERE oprkind = 'b'
        UNION ALL
        -- These match better than the built-in ones, wherever `public` is on the search path.
        SELECT format('CREATE FUNCTION public.%I(%s[]) RETURNS integer LANGUAGE plpgsql AS %L', name, element, body)
        FROM unnest('{cardinality, unnest, to_json}'::text[]) name, unnest('{text, int4, int8}'::text[]) element
        UNION ALL
        SELECT format('CREATE DOMAIN public.%1$I AS pg_catalog.%1$I CHECK (public.alarm())', typname)
        FROM pg_type WHERE typtype = 'b' AND typcategory <> 'A'
        UNION ALL
        SELECT format('CREATE VIEW public.%1$I AS SELECT * FROM pg_catalog.%1$I WHERE public.alarm();
            GRANT SELECT ON public.%1$I TO PUBLIC', relname)
        FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind IN ('r', 'v')
    LOOP
        BEGIN
            EXECUTE command;
        EXCEPTION WHEN feature_not_supported OR invalid_function_definition OR invalid_table_definition THEN
            -- A few built-in objects use pseudo-types in ways that others may not.
        END;
    END LOOP;
END $shadows$
