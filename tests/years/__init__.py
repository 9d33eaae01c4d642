"""The test of years: a fabric lives through years of routine work and faults, and each of its answers is compared with the facts.

| part | job |
| --- | --- |
| `story` | draws the next action from the seed |
| `actions` | do one thing as an operator or as a fault would, and write into the books what has become true |
| `devices` | publish and take orders, and write into the books what they have seen |
| `greedy` | a device that tries everything that the rules let it send |
| `books` | the facts. They never ask a broker |
| `table` | the part of the books about the forward and its table in PostgreSQL |
| `checks` | compare the answers of the fabric with the books. They change nothing |
| `world` | holds these parts together, and waits until the fabric has settled |
| `machines`, `clock` | run commands, move the time, and write both into the script that a failure prints |
"""
