"""The random test of the shop. `run.py` is its entry point."""
