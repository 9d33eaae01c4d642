CREATE TABLE glocal_messages (
    time    timestamptz NOT NULL,
    id      bytea NOT NULL,
    time_ns bigint NOT NULL,
    stream  text NOT NULL,
    seq     bigint NOT NULL,
    site    text NOT NULL,
    sender  text,
    subject text NOT NULL,
    headers bytea,
    payload bytea NOT NULL,
    PRIMARY KEY (time, id)
)
