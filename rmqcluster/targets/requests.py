"""Rolling update from 0.18.2: the name by which that release runs `operate.targets.requests`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("rmqcluster.operate.targets.requests", run_name="__main__", alter_sys=True)
