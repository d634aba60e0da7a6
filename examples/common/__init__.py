"""The code that both apps use."""
