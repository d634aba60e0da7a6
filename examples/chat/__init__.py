"""A chat that shows the words of its model live. Start it with `python -m examples.chat`."""
