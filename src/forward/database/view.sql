-- Besides wrong syntax and encoding, jsonb refuses \u0000, huge numbers and deep nesting.
CREATE OR REPLACE FUNCTION glocal_jsonb(payload bytea) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE STRICT AS $$
BEGIN
    RETURN pg_catalog.convert_from(payload, 'UTF8')::jsonb;
EXCEPTION WHEN data_exception OR program_limit_exceeded OR feature_not_supported THEN
    RETURN NULL;
END
$$;

CREATE VIEW glocal_json AS
    SELECT time, id, time_ns, stream, seq, site, sender, subject, headers, payload, glocal_jsonb(payload) AS body FROM glocal_messages
