CREATE VIEW glocal_json WITH (security_invoker = true) AS
    SELECT time, id, time_ns, stream, seq, site, sender, subject, headers, payload, glocal_jsonb(payload) AS body FROM glocal_messages
