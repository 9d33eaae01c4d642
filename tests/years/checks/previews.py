"""Without a fault, a dry run that passes is followed by an apply that passes, with the same lines. After one that fails, nothing changes."""

from support.verdicts import require, same


async def check(world):
    for preview in world.books.previews:
        dry_run, real = preview.dry_run, preview.real
        if preview.has_fault:
            continue
        if dry_run.code == 0:
            require(real.code == 0, f"the dry run has passed, but {real}")
            same(real.json()["differences"], dry_run.json()["differences"], f"the lines of '{real.line}'")
        else:
            require(real.code != 0, f"the apply has passed, but {dry_run}")
            same(preview.after, preview.before, f"the dry run has failed, and after '{real.line}' the tenant has")
