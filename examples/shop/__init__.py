"""A shop that ships or refunds each payment once. Start it with `python -m examples.shop`."""
