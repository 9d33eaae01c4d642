"""Upgrades a controller and a joined broker. At each step, commands of both releases join, renew and revoke."""

from joined import B1, HQ, Joined, free_broker_ports
from support.polling import wait_for


def join_renew_and_revoke(joined, tool, binary, token, name):
    """`tool` is the binary on the controller's machine, and `binary` that of the agent."""
    joined.join_agent(binary, token, name)
    joined.run(binary, "renew", name, "--force")
    joined.succeeds(binary, "stream", "put", "events.joined", name, "--id", name, "--context", name)
    joined.run(binary, "token", "create", "--agent", f"beta/hq/{name}", "--context", "boss")
    joined.run(tool, "revoke", "--agent", f"acme/plant/{name}")
    whoami = ["whoami", "--context", name]
    wait_for(f"{name} is refused", lambda: "revoked" in joined.run(binary, *whoami, check=False).stderr)


def upgrade_joined(directory, old, new, order):
    directory.mkdir()
    with Joined(directory, free_broker_ports()) as joined:
        joined.grow(old)
        joined.succeeds(old, "stream", "create", "events", "--context", "press")
        names = {(broker, binary): f"{age}-{broker}" for broker in order for age, binary in [("old", old), ("new", new)]}
        tokens = {name: joined.token(old, "--agent", f"acme/plant/{name}") for name in names.values()}
        tool = old
        for broker in order:
            joined.stop(broker)
            joined.start(new, broker)
            tool = new if broker == HQ else tool
            joined.await_bridges(new)
            joined.succeeds(old, "token", "list", "--context", "boss")
            for binary in [old, new]:
                name = names[broker, binary]
                join_renew_and_revoke(joined, tool, binary, tokens[name], name)
        stored = joined.run(old, "stream", "get", "events", "--context", "press").stdout
        assert [line.split()[-1] for line in stored.splitlines()] == list(names.values()), stored
        joined.run(new, "fabric", "add", "tenant", "beta", "--regions", "plant")
        joined.succeeds(old, "whoami", "--context", "boss", "--server", f"127.0.0.1:{joined.ports[B1]}")
    print(f"with {order[0]} upgraded first, old tokens are valid, and agents of both releases join, renew and are revoked")
