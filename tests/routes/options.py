"""The command line of run/tests/routes_test.sh."""

import argparse


def read_options():
    parser = argparse.ArgumentParser(prog="run/tests/routes_test.sh")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--binary", nargs=2, action="append", default=[], metavar=("BROKER", "PATH"))
    parser.add_argument("--here", help=argparse.SUPPRESS)
    parser.add_argument("cases", nargs="*")
    return parser.parse_args()


OPTIONS = read_options()
