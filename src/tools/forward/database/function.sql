CREATE OR REPLACE FUNCTION glocal_jsonb(payload bytea) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    bytes bytea := pg_catalog.rtrim(payload, pg_catalog.decode('00', 'hex'));
BEGIN
    IF pg_catalog.substr(bytes, 1, 3) = pg_catalog.decode('efbbbf', 'hex') THEN
        bytes := pg_catalog.substr(bytes, 4);
    END IF;
    RETURN pg_catalog.convert_from(bytes, 'UTF8')::jsonb;
EXCEPTION WHEN data_exception OR program_limit_exceeded OR feature_not_supported THEN
    RETURN NULL;
END
$$
