"""Scenarios that one of the two products does not pass."""

# Known differences of Glocal. The run fails if one of these passes, or if any other scenario fails.
DIFFERENCES = {
    "retained_in_a_cut": "only the home has retained values",
    "retained_beside_a_subscription": "the live copy follows the subscriptions that the site knows",
    "retained_flood": "reads and answers wait for the home",
    "retained_timestamps": "retained values have no limit of their own",
    "queue_through_restart": "persistent sessions are in memory",
    "queue_through_kill": "persistent sessions are in memory",
    "queue_of_readings": "a parked session keeps 1,000 messages",
    "queue_of_pictures": "a parked session keeps 1 MiB",
    "orders_across_a_cut": "nothing is queued for a broker out of reach",
    "greeting_after_takeover": "QoS 0 overtakes QoS 1 on an edge",
    "will_after_a_move": "the order of arrival at the home decides, also for a will",
    "sparkplug": "births and deaths are lost in a cut",
}

# Scenarios that run only on Glocal.
BEYOND_MOSQUITTO = {
    "retained_timestamps": "it has no quotas",
    "queue_through_kill": "it saves its sessions every 30 minutes",
    "will_after_a_move": "a broker does not know the sessions of another",
    "order_for_a_far_stream": "it has no streams",
    "warnings_of_far_streams": "it has no streams",
    "refusal_before_five": "it has no streams",
    "member_that_hangs": "it loses the jobs",
}
