"""Scenarios that one of the two products does not pass."""

# Known differences of Glocal. The run fails if one of these passes, or if any other scenario fails.
DIFFERENCES: dict[str, str] = {
    "retained_flood": "a subscription to a new filter at a site waits up to 3 s for the values of the home",
}

# Scenarios that run only on Glocal.
BEYOND_MOSQUITTO = {
    "retained_timestamps": "it has no quotas",
    "queue_through_kill": "it saves its sessions every 30 minutes",
    "orders_through_kills": "it saves its sessions every 30 minutes",
    "will_after_a_move": "a broker does not know the sessions of another",
    "order_for_a_far_stream": "it has no streams",
    "warnings_of_far_streams": "it has no streams",
    "refusal_before_five": "it has no streams",
    "member_that_hangs": "it loses the jobs",
}
