"""Upgrades the brokers of a cell, which take the database over from each other in both directions."""

from mesh import EAST, WEST, Mesh
from support.commands import shell
from support.polling import wait_for
from traffic import Jobs

SECOND = "east-second"
PLAN = """
fabric = "cell"
operator = "operator"
region = [{{ name = "east" }}, {{ name = "west" }}]
tenant = [{{ id = "acme", regions = ["east", "west"], home = ["east/broker", "east/second"] }}]
agent = [{{ name = "alice", region = "east", tenant = "acme" }}, {{ name = "anna", region = "west", tenant = "acme" }}]

[[node]]
name = "east/broker"
role = "region"
{store}
[[node]]
name = "east/second"
role = "region"
{store}
[[node]]
name = "west/broker"
role = "region"
"""
EDGES = [("east/second", "east/broker"), ("west/broker", "east/broker"), ("west/broker", "east/second")]


def write_plan(directory, database):
    store = shell('postgres_keys "$1"', database) + f'stream_key_file = "{directory}/master.key"\n'
    plan = PLAN.format(store=store)
    for number, (dial, accept) in enumerate(EDGES):
        plan += f'\n[[edge]]\nname = "edge-{number}"\ndial = "{dial}"\naccept = "{accept}"\ntenants = ["*"]\n'
    (directory / "fabric.toml").write_text(plan)
    (directory / "fabric.toml").write_text(shell('plan_with_free_ports "$1"', directory / "fabric.toml"))


def take_turns(mesh, old, new):
    mesh.apply(old)
    mesh.add_contexts(old)
    mesh.run(old, "stream", "init", "--config", mesh.config_file(EAST))
    for broker in [EAST, SECOND, WEST]:
        mesh.start(old, broker)
    mesh.await_bridges(old)
    wait_for("the cell answers", lambda: mesh.run(old, "stream", "list", "--context", "alice", check=False).returncode == 0)
    jobs = Jobs(mesh, {"old": old, "new": new})

    def is_active(broker):
        return mesh.status(new, broker)["cell"]["role"] == "active"

    def serve_at(broker, other):
        def has_taken_over():
            if is_active(other):
                mesh.run(new, "stream", "handover", "--state-dir", mesh.state_dir(other), check=False)
            return is_active(broker)

        wait_for(f"{broker} is active", has_taken_over)
        for loop in jobs.loops:
            loop.await_progress()

    serve_at(EAST, SECOND)
    for broker, other in [(SECOND, EAST), (EAST, SECOND)]:
        mesh.stop(broker)
        mesh.start(new, broker)
        mesh.await_bridges(new)
        serve_at(broker, other)
        serve_at(other, broker)
    for loop in jobs.loops:
        loop.stop()
    print(f"in a cell with brokers of both releases, {jobs.verify()}")


def upgrade_cell(directory, old, new):
    directory.mkdir()
    database = directory.parent / "database"
    shell('postgres_create "$1"', database)
    try:
        write_plan(directory, database)
        with Mesh(directory) as mesh:
            take_turns(mesh, old, new)
    finally:
        shell('postgres_stop "$1"', database)
